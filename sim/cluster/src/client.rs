//! A simulated client. Runs its steps sequentially or concurrently, across restarts and sessions.
//! [`StepRunner`] executes each step. This module is unaware of faults.

mod runner;

pub(super) use runner::{OpenCall, StepRunner, ending};

use super::eviction::evict;
use super::files::{ClientFiles, DataConfig};
use super::monitor::Monitor;
use super::mounts::{MountClient, SharedMounts};
use super::servers::versions;
use super::workloads::spares::Operator;
use mooseng_client::{ClientError, Hold, Session, SessionConfig};
use mooseng_core::env::{Env, sleep, timeout};
use mooseng_core::id::{InodeId, SessionId, SliceId};
use mooseng_core::namespace::{Caller, Op};
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_sim_machine::{Simulated, lock};
use mooseng_sim_oracle::Fact;
use mooseng_sim_oracle::upgrades::UpgradeFact;
use mooseng_sim_plan::{Action, Plan, Step, StepPath};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// State shared by all incarnations of a client. After a crash, it continues with its next step.
pub(super) struct Client {
    pub(super) number: usize,
    pub(super) steps: Vec<Step>,
    config: SessionConfig,
    pub(super) monitor: Arc<Monitor>,
    operator: Arc<Operator>,
    /// Set if the run has chunk servers.
    data: Option<DataConfig>,
    /// Set if the clients are mounts.
    pub(super) mounts: Option<Arc<SharedMounts>>,
    /// How many steps run concurrently.
    pub(super) workers: u32,
    progress: Mutex<ClientProgress>,
    /// Held while opening the session, which all workers share.
    opening: futures::lock::Mutex<()>,
    /// Held during a `wait-until`, which delays all workers.
    waiting: futures::lock::Mutex<()>,
}

#[derive(Default)]
struct ClientProgress {
    /// The start time of each step started so far.
    begun: Vec<Instant>,
    session: Option<Session>,
    sessions_lost: u64,
    /// The mount of this incarnation.
    mount: Option<Arc<MountClient>>,
    /// All steps have finished.
    idle: bool,
    /// Unused granted slices, of any session. The client may thus commit a slice of an earlier session, which
    /// is refused.
    slices: BTreeMap<InodeId, Vec<SliceId>>,
    /// One entry per open, with its session, oldest first.
    open: Vec<(SessionId, Hold)>,
}

/// Why a step ended early. The client continues with the next one.
pub(super) enum StepError {
    /// A path component is missing, or a labelled inode is not created yet.
    Absent,
    Failed(ClientError),
}

impl From<ClientError> for StepError {
    fn from(error: ClientError) -> Self {
        StepError::Failed(error)
    }
}

impl Client {
    pub(super) fn new(
        number: usize,
        plan: &Plan,
        (config, data, mounts): (SessionConfig, Option<DataConfig>, Option<Arc<SharedMounts>>),
        monitor: Arc<Monitor>,
        operator: Arc<Operator>,
    ) -> Self {
        let steps = plan.clients[number].clone();
        let workers = plan.knobs.concurrent_steps;
        let (progress, opening, waiting) = Default::default();
        Self { number, steps, config, monitor, operator, data, mounts, workers, progress, opening, waiting }
    }

    pub(super) fn session(&self) -> Option<SessionId> {
        self.progress().session.as_ref().map(Session::id)
    }

    /// The session configuration, with this incarnation's wire version.
    pub(super) fn config(&self, env: &Env) -> SessionConfig {
        let mut config = self.config.clone();
        config.channel.versions = versions(env.wire_version());
        config
    }

    fn data(&self, env: &Env) -> Option<DataConfig> {
        self.data.as_ref().map(|data| data.with_versions(versions(env.wire_version())))
    }

