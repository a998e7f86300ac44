//! Sends each group's differences of totals to the other leaders, in rounds. The rules are in
//! `meta/state/src/quota/border.rs`.

use super::Quotas;
use crate::Result;
use crate::groups::{CALL_TIMEOUT, Leader, Leadership, Question, answer, question, read_answer};
use futures::future::{join, join_all};
use mooseng_core::env::{sleep, timeout};
use mooseng_core::id::{GroupId, InodeId};
use mooseng_meta_state::quota::{BorderCommand, Claim, Delivery, Receipts};
use mooseng_net::proto::groups::GroupsClient;
use std::collections::BTreeSet;
use std::time::Duration;

const PAUSE: Duration = Duration::from_millis(250);
/// A round visits all ancestors of each changed directory, on every replica. The next round waits this long for each.
/// So a very deep tree delays the totals of its group, but takes only a few percent of the group's time.
const PAUSE_PER_STEP: Duration = Duration::from_micros(100);
/// Max directories in a log entry, and an upper bound on the bytes of each.
const PAGE_MAX: usize = 256;
const DIRECTORY_BYTES: usize = 256;
/// Max pages that a round sends to each group.
const PAGES_MAX: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum RoundPhase {
    #[default]
    Due,
    Running,
    /// There was nothing to do at this log index and quota version.
    Idle {
        applied: u64,
        version: u64,
    },
}

/// The time by which the usual pause is too short for a round of this many steps.
fn rest_after(steps: usize) -> Option<Duration> {
    (PAUSE_PER_STEP * u32::try_from(steps).unwrap_or(u32::MAX)).checked_sub(PAUSE)
}

pub(crate) async fn run(quotas: Quotas) {
    let mut updates_caps = false;
    for round in 0.. {
        sleep(&quotas.env, PAUSE).await;
        let Some((_, root)) = quotas.copy_root().await else { continue };
        if root.owner_quotas.has_had_any() && !updates_caps {
            updates_caps = true;
            quotas.env.spawn("caps updated", super::owners::run(quotas.clone()));
        }
        let version = root.quotas.version();
        drop(root);
        quotas.start_rounds(round, version).await;
    }
}

impl Quotas {
    pub(super) fn page_max(&self) -> usize {
        (self.payload_bytes_max() / DIRECTORY_BYTES).clamp(1, PAGE_MAX)
    }

    pub(super) async fn log_border(&self, group: GroupId, command: BorderCommand) -> Result<()> {
        self.replica(group)?.propose(command.into()).await?;
        Ok(())
    }

    /// Starts a round in the groups that this server leads. `turn` selects among the quiescent ones.
    pub(super) async fn start_rounds(&self, turn: u64, version: u64) {
        let groups = self.due_groups(turn).into_iter().chain([GroupId::ROOT]);
        join_all(groups.map(|group| self.start_round(group, version))).await;
    }

    /// Each round is a task, so that a slow group delays no other.
    async fn start_round(&self, group: GroupId, version: u64) {
        let Ok(state) = self.led_state(group).await else { return };
        let tables = self.tables(group);
        let idle = RoundPhase::Idle { applied: state.applied(), version };
        if [idle, RoundPhase::Running].contains(&tables.claims.lock().round) {
            return;
        }
        let count_max = self.page_max() as u32;
        let steps = state.border_round_steps(version);
        let command = steps.map(|_| BorderCommand::Round { version, count_max });
        let unannounced = state.quotas.unannounced_quota();
        if command.is_none() && unannounced.is_none() && state.quotas.batch_slots().next().is_none() {
            tables.claims.lock().round = idle;
            return;
        }
        tables.claims.lock().round = RoundPhase::Running;
        let quotas = self.clone();
        self.env.spawn("differences sent", async move {
            let announce = async {
                if let Some(index) = unannounced
                    && quotas.call_leader(GroupId::ROOT, Announce).await.is_some()
                {
                    let _ = quotas.log_border(group, BorderCommand::Announced { index }).await;
                }
            };
            // The next round repeats what has failed.
            let _ = join(quotas.send_differences(group, command), announce).await;
            if let Some(rest) = steps.and_then(rest_after) {
                sleep(&quotas.env, rest).await;
            }
            quotas.tables(group).claims.lock().round = RoundPhase::Due;
        });
    }

