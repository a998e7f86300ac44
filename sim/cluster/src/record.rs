//! The record of a run, shared by its clients and its monitor: the history, the inodes that labelled steps
//! created, and the first violation.

use super::audit::Audits;
use super::client::ending;
use mooseng_client::{Answered, ClientError};
use mooseng_core::id::{GroupId, InodeId, ServerId, SessionId};
use mooseng_core::key::KeyVersion;
use mooseng_core::namespace::{Caller, FileLock, Refusal};
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use mooseng_net::rpc::Load;
use mooseng_sim_machine::{Control, lock};
use mooseng_sim_model::contents::{ChangeId, ContentModel, DataChange, Tick};
use mooseng_sim_oracle::history::{CallInput, Ending, RequestId};
use mooseng_sim_oracle::operators::OperatorFact;
use mooseng_sim_oracle::owner_quotas::OwnerQuotas;
use mooseng_sim_oracle::queues::QueueOracles;
use mooseng_sim_oracle::{Fact, Judge, Promise, Violation};
use mooseng_sim_plan::NodeName;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

pub(super) struct RunRecord {
    control: Control,
    pub(super) audits: Audits,
    /// The state of each group after its last command.
    pub(super) states: Mutex<BTreeMap<GroupId, State>>,
    /// The last index that the leader of each group has applied. With a slow disk, it lags behind its followers.
    pub(super) served: Mutex<BTreeMap<GroupId, u64>>,
    pub(super) queues: Mutex<QueueOracles>,
    pub(super) owner_quotas: Mutex<OwnerQuotas>,
    /// The records of the regions from the second on.
    pub(super) regions: Mutex<Vec<Arc<Self>>>,
    /// The leaders purge all trash, for the checks at rest.
    pub(super) empties_trash: AtomicBool,
    /// The key version whose files the operator has erased.
    pub(super) erased_key: Mutex<Option<KeyVersion>>,
    /// The root group as the operator has restored it from an archive.
    pub(super) restored_root: Mutex<Option<State>>,
    inner: Mutex<RecordState>,
    /// Wakes the run loop after a violation or a change to the fault schedule.
    wakeup: AtomicBool,
    has_one_history: AtomicBool,
    acknowledged: AtomicU64,
    /// Replies to mounts and scripts that were checked against a model.
    checked: AtomicU64,
    lock_waits: AtomicU64,
    /// Requests that met the limit of map memory.
    map_denials: AtomicU64,
}

/// A wait for a lock. It ends when this is dropped.
pub(super) struct LockWaitGuard<'a> {
    record: &'a RunRecord,
    /// Unique among all waits of the run.
    pub(super) number: u64,
}

impl Drop for LockWaitGuard<'_> {
    fn drop(&mut self) {
        self.record.report(Fact::LockWaitEnded { number: self.number });
    }
}

struct RecordState {
    judge: Judge,
    violation: Option<Violation>,
    created: BTreeMap<u32, InodeId>,
    /// How many files were opened.
    handles: u64,
    /// Files whose write-back has failed.
    failed_files: Vec<InodeId>,
    /// How many of them the model has taken.
    failed_taken: usize,
}

impl RunRecord {
    pub(super) fn new(control: Control, judge: Judge) -> Self {
        let (created, failed_files) = Default::default();
        let inner =
            RecordState { judge, violation: None, created, handles: 0, failed_files, failed_taken: 0 };
        let (wakeup, acknowledged, checked, lock_waits, map_denials, audits) = Default::default();
        Self {
            control,
            audits,
            states: Mutex::default(),
            empties_trash: AtomicBool::new(false),
            erased_key: Mutex::default(),
            restored_root: Mutex::default(),
            served: Mutex::default(),
            queues: Mutex::default(),
            owner_quotas: Mutex::default(),
            regions: Mutex::default(),
            inner: Mutex::new(inner),
            wakeup,
            has_one_history: true.into(),
            acknowledged,
            checked,
            lock_waits,
            map_denials,
        }
    }

