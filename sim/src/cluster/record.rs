//! The record of a run, shared by its clients and its monitor: the history, the inodes that labelled steps
//! created, and the first violation.

use super::workload::ending;
use crate::history::{CallInput, Ending, Request};
use crate::machine::Control;
use crate::model::contents::ContentModel;
use crate::oracle::{Fact, Judge, Violation};
use crate::plan::Member;
use mooseng_client::{Answered, ClientError, SessionLoss};
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{Caller, FileLock};
use mooseng_core::time::Instant;
use mooseng_net::rpc::Load;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

pub(super) struct RunRecord {
    control: Control,
    inner: Mutex<RecordState>,
    /// Wakes the run loop after a violation or a change to the fault schedule.
    wakeup: AtomicBool,
    acknowledged: AtomicU64,
    /// Mount replies checked against the model.
    checked: AtomicU64,
    lock_waits: AtomicU64,
    /// Requests that met the limit of map memory.
    map_denials: AtomicU64,
}

/// A wait for a lock. It ends when this is dropped.
pub(super) struct LockWait<'a> {
    record: &'a RunRecord,
    number: u64,
}

impl LockWait<'_> {
    /// Unique among all waits of the run.
    pub(super) fn number(&self) -> u64 {
        self.number
    }
}

impl Drop for LockWait<'_> {
    fn drop(&mut self) {
        let (now, fact) = (self.record.now(), Fact::LockWaitEnded { number: self.number });
        self.record.judge(|judge| ((), judge.observe(now, fact)));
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
        let inner = RecordState {
            judge,
            violation: None,
            created: BTreeMap::new(),
            handles: 0,
            failed_files: Vec::new(),
            failed_taken: 0,
        };
        let wakeup = AtomicBool::new(false);
        let (acknowledged, checked, lock_waits) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
        let map_denials = AtomicU64::new(0);
        Self { control, inner: Mutex::new(inner), wakeup, acknowledged, checked, lock_waits, map_denials }
    }

    fn lock(&self) -> MutexGuard<'_, RecordState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The simulator's global time.
    pub(super) fn now(&self) -> Instant {
        self.control.now()
    }

    /// Calls `f` with the judge and stores the first violation.
    pub(super) fn judge<T>(&self, f: impl FnOnce(&mut Judge) -> (T, Result<(), Violation>)) -> T {
        let mut inner = self.lock();
        let (value, verdict) = f(&mut inner.judge);
        if let (Err(violation), None) = (verdict, &inner.violation) {
            inner.violation = Some(violation);
            drop(inner);
            self.wake();
        }
        value
    }

    pub(super) fn call(&self, client: usize, caller: &Caller, input: CallInput) -> usize {
        let now = self.now();
        self.judge(|judge| judge.call(now, client, caller.clone(), input))
    }

    pub(super) fn set_request(&self, number: usize, request: Request) {
        let now = self.now();
        self.judge(|judge| ((), judge.set_request(now, number, request)));
    }

    pub(super) fn end(&self, number: usize, result: &Result<Answered, ClientError>) {
        let now = self.now();
        if result.is_ok() {
            self.acknowledged.fetch_add(1, Ordering::Relaxed);
        }
        if let Err(ClientError::NoSpace { .. }) = result {
            self.judge(|judge| ((), judge.observe(now, Fact::NoSpace { number })));
        }
        self.judge(|judge| ((), judge.end(now, number, ending(now, result))));
    }

    /// Ends a cancelled call with an unknown outcome.
    pub(super) fn interrupted(&self, number: usize) {
        let at = self.now();
        self.judge(|judge| ((), judge.end(at, number, Ending::Unknown { at })));
    }

    pub(super) fn count_map_denial(&self) {
        self.map_denials.fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn map_denials(&self) -> u64 {
        self.map_denials.load(Ordering::Relaxed)
    }

    pub(super) fn measured(&self, node: Member, loads: &[Load]) {
        let now = self.now();
        for Load { what, value, limit } in loads.iter().copied() {
            let fact = Fact::Measured { node, what, value, limit };
            self.judge(|judge| ((), judge.observe(now, fact)));
        }
    }

    pub(super) fn session_lost(&self, client: usize, loss: SessionLoss) {
        let (now, SessionLoss { at: notified, granted_until }) = (self.now(), loss);
        let fact = Fact::SessionLost { client, notified, granted_until };
        self.judge(|judge| ((), judge.observe(now, fact)));
    }

    /// Records a client's new session.
    pub(super) fn session(&self, client: usize, session: SessionId) {
        let now = self.now();
        self.judge(|judge| ((), judge.observe(now, Fact::Session { client, session })));
    }

    /// Records that a session opened or closed an inode.
    pub(super) fn open_changed(&self, session: SessionId, inode: InodeId, open: bool) {
        let now = self.now();
        self.judge(|judge| ((), judge.observe(now, Fact::OpenChanged { session, inode, open })));
    }

    /// Records a lock wait that lasts until the returned guard is dropped.
    pub(super) fn waits_for_lock(&self, session: SessionId, inode: InodeId, lock: FileLock) -> LockWait<'_> {
        let (now, number) = (self.now(), self.lock_waits.fetch_add(1, Ordering::Relaxed) + 1);
        let wait = Fact::LockWaitBegan { number, session, inode, lock };
        self.judge(|judge| ((), judge.observe(now, wait)));
        LockWait { record: self, number }
    }

    /// Records that a file disappeared while a client had it open.
    pub(super) fn open_file_missing(&self, client: usize, inode: InodeId) {
        let now = self.now();
        self.judge(|judge| ((), judge.observe(now, Fact::OpenFileMissing { client, inode })));
    }

    pub(super) fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Relaxed)
    }

    /// Counts a checked mount reply.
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
        self.lock().violation.clone()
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
