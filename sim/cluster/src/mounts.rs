//! Clients that run their steps through their own [`Mount`].
//!
//! If the mounts take turns, a sequential model checks every reply, while write-back, leases and recalls
//! continue in the background. If they run concurrently, file data is checked against earlier
//! acknowledgements, and errors must be ones that a program can expect.

mod buffered;
mod bytes;
mod claims;
mod directories;
mod follow;
mod names;
mod pages;

use super::client::{Client, StepError};
use super::files::DataConfig;
use super::monitor::Monitor;
use buffered::BufferedFiles;
use bytes::OpenHandle;
use directories::OpenListing;
use follow::FollowedFiles;
use mooseng_client::SessionConfig;
use mooseng_client::mount::{FsError, Mount, MountConfig};
use mooseng_client::write_behind::WriteBehind;
use mooseng_core::env::{Env, sleep, timeout};
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::{Answer, Attr, Caller, HeldRange, Op, Outcome, Query};
use mooseng_core::sync::Mutex;
use mooseng_sim_machine::{Fault, Simulated, lock};
use mooseng_sim_model::multi_mount::{Generation, MountModel};
use mooseng_sim_model::{Expected, ModelLimits};
use mooseng_sim_oracle::Fact;
use mooseng_sim_oracle::queues::Surroundings;
use mooseng_sim_plan::{Knobs, Plan, Step};
use pages::PageCache;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::future::Future;
use std::sync::{Arc, Weak};
use std::time::Duration;

/// Delay between attempts to mount.
const MOUNT_PAUSE: Duration = Duration::from_millis(100);
/// The client number of the mount that runs the final check.
const CHECKER: usize = 1_000;

/// State shared by all mounts of a run.
pub(super) struct SharedMounts {
    /// Held during each step if the mounts take turns.
    turn: Arc<futures::lock::Mutex<()>>,
    /// The sequential model. `None` if the mounts run concurrently.
    model: Option<Mutex<MountModel>>,
    /// The mounts run concurrently without faults, so each write must be visible to the others at once.
    calm: bool,
    /// Write-back may wait for space: a disk fills up, or the memory for maps is small.
    may_lack_space: bool,
    /// Reads change access times.
    tracks_atime: bool,
    /// Each mount has several threads. The model of the page cache needs a single one.
    has_threads: bool,
    writes_behind: bool,
    /// Keyed by client number and thread.
    clients: Mutex<BTreeMap<(usize, u32), Weak<MountClient>>>,
    buffered: Mutex<BufferedFiles>,
    monitor: Arc<Monitor>,
}

impl SharedMounts {
    pub(super) fn new(plan: &Plan, limits: ModelLimits, monitor: Arc<Monitor>) -> Self {
        let (turn, clients, buffered) = Default::default();
        let has_threads = plan.topology.concurrent && plan.knobs.concurrent_steps > 1;
        let model = (!plan.topology.concurrent).then(|| Mutex::new(MountModel::new(limits)));
        let calm = plan.topology.concurrent && plan.is_calm() && !plan.evicts();
        let tracks_atime = plan.knobs.data.atime_ms > 0;
        let disks_may_fill =
            plan.faults.iter().any(|planned| matches!(planned.fault, Fault::DiskFull { .. }));
        let may_lack_space =
            disks_may_fill || plan.knobs.extent_bytes_max < Knobs::default().extent_bytes_max;
        Self {
            turn,
            model,
            calm,
            may_lack_space,
            tracks_atime,
            has_threads,
            writes_behind: plan.knobs.write_behind,
            clients,
            buffered,
            monitor,
        }
    }

    /// Does the leader know for certain that another mount has this file open for writing? Then no write is buffered.
    fn is_shared(&self, file: InodeId, number: usize) -> bool {
        let group = self.group_of(file);
        self.any_other(number, |client| {
            let lease_generation = client.mount.lease_generation(file);
            lease_generation.is_some()
                && client
                    .open_of(file)
                    .is_some_and(|open| open.lease_generation == lease_generation && open.group == group)
        })
    }

    /// The group that owns a file. The mounts may not know yet.
    fn group_of(&self, file: InodeId) -> GroupId {
        self.monitor.record.judge(|judge| judge.history().tenures().of_inode(file))
    }

    fn any_other(&self, number: usize, test: impl Fn(&MountClient) -> bool) -> bool {
        self.threads().iter().any(|client| client.number != number && test(client))
    }

