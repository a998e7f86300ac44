//! The task that renews a session at the root group, and the tasks that keep it known to the other groups.

use super::holding::AttachReason;
use super::link::Target;
use super::{SessionShared, TimedReply};
use crate::error::ClientError;
use futures::StreamExt;
use futures::channel::mpsc;
use mooseng_core::env::{sleep, timeout};
use mooseng_core::id::GroupId;
use mooseng_core::plant;
use mooseng_net::convert::put_group;
use mooseng_net::proto::metadata as wire;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How often a session without a cache asks a group whether it wants the list of open files.
const CHECK_IN_PAUSE: Duration = Duration::from_secs(5);

/// Keeps the session alive until its last handle is dropped or it is lost. Renews three times per lifetime,
/// to tolerate two lost replies in a row.
pub(super) async fn run(session: Weak<SessionShared>, mut lifetime: Duration) {
    /// Max delay after a failed renewal. With the usual delay, an outage of a third of the lifetime could end it.
    const RETRY_MAX: Duration = Duration::from_secs(1);
    let mut has_failed = false;
    let mut is_client_known = true;
    let mut was_stalled = false;
    // The next request follows at once if a new leader lacks the description, or the session has left a group.
    let mut has_news = false;
    loop {
        let Some(shared) = session.upgrade() else { return };
        let env = shared.env.clone();
        if shared.config.connects_ahead && !has_failed {
            connect_ahead(&shared);
        }
        drop(shared);
        let delay = plant!("keep-alive-sent-too-late", lifetime / 3, lifetime * 3 / 2);
        if !std::mem::take(&mut has_news) {
            sleep(&env, if has_failed { delay.min(RETRY_MAX) } else { delay }).await;
        }
        let Some(shared) = session.upgrade() else { return };
        // A session with a cache has a task that reports each change.
        let is_stalled = shared.cache_owner.is_none() && shared.inherited.is_stalled.load(Ordering::Relaxed);
        let is_current = is_client_known && is_stalled == was_stalled;
        let client = if is_current { None } else { shared.short_description() };
        let groups_left = shared.groups_left();
        let reply = shared.keep_alive(GroupId::ROOT, client).await;
        has_failed = reply.is_err();
        match reply {
            Ok(TimedReply { reply, at, .. }) => {
                lifetime = Duration::from_millis(reply.lifetime_ms);
                has_news = is_client_known && !reply.client_known && shared.config.client.is_some();
                is_client_known = reply.client_known;
                was_stalled = is_stalled;
                shared.lock().granted(at, lifetime);
                shared.on_alive(GroupId::ROOT, reply);
                has_news |= shared.groups_left() > groups_left;
                // Not after a check-in: its reply may name the same groups again.
                shared.check_in_where_awaited();
                shared.report_closes();
            }
            Err(ClientError::SessionLost) => return,
            Err(_) => {}
        }
    }
}

/// Lets a new leader of a group other than the root group ask for the open files. With a cache, the polls do that.
pub(super) async fn check_in(session: Weak<SessionShared>, group: GroupId, mut due: mpsc::Receiver<()>) {
    while let Some(env) = session.upgrade().map(|shared| shared.env.clone()) {
        if let Ok(None) = timeout(&env, CHECK_IN_PAUSE, due.next()).await {
            return;
        }
        let Some(shared) = session.upgrade() else { return };
        if shared.unlink_if_left(group) {
            return;
        }
        if !shared.take_check_in(group) {
            continue;
        }
        match shared.keep_alive(group, None).await {
            Ok(TimedReply { reply, .. }) => shared.on_alive(group, reply),
            Err(ClientError::SessionLost) => return,
            Err(_) => {}
        }
    }
}

impl SessionShared {
    pub(super) async fn keep_alive(
        &self,
        group: GroupId,
        client: Option<wire::ClientInfo>,
    ) -> Result<TimedReply<wire::KeepAliveReply>, ClientError> {
        let request = &wire::KeepAliveRequest {
            session: self.id.0,
            client,
            slot_map_version: self.slots.map().version,
            group: put_group(group),
            groups_left: self.groups_left(),
        };
        let call = self.call_at(Target::Group(group), |client, deadline, _| async move {
            client.keep_alive(request, deadline).await
        });
        call.await
    }

    fn on_alive(&self, group: GroupId, reply: wire::KeepAliveReply) {
        if let Some(map) = reply.slot_map {
            // A malformed map changes nothing, and hints still lead to every slot.
            let _ = self.learn(|known| known.merge(map));
        }
        self.link_to(&reply.gaining_groups);
        self.sync_holds(group, reply.attach_wanted.then_some(AttachReason::Requested(reply.attach_term)));
    }
}

/// Keeps the connections to the leaders' possible successors open.
fn connect_ahead(shared: &SessionShared) {
    let mut inner = shared.lock();
    let routes = inner.links.values().map(|link| &link.route);
    let followers =
        routes.flat_map(|route| route.members().iter().filter(move |server| *server != route.current()));
    let followers: Vec<_> = followers.cloned().collect();
    for server in &followers {
        shared.channel(&mut inner, server).keep_open();
    }
}
