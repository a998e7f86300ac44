//! The leader's task that permits restarts. It runs only while a server waits.

use super::UpgradeService;
use crate::Result;
use crate::groups::{Leader, Leadership, Question, SCAN_TIMEOUT, Share, question};
use crate::health::Health;
use crate::layout::HandOver;
use futures::future::join_all;
use mooseng_core::env::sleep;
use mooseng_core::event::Event;
use mooseng_core::id::ServerId;
use mooseng_core::plant;
use mooseng_core::time::Instant;
use mooseng_meta_maintenance::health::{HealthCounter, HealthPass, HealthView, TrashScan, incomplete};
use mooseng_meta_maintenance::upgrade::{BuildSurvey, RestartStep, check_slices, name};
use mooseng_meta_raft::handle::Input;
use mooseng_meta_raft::inbox::Lane;
use mooseng_meta_state::State;
use mooseng_net::process::PERMIT_WINDOW;
use mooseng_net::proto::admin::SliceHealthCounts;
use mooseng_net::proto::upgrade::{PermitRestartRequest, SurveyId, SurveyedServer};
use mooseng_net::rpc::Status;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const SURVEY_PAUSE: Duration = Duration::from_millis(200);
/// It leaves time for the permit within [`PERMIT_WINDOW`].
const SURVEY_TIMEOUT: Duration = Duration::from_millis(400);
/// The slices that one job counts, and the size of a slice's record.
const BATCH_SLICES: usize = 20_000;
const SLICE_BYTES: usize = 48;

pub(super) async fn run(upgrade: UpgradeService) {
    let mut slices = None;
    loop {
        let deciding = upgrade.state.deciding.lock().await;
        let began = upgrade.now();
        let Ok((survey, state)) = upgrade.survey(Some(began.as_nanos()), SURVEY_TIMEOUT).await else { break };
        let step = upgrade.state.planner.lock().decide(&survey, slices.take(), upgrade.now());
        match &step {
            RestartStep::Idle => break,
            RestartStep::Wait | RestartStep::CheckSlices => {}
            RestartStep::Blocked(why) => upgrade.set_obstacle(why),
            RestartStep::Permit(next) => upgrade.permit(next, survey.term, began).await,
            RestartStep::HandOver(target) => {
                let (Ok(handle), target) = (upgrade.group(), *target) else { break };
                // If that fails, a later survey repeats it.
                let _ = handle.ask(Lane::Report, |reply| Input::Transfer { target, reply }).await;
            }
            RestartStep::HandOverGroups(targets) => {
                let calls =
                    targets.iter().map(|(group, target)| upgrade.ask(*group, HandOver { target: *target }));
                join_all(Vec::from_iter(calls)).await;
            }
        }
        drop(deciding);
        match step {
            RestartStep::CheckSlices => slices = Some(upgrade.check_slices(state, &survey).await),
            _ => sleep(&upgrade.env, SURVEY_PAUSE).await,
        }
    }
    upgrade.set_obstacle("");
    upgrade.state.planner.lock().start_over();
    upgrade.state.is_permitting.store(false, Ordering::Relaxed);
}

impl UpgradeService {
    fn set_obstacle(&self, why: &str) {
        let before = std::mem::replace(&mut *self.state.obstacle.lock(), why.to_owned());
        if before != why && !why.is_empty() {
            self.env.note(Event::Note(format!("restarts wait: {why}")));
        }
    }

    async fn permit(&self, next: &SurveyedServer, term: u64, began: Instant) {
        self.set_obstacle("");
        let request = PermitRestartRequest { survey: Some(SurveyId { term, number: began.as_nanos() }) };
        // The deadline also keeps a leader that was paused from acting on old reports.
        match self.process_client(next).permit_restart(&request, began + PERMIT_WINDOW).await {
            Ok(reply) if !reply.accepted => return,
            Err(error) if !error.maybe_executed() => return,
            // A server may stop before its reply is sent.
            Ok(_) | Err(_) => {}
        }
        self.state.planner.lock().on_permit(next.clone(), self.now());
        self.env.note(Event::Info(format!("{} may restart", name(next))));
    }

    async fn check_slices(&self, root: State, survey: &BuildSurvey) -> Result<(), String> {
        let mut pass = self.health.count_slices(root.clone()).await?;
        if plant!("restart-ignores-slices-of-other-groups", false, true) {
            return check_slices(&pass, survey);
        }
        for counted in self.ask_shares(&root, CountSlices).await.map_err(|status| status.message)? {
            pass.counts.under_replicated = pass.counts.under_replicated.saturating_add(counted.incomplete);
            for (server, count) in counted.parts {
                let parts = pass.parts.entry(server).or_default();
                *parts = parts.saturating_add(count);
            }
        }
        // The other groups have counted parts that were stored after the first survey.
        let (survey, _) = self.survey(None, SURVEY_TIMEOUT).await.map_err(|status| status.message)?;
        check_slices(&pass, &survey)
    }
}

impl Health {
    /// Counts all slices of one group. It reports none if only the trash lacks parts, and repair cannot change that.
    pub(crate) async fn count_slices(&self, state: State) -> Result<HealthPass, String> {
        let registry = self.tables(state.layout.group()).with_registry(|registry| registry.clone());
        let now = self.now();
        let view = HealthView::new(&state, registry, now).ok_or("a chunk server has sent no heartbeat")?;
        let bytes = state.data.live().len().min(BATCH_SLICES) * SLICE_BYTES;
        let (input, mut counter) = (Arc::new((state, view)), HealthCounter::default());
        let mut pass = loop {
            let input = input.clone();
            let count = move || (counter.advance(&input.0, &input.1, BATCH_SLICES), counter);
            match self.env.compute(bytes, count).await {
                (Some(pass), _) => break pass,
                (None, unfinished) => counter = unfinished,
            }
        };
        let beyond_repair = pass.counts.lost + pass.counts.short_of_servers;
        let is_all_beyond_repair = beyond_repair > 0 && beyond_repair == incomplete(&pass.counts);
        if is_all_beyond_repair && beyond_repair == self.count_trash_beyond_repair(input).await {
            pass.counts = SliceHealthCounts::default();
        }
        Ok(pass)
    }

    async fn count_trash_beyond_repair(&self, input: Arc<(State, HealthView)>) -> u64 {
        let mut scan = TrashScan::default();
        loop {
            let input = input.clone();
            let step =
                move || (scan.advance(&input.0, |info| input.1.is_beyond_repair(info), BATCH_SLICES), scan);
            match self.env.compute(BATCH_SLICES * SLICE_BYTES, step).await {
                (true, finished) => return finished.count(),
                (false, unfinished) => scan = unfinished,
            }
        }
    }
}

pub(crate) struct CountedSlices {
    incomplete: u64,
    /// The intact parts on each server.
    parts: BTreeMap<ServerId, u64>,
}

mooseng_core::fields!(struct CountedSlices { incomplete, parts });

question!(111 => CountSlices -> Share<CountedSlices>);

/// Counts all slices of one state.
impl Question for CountSlices {
    const TIMEOUT: Duration = SCAN_TIMEOUT;
    const LEADERSHIP: Leadership = Leadership::Informed;

    async fn answer(self, leader: Leader<'_>) -> Result<Self::Answer> {
        let health = Health { leaders: leader.leaders.clone() };
        let pass = health.count_slices(leader.state.clone()).await;
        let pass = pass.map_err(Status::invalid)?;
        Ok(leader.share(CountedSlices { incomplete: incomplete(&pass.counts), parts: pass.parts }))
    }
}
