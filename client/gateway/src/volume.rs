//! One volume in a gateway. Every gateway watches it and serves its peers. Only its driver acts for it.

mod campaign;
pub(crate) mod data;
mod duplicates;
mod filling;
pub(crate) mod forwarding;
mod merging;
mod pulling;
mod relief;
mod resync;
mod routes;
pub(crate) mod streams;
mod upkeep;
mod upload;

use crate::cadence::{has_new_role, is_awaited};
use crate::election::Election;
use crate::failure::{Failure, Result};
use crate::gateway::Gateway;
use crate::link::Lane;
use crate::members::{Observation, Observations, admits, may_use};
use crate::setbacks::Setbacks;
use crate::stalls::Stalls;
use crate::supervisor::REPORT_INTERVAL;
use crate::tasks::{Signal, race};
use futures::FutureExt;
use futures::future::join_all;
use mooseng_client::Session;
use mooseng_core::env::{Env, sleep, timeout};
use mooseng_core::event::Event;
use mooseng_core::extent::INLINE_BYTES_MAX;
use mooseng_core::id::RegionId;
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_core::time::Instant;
use mooseng_volume::{
    MemberCommand, MemberStatus, Mode, PeerCall, PeerReply, Phase, Progress, Vector, VolumeCommand,
    VolumeError, VolumeKey, VolumeQuery, VolumeReply, VolumeRequest, Work,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A gateway vouches for a group without a leader for this long, so a local election moves no home.
const VOUCH_FOR: Duration = Duration::from_secs(3);
const INLINE_BACKOFF: Duration = Duration::from_secs(1);
/// A watch takes this much longer to notice that its leader hangs. An idle volume is watched less often.
const WATCH_MS: u16 = 250;
const IDLE_WATCH_MS: u16 = 1_000;
const IDLE_AFTER: Duration = Duration::from_secs(1);
/// No call waits for a convergent change to travel, and sending each alone costs several times as much as making it.
const GATHER_FOR: Duration = Duration::from_millis(10);
/// Without news, a task looks at the clock this often.
const TICK: Duration = Duration::from_millis(500);
/// The pause after a failure.
pub(crate) const PAUSE: Duration = Duration::from_millis(100);

pub(crate) struct Volume {
    pub(crate) gateway: Arc<Gateway>,
    pub(crate) key: VolumeKey,
    state: Mutex<VolumeState>,
    /// The work or a peer's progress has changed, or a silent peer is back.
    changed: Signal,
    streams: streams::Streams,
    slices: upload::SlicePool,
}

#[derive(Default)]
pub(crate) struct VolumeState {
    work: Option<Arc<Work>>,
    watched_at: Instant,
    heard: Observations,
    detours: BTreeMap<RegionId, routes::Detour>,
    /// The leader may refuse inline bytes until then.
    inline_after: Instant,
    /// With full disks, these changes are merged before their payloads.
    deferrable: Vector,
    /// The end of the last round of fetching missing data, if it has failed.
    failed_fill: Option<Instant>,
    pub(crate) election: Election,
    /// The operator's choice for the running resync.
    pub(crate) resync_source: Option<RegionId>,
    setbacks: Setbacks,
    stalls: Stalls,
}

pub(crate) async fn run(volume: Arc<Volume>) {
    let volume = &*volume;
    let tasks = [
        watch(volume).boxed(),
        routes::keep_detours(volume).boxed(),
        campaign::report_peers(volume).boxed(),
        upload::release(volume).boxed(),
        drive(volume).boxed(),
    ];
    join_all(tasks).await;
}

async fn watch(volume: &Volume) {
    let mut idle_at = Instant::ZERO;
    loop {
        let token = volume.work().map_or(0, |work| work.token);
        let wait_ms = if volume.now() < idle_at { WATCH_MS } else { IDLE_WATCH_MS };
        match volume.watch(token, wait_ms).await {
            Ok(work) => {
                if work.token != token {
                    idle_at = volume.now() + IDLE_AFTER;
                }
                let gathers =
                    work.token != token && work.status.mode == Mode::Convergent && work.missing.is_empty();
                volume.on_work(work);
                if gathers {
                    sleep(volume.env(), GATHER_FOR).await;
                }
            }
            Err(Failure::Volume(VolumeError::Unknown)) => {
                volume.state().work = None;
                volume.changed.notify();
                sleep(volume.env(), PAUSE).await;
            }
            Err(failure) => volume.pause_after("watch its leader", &failure).await,
        }
    }
}

async fn drive(volume: &Volume) {
    let views = &volume.gateway.view_changed;
    loop {
        while !volume.is_driver() {
            views.until(|| volume.is_driver()).await;
            // A new leader of the root group may not have heard of the other gateways yet.
            sleep(volume.env(), REPORT_INTERVAL + PAUSE).await;
        }
        let tasks = [
            exchange(volume).boxed(),
            upkeep::manage(volume).boxed(),
            campaign::run(volume).boxed(),
            resync::run(volume).boxed(),
            filling::run(volume).boxed(),
            relief::watch_resync(volume).boxed(),
            relief::report_space(volume).boxed(),
        ];
        race(views.until(|| !volume.is_driver()), join_all(tasks).map(drop)).await;
        volume.forget_setbacks();
    }
}

/// Runs the tasks of a member that takes part. A resync ends them, with all that they remember.
async fn exchange(volume: &Volume) {
    let is_active = || volume.work().is_some_and(|work| work.status.progress.phase.takes_part());
    loop {
        volume.changed.until(is_active).await;
        let tasks = [
            pulling::run(volume).boxed(),
            forwarding::run(volume).boxed(),
            upkeep::acknowledge(volume).boxed(),
            duplicates::run(volume).boxed(),
            relief::run(volume).boxed(),
        ];
        race(volume.changed.until(|| !is_active()), join_all(tasks).map(drop)).await;
    }
}

impl Volume {
    pub(crate) fn new(gateway: Arc<Gateway>, key: VolumeKey) -> Self {
        Self {
            gateway,
            key,
            state: Mutex::default(),
            changed: Signal::default(),
            streams: streams::Streams::default(),
            slices: upload::SlicePool::default(),
        }
    }

    pub(crate) fn env(&self) -> &Env {
        &self.gateway.env
    }

    pub(crate) fn now(&self) -> Instant {
        self.gateway.now()
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, VolumeState> {
        self.state.lock()
    }

    fn is_driver(&self) -> bool {
        self.gateway.view().would_drive(&self.gateway.config.entry, self.key.id)
    }

    fn work(&self) -> Option<Arc<Work>> {
        self.state().work.clone()
    }

    /// `None` while the gateway cannot vouch for the member.
    pub(crate) fn recent_work(&self) -> Option<Arc<Work>> {
        let watched_at = self.state().watched_at;
        if self.now().since(watched_at) < VOUCH_FOR { self.work() } else { None }
    }

    /// Waits for work of this kind.
    async fn work_where(&self, holds: impl Fn(&Work) -> bool) -> Arc<Work> {
        loop {
            let changed = self.changed.listen();
            if let Some(work) = self.work().filter(|work| holds(work)) {
                return work;
            }
            let _ = changed.await;
        }
    }

    async fn any_work(&self) -> Arc<Work> {
        self.work_where(|_| true).await
    }

    /// Waits for the next change, but not for long.
    async fn next_change(&self) {
        let _ = timeout(self.env(), PAUSE, self.changed.listen()).await;
    }

    fn on_work(&self, work: Arc<Work>) {
        let now = self.now();
        let view = self.gateway.view();
        let mut state = self.state();
        state.watched_at = now;
        state.heard.retain(|region, _| admits(&work.status, *region) && view.peer(*region).is_some());
        let before = state.work.replace(work.clone());
        let own = &work.status.progress;
        if let Some(before) = before.as_ref().map(|before| &before.status.progress)
            && (before.phase != own.phase || before.position != own.position)
        {
            state.setbacks.on_progress();
        }
        // A home never pulls.
        if work.status.is_home {
            state.setbacks = Setbacks::default();
        }
        drop(state);
        if before.as_ref().is_some_and(|before| before.token == work.token) {
            return;
        }
        self.changed.notify();
        for link in self.gateway.all_links() {
            match before.as_ref().map(|before| &before.status.progress) {
                Some(before) if !has_new_role(before, own) => {
                    if is_awaited(before, &work.status, link.region) && self.is_driver() {
                        link.notify_leader(self.key.id);
                    }
                }
                _ => link.notify_all(),
            }
        }
    }

    pub(crate) fn heard(&self) -> Observations {
        self.state().heard.clone()
    }

    /// Records the progress that a region has reported, if it may report that.
    pub(crate) fn observe(&self, region: RegionId, progress: Progress) {
        let is_allowed =
            |work: Arc<Work>| admits(&work.status, region) && may_use(&work.status, region, progress.member);
        if progress.volume != self.key || !self.work().is_some_and(is_allowed) {
            return;
        }
        let now = self.now();
        let mut state = self.state();
        let has_changed = if let Some(seen) = state.heard.get_mut(&region) {
            seen.update(now, progress)
        } else {
            let seen = Observation { progress: Arc::new(progress), received_at: now, vouched_at: None };
            state.heard.insert(region, seen);
            true
        };
        drop(state);
        if has_changed {
            self.changed.notify();
        }
    }

    pub(crate) fn on_vouched(&self, region: RegionId) {
        let now = self.now();
        let mut is_back = false;
        if let Some(seen) = self.state().heard.get_mut(&region) {
            is_back = !seen.is_live(now);
            seen.vouched_at = Some(now);
        }
        if is_back {
            self.changed.notify();
        }
    }

    async fn call_with(&self, session: &Session, request: VolumeRequest) -> Result<VolumeReply> {
        match session.call_volume(self.key.id, &request).await? {
            VolumeReply::Failed(error) => Err(error.into()),
            reply => Ok(reply),
        }
    }

    /// Calls the volume's leader in this region.
    pub(crate) async fn call(&self, request: VolumeRequest) -> Result<VolumeReply> {
        let session = self.gateway.worker.current().await?;
        self.call_with(&session, request).await
    }

    async fn watch(&self, token: u64, wait_ms: u16) -> Result<Arc<Work>> {
        match self.call(VolumeRequest::Watch { token, wait_ms }).await? {
            VolumeReply::Work(work) if work.status.progress.volume == self.key => Ok(Arc::from(work)),
            _ => Err(VolumeError::Unknown.into()),
        }
    }

    pub(crate) async fn query(&self, query: VolumeQuery) -> Result<VolumeReply> {
        self.call(VolumeRequest::Query(query)).await
    }

    pub(crate) async fn status(&self) -> Result<MemberStatus> {
        match self.query(VolumeQuery::Status).await? {
            VolumeReply::Status(status) if status.progress.volume == self.key => Ok(*status),
            _ => Err(VolumeError::Unknown.into()),
        }
    }

    pub(crate) async fn command(&self, command: VolumeCommand) -> Result<Progress> {
        progress_of(self.call(VolumeRequest::Command(command)).await?)
    }

    pub(crate) async fn step(&self, command: MemberCommand) -> Result<Progress> {
        self.command(VolumeCommand::Member(command)).await
    }

    pub(crate) async fn set_phase(&self, phase: Phase) -> Result<Progress> {
        self.step(MemberCommand::SetPhase(phase)).await
    }

    /// Does nothing if the member has advanced since `seen`.
    async fn begin_resync(&self, seen: &Progress) -> Result<Progress> {
        self.step(MemberCommand::Resync { phase: seen.phase.clone(), position: seen.position }).await
    }

    /// Resyncs because the source has dropped what the member needs.
    async fn restart_resync(&self, status: &MemberStatus) -> Result<()> {
        self.begin_resync(&status.progress).await?;
        self.state().setbacks.on_restart();
        Ok(())
    }

    fn forget_setbacks(&self) {
        self.state().setbacks = Setbacks::default();
    }

    fn note_obstacle(&self, failure: &Failure) {
        if *failure != Failure::Volume(VolumeError::Busy) {
            self.state().setbacks.on_failure(self.now(), failure.to_string());
        }
    }

    /// Why a due or running resync does not advance.
    pub(crate) fn obstacle(&self) -> Option<String> {
        self.state().setbacks.obstacle(self.now())
    }

    /// Why the merges of an active member keep failing.
    pub(crate) fn merge_failure(&self) -> Option<String> {
        let work = self.work().filter(|work| work.status.progress.phase.takes_part())?;
        self.state().stalls.reason(self.now(), &work.status.progress.vector)
    }

    async fn stop(&self, reason: String) -> Result<Progress> {
        self.env().note(Event::Note(format!("volume {} stops merging: {reason}", self.key.id.get())));
        self.set_phase(Phase::Stopped { reason }).await
    }

    pub(crate) async fn call_peer(&self, region: RegionId, lane: Lane, call: PeerCall) -> Result<PeerReply> {
        self.route(region)?.call(lane, call).await
    }

    pub(crate) async fn status_of(&self, region: RegionId) -> Result<MemberStatus> {
        match self.call_peer(region, Lane::Urgent, PeerCall::Status).await? {
            PeerReply::Volume(VolumeReply::Status(status)) if status.region == region => Ok(*status),
            _ => Err(Failure::unexpected()),
        }
    }

    fn inline_bytes_max(&self) -> u64 {
        if self.now() < self.state().inline_after { 0 } else { INLINE_BYTES_MAX.into() }
    }

    fn suspend_inline(&self) {
        self.state().inline_after = self.now() + INLINE_BACKOFF;
    }

    fn log(&self, what: &str) {
        self.env().note(Event::Info(format!("volume {} {what}", self.key.id.get())));
    }

    async fn pause_after(&self, attempt: &str, failure: &Failure) {
        if *failure != Failure::Volume(VolumeError::Busy) {
            self.gateway.warn(format!("volume {} cannot {attempt}", self.key.id.get()), failure);
        }
        sleep(self.env(), PAUSE).await;
    }
}

fn progress_of(reply: VolumeReply) -> Result<Progress> {
    match reply {
        VolumeReply::Progress(progress) => Ok(*progress),
        _ => Err(Failure::unexpected()),
    }
}

/// In `strong`, programs wait for every change to reach other regions.
pub(crate) fn lane_of_changes(mode: Mode) -> Lane {
    if mode == Mode::Strong { Lane::Urgent } else { Lane::Changes }
}

pub(crate) fn lane_of_payloads(mode: Mode) -> Lane {
    if mode == Mode::Strong { Lane::Urgent } else { Lane::Bulk }
}

/// Waits while a volume does queued work.
#[derive(Default)]
struct BusyWait {
    attempts: u32,
}

impl BusyWait {
    /// About ten seconds.
    const ATTEMPTS_MAX: u32 = 100;

    /// Returns when the step should be repeated. Any other failure than `Busy` is passed on.
    async fn after(&mut self, env: &Env, failure: Failure) -> Result<()> {
        self.attempts += 1;
        if failure != Failure::Volume(VolumeError::Busy) || self.attempts > Self::ATTEMPTS_MAX {
            return Err(failure);
        }
        sleep(env, Duration::from_millis(2) * self.attempts).await;
        Ok(())
    }
}
