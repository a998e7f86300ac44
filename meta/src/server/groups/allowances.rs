//! Claims allowances for the changes that wait for one. The rules are in `state/allowance.rs`.

use crate::command::Reply;
use crate::files::request::ChangeReply;
use crate::server::MetaServer;
use crate::state::{Growth, QuotaSet, Shortage, State};
use mooseng_core::env::{Clock, Env, sleep};
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::plant;
use mooseng_core::time::Instant;
use mooseng_net::rpc::Status;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How long a change waits here. A client's attempt lasts a little longer, and is then repeated.
const WAIT_MAX: Duration = Duration::from_millis(150);
/// The first pause of a waiting change. Each further one is longer by half.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// For how long grants have nothing spare after a change had to wait for them. It outlasts a client's backoff.
const SCARCE_FOR: Duration = Duration::from_secs(3);
/// Max such quotas in a log entry.
const SCARCE_MAX: usize = 16;

#[derive(Default)]
pub(in crate::server) struct AllowanceClaims {
    /// Each has a border inode, and the group that names it.
    in_flight: BTreeSet<(InodeId, GroupId)>,
    /// Until when the claims below each quota get only what they need. Otherwise busy groups could starve a large change.
    scarce_until: BTreeMap<InodeId, Instant>,
}

impl AllowanceClaims {
    pub(super) fn scarce(&mut self, now: Instant) -> QuotaSet {
        self.scarce_until.retain(|_, until| now < *until);
        self.scarce_until.keys().copied().take(SCARCE_MAX).collect()
    }
}

impl<E: Env> MetaServer<E> {
    /// Sends a change to its group, and sends it again once it has the allowance that it needs.
    pub(in crate::server) async fn with_allowance<
        R: Clone,
        F: Future<Output = Result<ChangeReply, Status>>,
    >(
        self: &Arc<Self>,
        group: GroupId,
        change: R,
        send: impl Fn(R) -> F,
    ) -> Result<ChangeReply, Status> {
        if self.has_one_group() {
            return send(change).await;
        }
        let (mut end, mut pause) = (None, PAUSE_MIN);
        loop {
            let reply = send(change.clone()).await?;
            let Reply::NeedsAllowance(growth) = reply.reply else { return Ok(reply) };
            self.known_groups.shortages().retain(|other| *other != (group, growth));
            loop {
                let (state, now) = (Box::pin(self.led_state(group)).await?, self.env.clock().now());
                if now + pause > *end.get_or_insert(now + WAIT_MAX) {
                    return Ok(reply);
                }
                if !self.relieve(state, growth) {
                    break;
                }
                sleep(&self.env, pause).await;
                pause += pause / 2;
            }
        }
    }

    /// Acts for the changes whose calls have timed out in the log. On slow disks, all their retries would, too.
    pub(super) async fn relieve_abandoned(self: &Arc<Self>) {
        let shortages = std::mem::take(&mut *self.known_groups.shortages());
        for (group, growth) in plant!("only-a-waiting-call-claims", shortages, Vec::new()) {
            if let Ok(state) = self.led_state(group).await {
                self.relieve(state, growth);
            }
        }
    }

    /// Takes the next step towards allowing a growth. Returns false if it need not wait.
    pub(super) fn relieve(self: &Arc<Self>, mut state: State, growth: Growth) -> bool {
        let (own, clock) = (state.group(), self.env.clock());
        match state.shortage_of(growth, clock.wall()) {
            None => return false,
            Some(Shortage::Reserved(quota)) => {
                self.tables(own).claims().scarce_until.insert(quota, clock.now() + SCARCE_FOR);
            }
            Some(Shortage::Cap { inode, group, wanted })
                if self.tables(own).claims().in_flight.insert((inode, group)) =>
            {
                let (server, page) = (self.clone(), state.claim((inode, group), wanted, clock.wall()));
                self.env.spawn("allowance claimed", async move {
                    if let Some(root) = server.root_group().await {
                        server.exchange(page, group, &root).await;
                    }
                    server.tables(own).claims().in_flight.remove(&(inode, group));
                });
            }
            Some(Shortage::Cap { .. }) => {}
        }
        true
    }
}