    /// The threads of all mounts.
    fn threads(&self) -> Vec<Arc<MountClient>> {
        // A crashed mount stays here until its next start. On a restarted clock, its leases never seem to expire.
        lock(&self.clients)
            .values()
            .filter_map(Weak::upgrade)
            .filter(|client| client.env.is_clock_valid())
            .collect()
    }

    /// Calls `f` with the sequential model, if there is one.
    fn model<T>(&self, f: impl FnOnce(&mut MountModel) -> T) -> Option<T> {
        let failed = self.monitor.record.take_failed_files();
        let mut model = lock(self.model.as_ref()?);
        failed.into_iter().for_each(|file| model.mark_data_uncertain(file));
        Some(f(&mut model))
    }
}

/// One thread of an incarnation of a mount.
pub(super) struct MountClient {
    /// Held during each step. Shared by all mounts if they take turns, else private to this one.
    turn: Arc<futures::lock::Mutex<()>>,
    mounts: Arc<SharedMounts>,
    env: Env,
    /// The client number, or `CHECKER` for the final check.
    number: usize,
    thread: u32,
    /// A longer write is not atomic, so it is split.
    write_bytes_max: u32,
    /// A longer append may be torn by another one.
    append_bytes_max: u32,
    /// A longer write may take several commits.
    piece_bytes_max: u32,
    mount: Arc<Mount>,
    /// The user who runs the current step. All users share the open files, as if they had inherited them.
    caller: Mutex<Caller>,
    open: Mutex<BTreeMap<InodeId, OpenHandle>>,
    listed: Mutex<BTreeMap<InodeId, OpenListing>>,
    /// The range of each file that was locked last, while it is certainly held.
    locks: Mutex<BTreeMap<InodeId, HeldRange>>,
    /// Models the kernel's page cache.
    pages: Mutex<PageCache>,
    followed: Arc<FollowedFiles>,
}

/// An operation in flight. Dropping it without `finish` marks its outcome as uncertain.
struct InFlight<'a> {
    mounts: &'a SharedMounts,
    op: Option<Op>,
    file: Option<InodeId>,
}

impl InFlight<'_> {
    fn finish(mut self) {
        (self.op, self.file) = (None, None);
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        if let Some(op) = self.op.take() {
            self.mounts.model(|model| model.mark_op_uncertain(&op));
        }
        if let Some(file) = self.file.take() {
            self.mounts.model(|model| model.mark_data_uncertain(file));
        }
    }
}

/// Whether the error leaves the outcome unknown.
fn is_uncertain(error: &FsError) -> bool {
    matches!(error, FsError::TimedOut { .. } | FsError::SessionLost)
}

/// Must all buffered writes be committed first? That holds for flags, and for an mtime or set-id bits without a
/// size.
fn needs_flush(op: &Op) -> bool {
    let Op::SetAttr { change, .. } = op else { return matches!(op, Op::SetFlags { .. }) };
    let gives_set_id = change.mode.is_some_and(|mode| mode & 0o4000 != 0 || mode & 0o2010 == 0o2010);
    (change.mtime.is_some() || gives_set_id) && change.size.is_none()
}

/// Is it a truncation to a size above 0?
fn keeps_data(op: &Op) -> bool {
    matches!(op, Op::SetAttr { change, .. } if change.size.is_some_and(|size| size > 0))
}

impl MountClient {
    async fn mount(
        mounts: &Arc<SharedMounts>,
        env: &Env,
        number: usize,
        (session, data): (&SessionConfig, &DataConfig),
    ) -> Self {
        mounts.model(|model| model.mount_started(number));
        let config = MountConfig {
            store: data.store.clone(),
            file: data.file.clone(),
            atime: data.atime,
            sync_streak_min: data.sync_streak_min,
            ..MountConfig::new(session.clone())
        };
        // The plan may disable this mount's cache.
        let cache = session.cache;
        let config = MountConfig {
            session: SessionConfig { cache, connects_ahead: true, ..config.session },
            ..config
        };
        let mount = loop {
            match Mount::open(env, config.clone()).await {
                Ok(mount) => break Arc::new(mount),
                Err(_) => sleep(env, MOUNT_PAUSE).await,
            }
        };
        if mounts.writes_behind {
            mounts.monitor.record.watch_queues(&mount, WriteBehind::On, Surroundings::WITH_RIVALS);
        }
        let (open, listed, locks, pages) = Default::default();
        let write_bytes_max = u32::try_from(data.file.commit_bytes_max()).unwrap_or(u32::MAX);
        let slice_bytes_max = u32::try_from(data.file.slice_bytes_max).unwrap_or(u32::MAX);
        let append_bytes_max = write_bytes_max.min(slice_bytes_max);
        let piece_bytes_max = data.file.piece_bytes_max() as u32;
        let (mounts, env) = (mounts.clone(), env.clone());
        let turn = if mounts.model.is_some() { mounts.turn.clone() } else { Arc::default() };
        let followed = Arc::new(FollowedFiles::new(&env));
        if let Some(cache) = mount.cache() {
            cache.set_listener(followed.clone());
        }
        Self {
            turn,
            mounts,
            env,
            number,
            thread: 0,
            write_bytes_max,
            append_bytes_max,
            piece_bytes_max,
            mount,
            caller: Mutex::new(Caller::ROOT),
            open,
            listed,
            locks,
            pages,
            followed,
        }
    }