    async fn send_differences(&self, group: GroupId, mut command: Option<BorderCommand>) -> Result<()> {
        let mut silent = BTreeSet::new();
        for _ in 0..PAGES_MAX {
            if let Some(command) = command.take() {
                self.log_border(group, command).await?;
            }
            let state = self.led_state(group).await?;
            let mut deliveries = state.deliveries(state.quotas.batch_slots(), self.page_max());
            deliveries.retain(|(receiver, _)| !silent.contains(receiver));
            if deliveries.is_empty() {
                if !state.has_sendable_differences() {
                    break;
                }
                command = Some(BorderCommand::Continue { count_max: self.page_max() as u32 });
            }
            drop(state);
            silent.extend(self.deliver_batches(group, deliveries, &[]).await);
        }
        Ok(())
    }

    /// Sends batches, and logs their receipts. Returns the receivers for which that has failed.
    /// The `queued` claims wait for the end of these batches.
    pub(super) async fn deliver_batches(
        &self,
        group: GroupId,
        deliveries: Vec<(GroupId, Delivery)>,
        queued: &[Claim],
    ) -> Vec<GroupId> {
        let mut calls = Vec::new();
        for (receiver, delivery) in deliveries {
            let may_wait = queued.is_empty() || !delivery.has_claims_besides(queued);
            let message = Deliver { delivery, may_wait };
            calls.push(async move {
                let receipts = self.call_leader(receiver, message).await.unwrap_or_default();
                let has_failed = receipts.is_empty()
                    || self.log_border(group, BorderCommand::Confirm(receipts)).await.is_err();
                has_failed.then_some(receiver)
            });
        }
        join_all(calls).await.into_iter().flatten().collect()
    }

    /// Calls only the server that is known to lead, or else this one.
    pub(super) async fn call_leader<Q: Question>(&self, receiver: GroupId, question: Q) -> Option<Q::Answer> {
        let asked = &self.put(&question, receiver);
        let leader = match receiver {
            GroupId::ROOT => self.copy_root().await?.0.leader.and_then(|(_, address)| address),
            _ => self.leader_hint(receiver),
        };
        let call = |client: GroupsClient, deadline| async move { client.ask_leader(asked, deadline).await };
        let reply = match leader {
            Some(leader) => self.ask_any(vec![leader], call, |_| true).await?,
            None => timeout(&self.env, CALL_TIMEOUT, answer(&self.leaders, asked)).await.ok()?.ok()?,
        };
        read_answer(&reply).ok()
    }
}

question!(70 => Deliver { delivery: Delivery, may_wait: bool } -> Receipts);

/// Carries differences of totals, and claims. Unless it `may_wait`, the receiver grants only what it has now: another
/// claim needs the slot of a batch. If that claim is for an ancestor, the receiver would wait for it in turn.
impl Question for Deliver {
    const LEADERSHIP: Leadership = Leadership::Assumed;

    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        let quotas = Quotas { leaders: leader.leaders.clone() };
        let Self { delivery, may_wait } = self;
        let Leader { leaders, group, state, .. } = leader;
        drop(state);
        if let Some(restrictions) = quotas.prepare_grants(group, &delivery, may_wait).await? {
            let command = BorderCommand::Deliver { delivery: delivery.clone(), restrictions };
            quotas.log_border(group, command).await?;
        }
        Ok(leaders.led_state(group).await?.quotas.receipts_for(&delivery, leaders.payload_bytes_max()))
    }
}

question!(71 => Announce -> ());

/// The root group raises the quota version.
impl Question for Announce {
    const LEADERSHIP: Leadership = Leadership::Assumed;

    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        leader.handle.propose(BorderCommand::Announce.into()).await?;
        Ok(())
    }
}

question!(72 => Vacate { directory: InodeId } -> ());

/// A rename waits for the allowances below this directory, so its group grants no new ones.
impl Question for Vacate {
    const LEADERSHIP: Leadership = Leadership::Assumed;

    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        let Leader { leaders, group, state, .. } = leader;
        leaders.tables(group).claims.lock().vacate(&leaders.env, &state, self.directory);
        Ok(())
    }
}
