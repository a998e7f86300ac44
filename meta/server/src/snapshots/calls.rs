//! What leaders ask one another about snapshots.

use crate::Result;
use crate::backup::STATE_COST_BYTES;
use crate::groups::{FULL_QUEUE_PAUSE, Leader, Leaders, Leadership, Numbered, Question, question};
use crate::snapshots::{Failure, HistoryService};
use futures::future::join_all;
use mooseng_core::env::{sleep, timeout};
use mooseng_core::id::{GroupId, VolumeId};
use mooseng_meta_maintenance::snapshots::{ANSWER_BYTES_MAX, answer_all};
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_net::history::question::{PastAnswer, PastQuestion};
use mooseng_net::rpc::{Code, Status};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// The longest timeout of any call.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_millis(2_500);
/// An overloaded group gets a proposal this many more times.
const PROPOSAL_RETRIES: u32 = 100;

/// A question whose failure at the leader is its answer, so that no other server is awaited.
pub(crate) trait Step: Numbered {
    const TIMEOUT: Duration = Duration::from_millis(1_200);

    fn answer(self, leader: Leader<'_>) -> impl Future<Output = Result<Self::Answer>> + Send;

    /// Does the caller repeat the step if the leader is overloaded?
    fn is_repeated(&self) -> bool {
        false
    }
}

impl<S: Step> Question for S {
    const LEADERSHIP: Leadership = Leadership::Assumed;

    fn answer(self, leader: Leader<'_>) -> impl Future<Output = Result<Self::Answer>> + Send {
        Step::answer(self, leader)
    }

    fn reported(&self) -> fn(Code) -> bool {
        if self.is_repeated() { |code| code != Code::Overloaded } else { |_| true }
    }
}

/// Calls the leader of a group, which may be this server.
pub(crate) async fn take_step<S: Step>(
    leaders: &Arc<Leaders>,
    group: GroupId,
    step: &S,
) -> Result<S::Answer, Failure> {
    let silent = || format!("group {} has no leader that answers; see `mooseng status`", group.0);
    let asked = leaders.ask_here_first(group, step, CALL_TIMEOUT);
    match timeout(&leaders.env, <S as Step>::TIMEOUT, asked).await {
        Ok(Ok(result)) => result.map_err(|failure| failure.in_group(group)),
        _ => Err(Failure::Delayed(silent())),
    }
}

question!(130 => HasRootIn { volume: VolumeId } -> bool);

/// Does the catalog have a snapshot or a schedule in the volume?
impl Step for HasRootIn {
    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        Ok(leader.confirm().await?.snapshots.catalog().has_root_in(self.volume))
    }
}

question!(131 => ReadPast { questions: Vec<PastQuestion>, bytes_max: u32 } -> Vec<Option<PastAnswer>>);

/// Answers as many of the questions as fit.
impl Step for ReadPast {
    const TIMEOUT: Duration = CALL_TIMEOUT;

    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        let state = leader.confirm().await?;
        let answer = move || answer_all(&state, &self.questions, self.bytes_max as usize);
        Ok(leader.leaders.env.compute(STATE_COST_BYTES, answer).await)
    }
}

impl HistoryService {
    /// Schedules count, too.
    pub(crate) async fn has_snapshots_in(&self, volume: VolumeId) -> Result<bool> {
        let reply = take_step(&self.leaders, GroupId::ROOT, &HasRootIn { volume }).await;
        reply.map_err(|failure| Status::overloaded(&failure.to_string()))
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
            positions.entry(self.owner_of(question.slot())).or_default().push(position);
        }
        positions.retain(|group, _| !failed.contains_key(group));
        let bytes_max = (ANSWER_BYTES_MAX / positions.len().max(1)) as u32;
        let mut calls = Vec::new();
        for (group, positions) in &positions {
            let questions = positions.iter().map(|position| questions[*position].clone()).collect();
            calls.push(
                async move { take_step(&self.leaders, *group, &ReadPast { questions, bytes_max }).await },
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

impl Leaders {
    /// Logs a command, and returns whether it has taken effect.
    pub(crate) async fn log_despite_load(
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
}
