//! Claims allowances for the changes that wait for one. The rules are in `meta/state/src/quota/allowance.rs`.

use crate::MetaServer;
use futures::channel::oneshot;
use futures::future::{FutureExt, Shared, join};
use mooseng_core::env::{sleep, timeout};
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::time::Instant;
use mooseng_meta_service::request::ChangeReply;
use mooseng_meta_state::command::Reply;
use mooseng_meta_state::{Growth, QuotaSet, Shortage, State};
use mooseng_net::rpc::Status;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// How long a change waits here. A client's attempt lasts a little longer, and is then repeated.
const WAIT_MAX: Duration = Duration::from_millis(150);
/// The pause after a claim that was in vain. It doubles with each further one.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// For how long grants have nothing spare after a change had to wait for them. It outlasts a client's backoff.
const SCARCE_FOR: Duration = Duration::from_secs(3);
/// Max such quotas in a log entry.
const SCARCE_MAX: usize = 16;

type StepEnd = Shared<oneshot::Receiver<()>>;

#[derive(Default)]
pub(crate) struct AllowanceClaims {
    /// Each has a border inode, and the group that names it.
    in_flight: BTreeMap<(InodeId, GroupId), StepEnd>,
    /// Until when the claims below each quota get only what they need. Otherwise busy groups could starve a large change.
    scarce_until: BTreeMap<InodeId, Instant>,
}

impl AllowanceClaims {
    pub(super) fn scarce(&mut self, now: Instant) -> QuotaSet {
        self.scarce_until.retain(|_, until| now < *until);
        self.scarce_until.keys().copied().take(SCARCE_MAX).collect()
    }
}

impl MetaServer {
    /// Sends a change to its group, and sends it again once it has the allowance that it needs.
    pub(crate) async fn with_allowance<R: Clone, F: Future<Output = Result<ChangeReply, Status>>>(
        self: &Arc<Self>,
        group: GroupId,
        change: R,
        send: impl Fn(R) -> F,
    ) -> Result<ChangeReply, Status> {
        let mut since = None;
        loop {
            let reply = send(change.clone()).await?;
            let Reply::NeedsAllowance(growth) = reply.reply else { return Ok(reply) };
            let since = *since.get_or_insert(self.env.clock().now());
            if !Box::pin(self.await_allowance(group, growth, since)).await? {
                return Ok(reply);
            }
        }
    }

    /// Returns whether a growth, which began to wait at `since`, need not wait any more.
    pub(super) async fn await_allowance(
        self: &Arc<Self>,
        group: GroupId,
        growth: Growth,
        since: Instant,
    ) -> Result<bool, Status> {
        let (end, mut pause) = (since + WAIT_MAX, Duration::ZERO);
        while self.env.clock().now() < end {
            let Some(claim) = self.relieve(self.led_state(group).await?, growth) else { return Ok(true) };
            let _ =
                timeout(&self.env, end.since(self.env.clock().now()), join(claim, sleep(&self.env, pause)))
                    .await;
            pause = PAUSE_MIN.max(pause * 2);
        }
        Ok(false)
    }

    /// Acts for the changes whose calls have timed out in the log. On slow disks, all their retries would, too.
    pub(super) async fn relieve_abandoned(self: &Arc<Self>) {
        let shortages = std::mem::take(&mut *self.known_groups.shortages());
        for (group, growth) in shortages {
            if let Ok(state) = self.led_state(group).await {
                self.relieve(state, growth);
            }
        }
    }

    /// Takes the next step towards allowing a growth. `None` if it need not wait.
    fn relieve(self: &Arc<Self>, mut state: State, growth: Growth) -> Option<StepEnd> {
        let (own, clock, (running, end)) = (state.group(), self.env.clock(), oneshot::channel());
        self.known_groups.shortages().retain(|other| *other != (own, growth));
        let (shortage, end) = (state.shortage_of(growth, clock.wall())?, end.shared());
        let mut claims = self.tables(own).claims();
        match shortage {
            Shortage::Reserved(quota) => _ = claims.scarce_until.insert(quota, clock.now() + SCARCE_FOR),
            Shortage::Cap { inode, group, wanted } => {
                if let Some(earlier) = claims.in_flight.get(&(inode, group)) {
                    return Some(earlier.clone());
                }
                claims.in_flight.insert((inode, group), end.clone());
                let (server, page) = (self.clone(), state.claim((inode, group), wanted, clock.wall()));
                self.env.spawn("allowance claimed", async move {
                    if let Some(root) = server.root_group().await {
                        server.exchange(page, group, &root).await;
                    }
                    server.tables(own).claims().in_flight.remove(&(inode, group));
                    drop(running);
                });
            }
        }
        Some(end)
    }
}