    fn lock(&self) -> MutexGuard<'_, RecordState> {
        lock(&self.inner)
    }

    /// The simulator's global time.
    pub(super) fn now(&self) -> Instant {
        self.control.now()
    }

    /// Calls `f` with the judge.
    pub(super) fn judge<T>(&self, f: impl FnOnce(&mut Judge) -> T) -> T {
        f(&mut self.lock().judge)
    }

    /// Runs a check of the judge. Stores the run's first violation, and wakes the run loop for it.
    pub(super) fn check(&self, check: impl FnOnce(&mut Judge) -> Result<(), Violation>) {
        if !self.has_one_history() {
            return;
        }
        let mut inner = self.lock();
        if let (Err(violation), None) = (check(&mut inner.judge), &inner.violation) {
            inner.violation = Some(violation);
            self.wake();
        }
    }

    /// Reports a violation that a workload's own oracle has found.
    pub(super) fn fail(&self, oracle: &'static str, promise: Promise, what: String) {
        let violation = Violation { oracle, promise, at: self.now(), what, operation: None, expected: None };
        self.lock().violation.get_or_insert(violation);
        self.wake();
    }

    /// A restore or a recovery starts a second history of the group. The judge and the audits know only the first.
    pub(super) fn fork_history(&self) {
        self.has_one_history.store(false, Ordering::Relaxed);
    }

    pub(super) fn has_one_history(&self) -> bool {
        self.has_one_history.load(Ordering::Relaxed)
    }

    /// Reports a fact that holds now to the oracles.
    pub(super) fn report(&self, fact: Fact<'_>) {
        if matches!(fact, Fact::Eviction { .. }) {
            self.on_fault();
        }
        let now = self.now();
        self.check(|judge| judge.observe(now, fact));
    }

    /// Like [`Self::report`], for a fact that comes from one group.
    pub(super) fn report_in(&self, group: GroupId, fact: Fact<'_>) {
        let now = self.now();
        self.check(|judge| judge.observe_in(now, group, fact));
    }

    /// Reports what the operator does.
    pub(super) fn report_operator(&self, fact: OperatorFact<'_>) {
        self.report(Fact::Operator(fact));
    }

    pub(super) fn call(&self, client: usize, caller: &Caller, input: CallInput) -> usize {
        let now = self.now();
        let number = self.judge(|judge| judge.call(now, client, caller.clone(), input));
        self.report(Fact::Called { number });
        number
    }

    pub(super) fn set_request(&self, number: usize, request: RequestId) {
        let now = self.now();
        self.check(|judge| judge.set_request(now, number, request));
    }

    pub(super) fn end(&self, number: usize, result: &Result<Answered, ClientError>) {
        let now = self.now();
        if let Ok(Answered { group, index, .. }) = result {
            self.check(|judge| judge.locate(now, number, (*group, *index)));
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
        if let Err(ClientError::NoSpace { .. }) = result {
            self.report(Fact::NoSpace { number });
        }
        self.check(|judge| judge.end(now, number, ending(now, result)));
    }

    /// Is this the leader's denial of a call by the worker of `server`? A retired server's tags are void, so every
    /// file is stale to it.
    pub(super) fn is_denied(&self, number: usize, server: ServerId, reply: &Answered) -> bool {
        let is_retired =
            lock(&self.states).get(&reply.group).is_some_and(|state| state.disks.mode(server).is_retired);
        let is_executed = self.judge(|judge| {
            let request = judge.history().operations()[number].request;
            judge.log(reply.group).get(reply.index).is_some_and(|entry| entry.request == request)
        });
        reply.outcome == Err(Refusal::Stale) && is_retired && !is_executed
    }

    /// Ends a cancelled call with an unknown outcome.
    pub(super) fn interrupted(&self, number: usize) {
        let at = self.now();
        self.check(|judge| judge.end(at, number, Ending::Unknown { at }));
    }

    pub(super) fn count_map_denial(&self) {
        self.map_denials.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn map_denials(&self) -> u64 {
        self.map_denials.load(Ordering::Relaxed)
    }

    pub(super) fn measured(&self, node: NodeName, loads: &[Load]) {
        // Each fact passes through all oracles, and only the worst load matters.
        let worst = loads.iter().max_by_key(|load| load.value.saturating_sub(load.limit));
        if let Some(&Load { what, value, limit }) = worst {
            self.report(Fact::Measured { node, what, value, limit });
        }
    }

    /// Records a lock wait that lasts until the returned guard is dropped.
    pub(super) fn waits_for_lock(
        &self,
        session: SessionId,
        inode: InodeId,
        lock: FileLock,
    ) -> LockWaitGuard<'_> {
        let number = self.lock_waits.fetch_add(1, Ordering::Relaxed) + 1;
        self.report(Fact::LockWaitBegan { number, session, inode, lock });
        LockWaitGuard { record: self, number }
    }

    pub(super) fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Counts a checked reply.
    pub(super) fn count_checked(&self) {
        self.checked.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn replies_checked(&self) -> u64 {
        self.checked.load(Ordering::Relaxed)
    }

    pub(super) fn created(&self, label: u32, inode: InodeId) {
        self.lock().created.insert(label, inode);
    }

    pub(super) fn labelled_inode(&self, label: u32) -> Option<InodeId> {
        self.lock().created.get(&label).copied()
    }

    /// Calls `f` with the model of expected file contents.
    pub(super) fn contents<T>(&self, f: impl FnOnce(&mut ContentModel) -> T) -> T {
        f(self.lock().judge.contents())
    }

    /// Advances the logical clock of the content model.
    pub(super) fn tick(&self) -> Tick {
        self.contents(ContentModel::tick)
    }

    /// Records that a client starts to change a file's data now.
    pub(super) fn begin_change(
        &self,
        file: InodeId,
        client: usize,
        handle: u64,
        change: DataChange,
    ) -> (ChangeId, Tick) {
        let begun = self.tick();
        (self.contents(|contents| contents.begin(file, client, handle, change, begun)), begun)
    }

    /// Records a failed write-back.
    pub(super) fn write_back_failed(&self, file: InodeId) {
        self.lock().failed_files.push(file);
    }

    pub(super) fn take_failed_files(&self) -> Vec<InodeId> {
        let inner = &mut *self.lock();
        let first = std::mem::replace(&mut inner.failed_taken, inner.failed_files.len());
        inner.failed_files[first..].to_vec()
    }

    /// Has any mount reported a failed write-back of this file?
    pub(super) fn has_lost_data(&self, file: InodeId) -> bool {
        self.lock().failed_files.contains(&file)
    }

    /// Allocates a unique number for an open.
    pub(super) fn handle(&self) -> u64 {
        let mut inner = self.lock();
        inner.handles += 1;
        inner.handles
    }

    pub(super) fn violation(&self) -> Option<Violation> {
        let own = self.lock().violation.clone();
        own.or_else(|| {
            lock(&self.regions).iter().zip(2..).find_map(|(record, region)| {
                let found = record.violation()?;
                Some(Violation { what: format!("in r{region}: {}", found.what), ..found })
            })
        })
    }

    pub(super) fn wake(&self) {
        self.wakeup.store(true, Ordering::Relaxed);
    }

    pub(super) fn is_woken(&self) -> bool {
        self.wakeup.load(Ordering::Relaxed)
    }

    pub(super) fn clear_wakeup(&self) {
        self.wakeup.store(false, Ordering::Relaxed);
    }
}
