//! What leaders ask one another about snapshots.

use super::failure::Failure;
use crate::MetaServer;
use crate::backup::STATE_COST_BYTES;
use crate::groups::FULL_QUEUE_PAUSE;
use bytes::Bytes;
use futures::future::join_all;
use mooseng_core::env::{sleep, timeout};
use mooseng_core::fields;
use mooseng_core::history::{SnapshotNumber, View};
use mooseng_core::id::{GroupId, InodeId, VolumeId};
use mooseng_meta_maintenance::snapshots::{ANSWER_BYTES_MAX, answer_all};
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_service::{BarrierStep, FileServiceHandle};
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_meta_state::snapshots::SnapshotCommand;
use mooseng_meta_state::undo::Verdict;
use mooseng_meta_state::{Field, State};
use mooseng_net::history::question::{PastAnswer, PastQuestion};
use mooseng_net::proto::groups::ask_leader_request::Question;
use mooseng_net::rpc::{Code, Status};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The longest timeout of any call.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_millis(2_500);
/// An overloaded group gets a proposal this many more times.
const PROPOSAL_RETRIES: u32 = 100;

#[derive(Clone)]
pub(super) enum GroupCall {
    /// These four are the rounds of a barrier. Only `Confirm` returns something: a [`Share`].
    Check,
    Drain(SnapshotNumber),
    Pause(SnapshotNumber),
    Confirm {
        number: SnapshotNumber,
        roots: BTreeSet<InodeId>,
    },
    Abort(SnapshotNumber),
    /// Raises the number of the root's volume. Returns whether the root exists.
    RaiseVolume {
        number: SnapshotNumber,
        root: InodeId,
    },
    /// Returns a map of the bytes that each snapshot is the newest to need.
    CountBytes(BTreeSet<SnapshotNumber>),
    /// Returns an optional answer for each question.
    ReadPast {
        questions: Vec<PastQuestion>,
        bytes_max: u32,
    },
    /// Returns whether the catalog has a snapshot or a schedule in the volume.
    HasRootIn(VolumeId),
    /// Returns an optional `Level` for each directory.
    Levels(Vec<(View, InodeId)>),
}

/// What a group had at a barrier.
pub(super) struct Share {
    /// Without those of volumes.
    pub(super) slots: u32,
    pub(super) roots: BTreeSet<InodeId>,
}

enum GroupReply {
    Value(Bytes),
    Failed(Failure),
}

fields!(enum GroupCall {
    1 => Check,
    2 => Drain(number),
    3 => Pause(number),
    4 => Confirm { number, roots },
    5 => Abort(number),
    6 => RaiseVolume { number, root },
    7 => CountBytes(numbers),
    8 => ReadPast { questions, bytes_max },
    9 => HasRootIn(volume),
    10 => Levels(directories),
});
fields!(struct Share { slots, roots });
fields!(enum GroupReply {
    1 => Value(bytes),
    2 => Failed(failure),
});

impl GroupCall {
    fn timeout(&self) -> Duration {
        match self {
            Self::RaiseVolume { .. } | Self::ReadPast { .. } => CALL_TIMEOUT,
            _ => Duration::from_millis(1_200),
        }
    }
}

fn malformed(field: &str) -> Status {
    Status::new(Code::Invalid, format!("snapshots: invalid {field}"))
}

fn bytes_by_snapshot(state: &State, numbers: &BTreeSet<SnapshotNumber>) -> BTreeMap<SnapshotNumber, u64> {
    let needed = state.undo_totals().filter_map(|(_, verdict, total)| match verdict {
        Verdict::NeededBy(number) if numbers.contains(&number) => Some((number, total.bytes)),
        _ => None,
    });
    needed.collect()
}

impl MetaServer {
    /// Calls the leader of a group, which may be this server.
    pub(super) async fn call_about_snapshots<T: Field>(
        &self,
        group: GroupId,
        call: GroupCall,
    ) -> Result<T, Failure> {
        let silent = || {
            Failure::Delayed(format!("group {} has no leader that answers; see `mooseng status`", group.0))
        };
        let question = Question::Snapshots(call.to_bytes());
        let reply = timeout(&self.env, call.timeout(), self.ask_here_first(group, question)).await;
        let reply = reply.ok().and_then(Result::ok).ok_or_else(silent)?;
        match GroupReply::from_bytes(&reply.snapshots).map_err(malformed)? {
            GroupReply::Value(bytes) => Ok(T::from_bytes(&bytes).map_err(malformed)?),
            GroupReply::Failed(failure) => Err(failure.in_group(group)),
        }
    }

    /// Schedules count, too.
    pub(crate) async fn has_snapshots_in(&self, volume: VolumeId) -> Result<bool, Status> {
        let reply = self.call_about_snapshots(GroupId::ROOT, GroupCall::HasRootIn(volume)).await;
        reply.map_err(|failure| Status::overloaded(&failure.to_string()))
    }