    fn progress(&self) -> mooseng_core::sync::MutexGuard<'_, ClientProgress> {
        lock(&self.progress)
    }

    /// The start time of each step started so far.
    pub(super) fn begun(&self) -> Vec<Instant> {
        self.progress().begun.clone()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.progress().idle
    }

    /// Returns the next step that uses the file system, once it is due. Runs the other steps before it.
    pub(super) async fn next_step(&self, env: &Env) -> Option<&Step> {
        loop {
            drop(self.waiting.lock().await);
            let step = self.take_step()?;
            if !step.wait.is_zero() {
                sleep(env, step.wait).await;
            }
            match step.action {
                Action::Join { .. } => {}
                Action::WaitUntil { ms } => {
                    let _waiting = self.waiting.lock().await;
                    self.sleep_until(env, ms).await;
                }
                Action::AddServer { .. } | Action::Evict { .. } if self.monitor.is_healed() => {}
                Action::MoveLeader { .. } | Action::PlaceGroup { .. } if self.monitor.is_healed() => {}
                Action::AddGroup
                | Action::RemoveGroup { .. }
                | Action::MoveLeader { .. }
                | Action::PlaceGroup { .. } => self.operator.layout.clone().begin(env, &step.action),
                Action::GatherSlots { group } => {
                    Box::pin(self.operator.layout.gather_slots(env, &self.monitor.record, group)).await
                }
                Action::AddServer { server } => self.operator.add(server),
                Action::Evict { pick } => {
                    env.spawn("eviction", evict(env.clone(), self.monitor.clone(), pick))
                }
                Action::RemoveServer { server } => {
                    self.operator.remove(env, server, || self.monitor.is_healed()).await;
                }
                _ if step.action.is_order() => {
                    super::workloads::drains::order(
                        env,
                        &self.config(env),
                        &self.monitor.record,
                        &step.action,
                    )
                    .await;
                }
                _ => return Some(step),
            }
        }
    }

    /// Sleeps until `ms` after the start of the run.
    async fn sleep_until(&self, env: &Env, ms: u32) {
        let until = Instant::ZERO + Duration::from_millis(ms.into());
        sleep(env, until.since(self.monitor.record.now())).await;
    }

    /// Takes the next step and records its start time.
    fn take_step(&self) -> Option<&Step> {
        let mut progress = self.progress();
        let step = self.steps.get(progress.begun.len())?;
        progress.begun.push(self.monitor.record.now());
        Some(step)
    }

    pub(super) fn mount_client(&self) -> Option<Arc<MountClient>> {
        self.progress().mount.clone()
    }

    pub(super) fn set_mount_client(&self, mount: &Arc<MountClient>) {
        self.progress().mount = Some(mount.clone());
    }

    /// Runs one incarnation of the client.
    pub(super) async fn run(self: Arc<Self>, env: Env) {
        // The previous incarnation's session and open files died with it.
        let (session, open, mount) = {
            let mut progress = self.progress();
            progress.idle = false;
            (progress.session.take(), std::mem::take(&mut progress.open), progress.mount.take())
        };
        drop((session, open, mount));
        if let Some(ms) = self.steps.iter().find_map(|step| step.action.join_ms()) {
            self.sleep_until(&env, ms).await;
        }
        let data = self.data(&env);
        if let (Some(_), Some(data)) = (&self.mounts, &data) {
            self.run_as_mount(&env, data).await;
            self.progress().idle = true;
            return;
        }
        let files = data.as_ref().map(|data| ClientFiles::new(&self, &env, data));
        let workers = (0..self.workers).map(|_| self.worker(&env, files.as_ref()));
        futures::future::join_all(workers).await;
        self.progress().idle = true;
    }

    /// Takes and runs steps until none are left.
    async fn worker(&self, env: &Env, files: Option<&ClientFiles>) {
        while let Some(step) = self.next_step(env).await {
            let began = self.monitor.record.now();
            match step.action {
                Action::Leave => self.leave().await,
                _ => self.execute(env, files, step).await,
            }
            self.monitor.record.report(Fact::Upgrade(UpgradeFact::StepEnded { began }));
        }
    }

    async fn execute(&self, env: &Env, files: Option<&ClientFiles>, step: &Step) {
        let Ok(runner) = self.runner(env, step.caller.clone()).await else { return };
        let act = async {
            match files {
                Some(files)
                    if step.action.uses_open_file()
                        || matches!(step.action, Action::Change(Op::CopyRange { .. })) =>
                {
                    let _traced = self.monitor.trace_file(self.number, &step.action);
                    files.act(&runner, &step.action).await
                }
                _ => runner.act(&step.action, step.label).await,
            }
        };
        // Step timeouts do not apply after healing.
        let result = match step.within.filter(|_| !self.monitor.is_healed()) {
            None => act.await,
            // The timeout drops the future, which interrupts the call.
            Some(within) => timeout(env, within, act).await.unwrap_or(Ok(())),
        };
        if let Err(StepError::Failed(ClientError::SessionLost)) = result {
            self.forget_session();
        }
    }

    /// Closes the session. Skipped after healing: it would abort other workers' calls, which must then
    /// succeed.
    async fn leave(&self) {
        if self.monitor.is_healed() {
            return;
        }
        let session = self.progress().session.take();
        if let Some(session) = session {
            self.monitor.record.audits.caches().forget(self.number);
            // The next step opens a new session even if this fails.
            let _ = session.close().await;
        }
    }

    /// After healing: makes one change and reads the whole tree, which the oracles compare with all
    /// acknowledged changes.
    pub(super) async fn final_check(self: Arc<Self>, env: Env) {
        if self.mounts.is_some() {
            return self.final_check_as_mount().await;
        }
        for attempt in 0..3 {
            let Ok(runner) = self.runner(&env, Caller::ROOT).await else { continue };
            let name = format!("after-{}-{attempt}", self.number + 1);
            match runner.final_check(StepPath::in_root(&name)).await {
                Err(StepError::Failed(ClientError::SessionLost)) => self.forget_session(),
                Err(_) => {}
                Ok(()) => return,
            }
        }
    }

    /// Reads every file in full, as a fresh mount would. Returns true if it finished.
    pub(super) async fn read_all_files(self: Arc<Self>, env: Env) -> bool {
        let Some(data) = self.data(&env) else { return true };
        let _traced = self.monitor.trace_file(self.number, &"read all files");
        if self.mounts.is_some() {
            return self.read_all_files_as_mount(&env, &data).await;
        }
        for _ in 0..3 {
            let Ok(runner) = self.runner(&env, Caller::ROOT).await else { continue };
            let files = ClientFiles::new(&self, &env, &data);
            match files.read_all(&runner).await {
                Err(StepError::Failed(ClientError::SessionLost)) => self.forget_session(),
                Err(_) => {}
                Ok(()) => return true,
            }
        }
        false
    }

    pub(super) fn sessions_lost(&self) -> u64 {
        self.progress().sessions_lost
    }

    /// Drops the session after the service reported it lost.
    pub(super) fn forget_session(&self) {
        let mut progress = self.progress();
        // Another worker may have opened the next one already.
        let Some((session, loss)) =
            progress.session.as_ref().and_then(|held| Some((held.id(), held.loss()?)))
        else {
            return;
        };
        progress.session = None;
        progress.sessions_lost += 1;
        drop(progress);
        let (notified, granted_until) = (loss.at, loss.granted_until);
        self.monitor.record.report(Fact::SessionLost {
            client: self.number,
            session,
            notified,
            granted_until,
        });
    }

    pub(super) async fn runner(&self, env: &Env, caller: Caller) -> Result<StepRunner<'_>, ClientError> {
        let _opening = self.opening.lock().await;
        if self.progress().session.as_ref().is_some_and(Session::is_lost) {
            self.forget_session();
        }
        let existing = self.progress().session.clone();
        let session = match existing {
            Some(session) => session,
            None => {
                let session = Session::open(env, self.config(env)).await?;
                self.monitor.record.report(Fact::Session { client: self.number, session: session.id() });
                self.monitor.record.audits.caches().watch(self.number, env, session.cache());
                self.progress().session = Some(session.clone());
                session
            }
        };
        Ok(StepRunner { client: self, session, caller, env: env.clone() })
    }
}
