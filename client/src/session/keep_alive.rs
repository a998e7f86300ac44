//! The task that renews a session.

use super::holding::AttachReason;
use super::{SessionShared, TimedReply};
use crate::error::ClientError;
use mooseng_core::env::{Env, sleep};
use mooseng_core::plant;
use mooseng_net::proto::metadata as wire;
use std::sync::Weak;
use std::time::Duration;

/// Keeps the session alive until its last handle is dropped or it is lost. Renews three times per lifetime,
/// to tolerate two lost replies in a row.
pub(super) async fn run<E: Env>(session: Weak<SessionShared<E>>, mut lifetime: Duration) {
    /// Max delay after a failed renewal. With the usual delay, an outage of a third of the lifetime could end it.
    const RETRY_MAX: Duration = Duration::from_secs(1);
    let mut has_failed = false;
    // If a new leader lacks the description, the next request follows at once and contains it.
    let (mut is_client_known, mut owes_client) = (true, false);
    loop {
        let Some(shared) = session.upgrade() else { return };
        let env = shared.env.clone();
        if shared.config.connects_ahead && !has_failed {
            connect_ahead(&shared);
        }
        drop(shared);
        let delay = plant!("keep-alive-sent-too-late", lifetime / 3, lifetime * 3 / 2);
        if !std::mem::take(&mut owes_client) {
            sleep(&env, if has_failed { delay.min(RETRY_MAX) } else { delay }).await;
        }
        let Some(shared) = session.upgrade() else { return };
        let client = shared.config.client.as_ref().filter(|_| !is_client_known).cloned();
        let request = &wire::KeepAliveRequest { session: shared.id.0, client };
        let reply =
            shared.call(|client, deadline| async move { client.keep_alive(request, deadline).await }).await;
        has_failed = reply.is_err();
        match reply {
            Ok(TimedReply { reply, at, .. }) => {
                lifetime = Duration::from_millis(reply.lifetime_ms);
                owes_client = is_client_known && !reply.client_known && shared.config.client.is_some();
                is_client_known = reply.client_known;
                shared.lock().granted(at, lifetime);
                shared.sync_holds(reply.attach_wanted.then_some(AttachReason::Requested(reply.attach_term)));
            }
            Err(ClientError::SessionLost) => return,
            Err(_) => {}
        }
    }
}

/// Keeps the connections to the leader's possible successors open.
fn connect_ahead<E: Env>(shared: &SessionShared<E>) {
    let mut inner = shared.lock();
    let leader = inner.route.current().clone();
    for server in inner.route.members().to_vec().iter().filter(|server| **server != leader) {
        shared.channel(&mut inner, server).keep_open();
    }
}
