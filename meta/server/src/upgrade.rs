//! The `Upgrade` and `Process` services of a metadata server. [`mooseng_meta_maintenance::upgrade`] makes the decisions.

mod restarts;
mod survey;

pub(crate) use restarts::CountSlices;
pub(crate) use survey::{Survey, group_survey};
pub use survey::{survey_answer, survey_question};

use crate::Result;
use crate::chunk_servers::{Follow, addresses, leads};
use crate::groups::Leaders;
use crate::health::Health;
use mooseng_core::env::Env;
use mooseng_core::event::Event;
use mooseng_core::id::GroupId;
use mooseng_core::plant;
use mooseng_core::random::Rng;
use mooseng_core::sync::Mutex;
use mooseng_meta_maintenance::upgrade::RestartPlanner;
use mooseng_meta_raft::handle::GroupView;
use mooseng_meta_state::command::CommandKind;
use mooseng_net::proto::raft::ReplicaState;
use mooseng_net::proto::upgrade::{
    AskRestartReply, AskRestartRequest, DescribeProcessRequest, FinishUpgradeReply, FinishUpgradeRequest,
    PermitRestartReply, PermitRestartRequest, Process, ProcessReport, ReplicaReport, Upgrade,
    UpgradeStatusReply, UpgradeStatusRequest,
};
use mooseng_net::rpc::{Call, Status};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How long an operator's call waits for each server.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct UpgradeState {
    incarnation: u64,
    /// Held from a survey until its permit or its rise of the level, so that neither outdates the other's survey.
    deciding: futures::lock::Mutex<()>,
    planner: Mutex<RestartPlanner>,
    /// Why no restart is permitted.
    obstacle: Mutex<String>,
    /// The task that permits restarts is running.
    is_permitting: AtomicBool,
}

impl UpgradeState {
    pub(super) fn new(env: &Env) -> Self {
        let incarnation = env.rng("metadata server life", env.clock().now().as_nanos()).word();
        Self { incarnation, ..Self::default() }
    }
}

impl UpgradeService {
    /// The view of this server's replica of a group, if it serves.
    async fn serving_view(&self, group: GroupId) -> Option<GroupView> {
        let (view, _) = self.replicas.serving(group).ok()?.copy().await.ok()?;
        (view.answer.health == ReplicaState::Serving).then_some(view)
    }

    /// Does a server wait for this leader's permission to restart?
    pub(super) fn is_permitting_restarts(&self) -> bool {
        self.state.is_permitting.load(Ordering::Relaxed)
    }

    /// Asks for permission whenever this server wants to restart. Never returns.
    pub(super) async fn ask_for_restart(&self) {
        let servers = || async {
            let members =
                self.serving_view(GroupId::ROOT).await.map(|view| addresses(&view)).unwrap_or_default();
            members.into_iter().map(mooseng_core::env::Address::new).collect()
        };
        self.config.process.restart.ask(&self.env, &self.channels, servers).await;
    }
}

#[derive(Clone)]
pub(crate) struct UpgradeService {
    pub(crate) leaders: Arc<Leaders>,
    pub(crate) health: Health,
    pub(crate) state: Arc<UpgradeState>,
}

impl Process for UpgradeService {
    async fn describe_process(&self, _: Call, request: DescribeProcessRequest) -> Result<ProcessReport> {
        let mut report = self.config.process.describe(request, self.now())?;
        report.incarnation = self.state.incarnation;
        for group in self.replicas.groups() {
            let Some(view) = self.serving_view(group).await else { continue };
            let replica = view.answer.replica.map_or(0, |replica| replica.0);
            let (term, applied) = (view.answer.term, view.applied);
            match group {
                GroupId::ROOT => (report.replica, report.term, report.applied) = (replica, term, applied),
                _ => report.other_replicas.push(ReplicaReport { group: group.0, replica, term, applied }),
            }
        }
        Ok(report)
    }

    async fn permit_restart(&self, _: Call, request: PermitRestartRequest) -> Result<PermitRestartReply> {
        // This server may have been elected since the survey.
        let must_hand_over = |view: GroupView| leads(&view) && view.answer.members.voters().len() > 1;
        for group in self.replicas.groups() {
            let is_refused = self.serving_view(group).await.is_some_and(must_hand_over);
            if plant!("leader-restarts-without-handover", is_refused, false) {
                return Ok(PermitRestartReply { accepted: false });
            }
        }
        Ok(self.config.process.restart.on_permit(request, self.now()))
    }
}

impl Upgrade for UpgradeService {
    async fn upgrade_status(&self, _: Call, _: UpgradeStatusRequest) -> Result<UpgradeStatusReply> {
        let (survey, _) = self.survey(None, SURVEY_TIMEOUT).await?;
        let obstacle = self.state.obstacle.lock().clone();
        let (level, leader) = (survey.level.get().into(), survey.leader.0);
        Ok(UpgradeStatusReply { level, leader, servers: survey.servers, obstacle })
    }

    async fn finish_upgrade(&self, _: Call, _: FinishUpgradeRequest) -> Result<FinishUpgradeReply> {
        let deciding = self.state.deciding.lock().await;
        let (survey, _) = self.survey(None, SURVEY_TIMEOUT).await?;
        let (level, refusal) = match survey.level_to_reach() {
            Ok(level) => (level, String::new()),
            Err(refusal) => (survey.level, refusal),
        };
        let raised = level > survey.level;
        if raised {
            self.check_unchanged(&survey).await?;
            self.state.planner.lock().start_over();
            self.group()?.propose(CommandKind::RaiseLevel { level }).await?;
            self.env.note(Event::Info(format!("the cluster now writes the formats of level {level}")));
        }
        drop(deciding);
        // Also without a rise, to complete an earlier call.
        if refusal.is_empty()
            && let Err(status) = self.ask_all(Follow).await
        {
            let why = format!("level {level} is final, but not all groups confirm it: {}", status.message);
            return Err(Status::unavailable(why));
        }
        let build = self.config.rpc.build.to_owned();
        Ok(FinishUpgradeReply { level: level.get().into(), raised, build, refusal })
    }

    async fn ask_restart(&self, _: Call, _: AskRestartRequest) -> Result<AskRestartReply> {
        self.leading().await?;
        if !self.state.is_permitting.swap(true, Ordering::Relaxed) {
            self.env.spawn("permit restarts", restarts::run(self.clone()));
        }
        Ok(AskRestartReply {})
    }
}