    /// Fails unless this server leads the group. A leader's own failure is in the reply.
    pub(crate) async fn answer_about_snapshots(&self, group: GroupId, call: &[u8]) -> Result<Bytes, Status> {
        let (handle, _, _) = self.leading_group(group, self.replica(group)?).await?;
        let call = GroupCall::from_bytes(call).map_err(malformed)?;
        let result = Box::pin(self.execute_call(group, &handle, call)).await;
        Ok(result.map_or_else(GroupReply::Failed, GroupReply::Value).to_bytes())
    }

    async fn execute_call(
        &self,
        group: GroupId,
        handle: &FileServiceHandle,
        call: GroupCall,
    ) -> Result<Bytes, Failure> {
        match call {
            GroupCall::Check => {
                self.confirmed(group).await?;
                handle.barrier(BarrierStep::Check).await?;
            }
            GroupCall::Drain(number) => handle.barrier(BarrierStep::Drain(number)).await?,
            GroupCall::Pause(number) => {
                if !self.log_despite_load(handle, SnapshotCommand::Barrier(number).into()).await? {
                    return Err(Failure::Delayed("a change across groups was in the way".into()));
                }
            }
            GroupCall::Confirm { number, mut roots } => {
                let confirmed = self.confirmed(group).await;
                // The hash covers the slots, so the copy has those of the barrier.
                handle.barrier(BarrierStep::End(number)).await?;
                let (_, _, state) = confirmed?;
                roots.retain(|root| state.owns(*root) && state.attr_at(number, *root).is_ok());
                let slots = state.owned_slots().filter(|slot| slot.volume().is_none()).count() as u32;
                return Ok(Share { slots, roots }.to_bytes());
            }
            GroupCall::Abort(number) => handle.barrier(BarrierStep::End(number)).await?,
            GroupCall::RaiseVolume { number, root } => {
                return Ok(self.raise_volume_number(group, root, number).await?.to_bytes());
            }
            GroupCall::HasRootIn(volume) => {
                return Ok(self.confirmed(group).await?.2.catalog().has_root_in(volume).to_bytes());
            }
            GroupCall::Levels(directories) => {
                let (_, _, state) = self.confirmed(group).await?;
                let levels = directories.into_iter().map(|(view, directory)| state.level_of(view, directory));
                return Ok(Vec::from_iter(levels).to_bytes());
            }
            GroupCall::CountBytes(numbers) => {
                let (_, state) = handle.copy().await?;
                let count = move || bytes_by_snapshot(&state, &numbers).to_bytes();
                return Ok(self.env.compute(STATE_COST_BYTES, count).await);
            }
            GroupCall::ReadPast { questions, bytes_max } => {
                let (_, _, state) = self.confirmed(group).await?;
                let answer = move || answer_all(&state, &questions, bytes_max as usize).to_bytes();
                return Ok(self.env.compute(STATE_COST_BYTES, answer).await);
            }
        }
        Ok(Bytes::new())
    }

    /// Logs a command, and returns whether it has taken effect.
    pub(super) async fn log_despite_load(
        &self,
        handle: &FileServiceHandle,
        kind: CommandKind,
    ) -> Result<bool, Denied> {
        for _ in 0..PROPOSAL_RETRIES {
            match handle.propose(kind.clone()).await {
                Err(Denied::Overloaded) => sleep(&self.env, FULL_QUEUE_PAUSE).await,
                result => return Ok(result?.0 == Reply::Done),
            }
        }
        Err(Denied::Overloaded)
    }

    /// Asks the owners of the slots, each once. A question without an answer may be repeated at once, unless none has
    /// one. Skips the groups in `failed`, and adds those that fail now.
    pub(super) async fn ask_about_past(
        &self,
        questions: &[PastQuestion],
        failed: &mut BTreeMap<GroupId, Failure>,
    ) -> Vec<Option<PastAnswer>> {
        let mut positions: BTreeMap<GroupId, Vec<usize>> = BTreeMap::new();
        for (position, question) in questions.iter().enumerate() {
            positions
                .entry(self.known_groups.slots().table.owner(question.slot()))
                .or_default()
                .push(position);
        }
        positions.retain(|group, _| !failed.contains_key(group));
        let bytes_max = (ANSWER_BYTES_MAX / positions.len().max(1)) as u32;
        let mut calls = Vec::new();
        for (group, positions) in &positions {
            let questions = positions.iter().map(|position| questions[*position].clone()).collect();
            calls.push(
                self.call_about_snapshots::<Vec<_>>(*group, GroupCall::ReadPast { questions, bytes_max }),
            );
        }
        let replies = join_all(calls).await;
        let mut answers = vec![None; questions.len()];
        for ((group, positions), reply) in positions.into_iter().zip(replies) {
            match reply {
                Ok(reply) => positions.into_iter().zip(reply).for_each(|(at, answer)| answers[at] = answer),
                Err(failure) => drop(failed.insert(group, failure)),
            }
        }
        answers
    }
}