    /// Another thread on this mount, with its own open files.
    fn new_thread(&self, thread: u32) -> Self {
        let (turn, open, listed, locks, pages) = Default::default();
        let (mounts, env, mount) = (self.mounts.clone(), self.env.clone(), self.mount.clone());
        let (caller, followed) = (Mutex::new(Caller::ROOT), Arc::new(FollowedFiles::new(&env)));
        Self { turn, mounts, env, thread, mount, caller, open, listed, locks, pages, followed, ..*self }
    }

    fn caller(&self) -> Caller {
        lock(&self.caller).clone()
    }

    fn set_caller(&self, caller: &Caller) {
        *lock(&self.caller) = caller.clone();
        self.mounts.model(|model| model.set_caller(caller));
    }

    fn trace(&self, what: impl FnOnce() -> String) {
        if self.mounts.monitor.is_tracing() {
            self.env.note(Event::Note(what()));
        }
    }

    /// Counts a checked reply and reports a violation if it was wrong. `None` means there is no model.
    fn check(&self, what: &dyn Debug, verdict: Option<Result<(), Expected>>) -> Result<(), StepError> {
        let record = &self.mounts.monitor.record;
        record.count_checked();
        let Some(Err(expected)) = verdict else { return Ok(()) };
        let (what, expected) = (format!("{what:?}"), expected.to_string());
        record.report(Fact::MountReply { client: self.number, what: &what, expected: Some(&expected) });
        Err(StepError::Absent)
    }

    /// Reports an error that is a violation in any state of the model.
    fn unexpected(&self, what: &dyn Debug, error: &FsError) -> StepError {
        let expected = Expected::Reply(format!("any result except: {error}"));
        self.check(what, Some(Err(expected))).err().unwrap_or(StepError::Absent)
    }

    /// Records an upcoming read, which may set the access time to now.
    fn record_read(&self, inode: InodeId) {
        if self.mounts.tracks_atime {
            let at = self.env.clock().wall();
            self.mounts.model(|model| model.accessed(self.number, inode, at));
        }
    }

    /// Runs a namespace or attribute change and checks its outcome.
    async fn change<T>(
        &self,
        op: Op,
        call: impl Future<Output = Result<T, FsError>>,
        answer: impl Fn(&T) -> Answer,
    ) -> Result<T, StepError> {
        let in_flight = InFlight { mounts: &self.mounts, op: Some(op.clone()), file: None };
        let result = call.await;
        let outcome: Outcome = match &result {
            Ok(done) => Ok(answer(done)),
            Err(FsError::Refused(reason)) => Err(*reason),
            Err(error) if is_uncertain(error) => {
                self.trace(|| format!("{op:?}: {error}"));
                return Err(StepError::Absent);
            }
            // A truncation fails if it would keep data that wait for space.
            Err(FsError::NoSpace { .. }) if self.mounts.may_lack_space && keeps_data(&op) => {
                return Err(StepError::Absent);
            }
            // So does setting the mtime, set-id bits or flags, which then changes nothing.
            Err(FsError::NoSpace { .. }) if self.mounts.may_lack_space && needs_flush(&op) => {
                in_flight.finish();
                return Err(StepError::Absent);
            }
            Err(FsError::Fenced) if self.is_fenced_truncation(&op) => {
                in_flight.finish();
                return Err(StepError::Absent);
            }
            Err(error) => return Err(self.unexpected(&op, error)),
        };
        in_flight.finish();
        self.trace(|| format!("{op:?}: {outcome:?}"));
        let verdict = self.mounts.model(|model| model.changed(self.number, &op, &outcome));
        self.check(&(&op, &outcome), verdict)?;
        self.mounts.monitor.answered();
        result.map_err(|_| StepError::Absent)
    }

    /// Does `op` truncate, through a handle, a file of which data were dropped? It may fail then, as a write does.
    fn is_fenced_truncation(&self, op: &Op) -> bool {
        let Op::SetAttr { inode, change } = op else { return false };
        let is_truncation = change.by_handle && change.size.is_some();
        is_truncation && !self.mounts.calm && self.mounts.monitor.record.has_lost_data(*inode)
    }

    /// Runs a query and checks its outcome. A refusal ends the step.
    async fn query(
        &self,
        query: Query,
        call: impl Future<Output = Result<Answer, FsError>>,
    ) -> Result<Answer, StepError> {
        let outcome: Outcome = match call.await {
            Ok(answer) => Ok(answer),
            Err(FsError::Refused(reason)) => Err(reason),
            Err(error) if is_uncertain(&error) => return Err(StepError::Absent),
            Err(error) => return Err(self.unexpected(&query, &error)),
        };
        self.trace(|| format!("{query:?}: {outcome:?}"));
        self.check_reply(&query, &outcome)?;
        outcome.map_err(|_| StepError::Absent)
    }

    fn check_reply(&self, query: &Query, outcome: &Outcome) -> Result<(), StepError> {
        let verdict = self.mounts.model(|model| model.answered(self.number, query, outcome));
        self.check(&(query, outcome), verdict)
    }

    async fn query_attr(
        &self,
        query: Query,
        call: impl Future<Output = Result<Attr, FsError>>,
    ) -> Result<Attr, StepError> {
        match self.query(query, async { call.await.map(Answer::Attr) }).await? {
            Answer::Attr(attr) => Ok(attr),
            _ => Err(StepError::Absent),
        }
    }

    async fn step(&self, step: &Step) -> Result<(), StepError> {
        if self.mounts.model(|model| model.has_given_up()) == Some(true) {
            return Ok(());
        }
        let _traced = self.mounts.monitor.trace_file(self.number, step);
        self.set_caller(&step.caller);
        let act = self.act(&step.action, step.label);
        match step.within.filter(|_| !self.mounts.monitor.is_healed()) {
            None => act.await,
            // The timeout drops the future, which interrupts the call.
            Some(within) => timeout(&self.env, within, act).await.unwrap_or(Ok(())),
        }
    }
}

impl Client {
    /// Runs one incarnation of a mount client.
    pub(super) async fn run_as_mount(self: &Arc<Self>, env: &Env, data: &DataConfig) {
        let Some(mounts) = &self.mounts else { return };
        let client = MountClient::mount(mounts, env, self.number, (&self.config(env), data)).await;
        let client = Arc::new(client);
        self.set_mount_client(&client);
        self.monitor.record.audits.caches().watch(self.number, env, client.mount.cache());
        let count = if mounts.has_threads { self.workers } else { 1 };
        let mut threads: Vec<_> = (1..count).map(|thread| Arc::new(client.new_thread(thread))).collect();
        threads.insert(0, client);
        lock(&mounts.clients)
            .extend(threads.iter().map(|one| ((self.number, one.thread), Arc::downgrade(one))));
        futures::future::join_all(threads.iter().map(|thread| self.run_thread(env, thread))).await;
    }

    async fn run_thread(&self, env: &Env, client: &MountClient) {
        while let Some(step) = self.next_step(env).await {
            let _turn = client.turn.lock().await;
            // The judge already has the result.
            let _ = client.step(step).await;
            client.mounts.threads().iter().for_each(|thread| thread.audit_open_files());
        }
        let _turn = client.turn.lock().await;
        client.close_all().await;
    }

    /// After healing: closes all files and checks the whole tree.
    pub(super) async fn final_check_as_mount(self: &Arc<Self>) {
        let Some(client) = self.mount_client() else { return };
        let _turn = client.turn.lock().await;
        client.close_all().await;
        client.check_tree().await;
    }

    /// Reads every file in full through a fresh mount. Returns true if it finished.
    pub(super) async fn read_all_files_as_mount(self: &Arc<Self>, env: &Env, data: &DataConfig) -> bool {
        let Some(mounts) = &self.mounts else { return true };
        let client = MountClient::mount(mounts, env, CHECKER, (&self.config(env), data)).await;
        // After long waits for space, other mounts may still have steps left.
        let _turn = client.turn.lock().await;
        client.check_tree().await;
        let finished = client.read_all_files().await;
        let _ = client.mount.close().await;
        finished
    }
}
