//! A mount's delegations and unanswered changes in one group. It knows neither the cache nor the rules.
//!
//! This file has the side of the programs, and `batches.rs` that of the task which sends the queue. `late.rs` has the
//! time after the end of its tenure.

mod batches;
mod late;
mod readers;
mod spares;
mod uploads;

pub(crate) use batches::{Chores, Flight, Next};

use super::demand::Demand;
use super::dirty::DirtyTable;
use super::{Obstacle, Opens, WriteBehindStats};
use crate::waiters::Waiters;
use futures::channel::oneshot;
use mooseng_core::delegation::{
    BatchLimits, Budget, Cost, Credit, DELEGATIONS_MAX, IdRange, LateTerms, LocalAction, LocalChange,
    TenureStatus,
};
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::rules::Prediction;
use mooseng_core::namespace::{Answer, Op, Query};
use mooseng_core::owner::{MARGIN, Owner, OwnerFilter};
use mooseng_core::plant;
use mooseng_core::time::{Instant, WallTime};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// Programs wait at these limits, which bound what a dying mount loses.
const QUEUED_MAX: usize = 4_096;
const QUEUED_BYTES_MAX: usize = 4 << 20;
const AGE_MAX: Duration = Duration::from_secs(1);
/// The kernel sends `O_TRUNC` as a request after the open. Without it, the file is registered after this long.
const TRUNCATION_WAIT_MAX: Duration = Duration::from_millis(50);
/// Min time between two requests for nothing but a refill.
const REFILL_PAUSE: Duration = Duration::from_secs(1);
/// How long a mount trusts that a directory is in its export. An ancestor may be closed or moved without a recall.
const REACH_LIFETIME: Duration = REFILL_PAUSE;
/// Max encoded size of a batch without changes, with one returned and one wanted directory.
const HEADER_BYTES: usize = 96;

#[derive(Debug, Default)]
pub(crate) struct Queue {
    /// The session of the sender task, while one runs. The tenure is that session's.
    pub(crate) session: Option<SessionId>,
    tenure: u64,
    /// It came with the current lease.
    status: TenureStatus,
    held: BTreeMap<InodeId, Held>,
    /// What the last answer has left, minus the cost of the queue.
    budget: Budget,
    pub(crate) limits: BatchLimits,
    near_limit: Option<OwnerFilter>,
    /// The log index of the last answer, its time by the leader's clock, and its arrival.
    pub(crate) index: u64,
    leader_time: WallTime,
    answered_at: Instant,
    /// When the batch of that answer left, and when the last one did.
    asked_at: Instant,
    sent_at: Instant,
    /// The last estimate of the leader's clock.
    time: WallTime,
    changes: VecDeque<Queued>,
    bytes: usize,
    upload_bytes: u64,
    /// Dropping one starts its upload.
    held_uploads: Vec<oneshot::Sender<()>>,
    /// The changes up to this number are committed or lost. The queue begins with the next.
    pub(crate) answered: u64,
    pub(crate) dirty: DirtyTable,
    pub(crate) demand: Demand,
    /// The directories to ask for. Dropping a sender wakes a change that waits for the answer.
    wanted: BTreeMap<InodeId, Waiters>,
    spares: spares::SpareDemand,
    /// The last batch had changes, so the next one serves the volume of a wanted directory.
    prefers_wanted: bool,
    /// The files that are open without the leader's knowledge.
    unregistered: BTreeMap<InodeId, Unregistered>,
    /// By directory, the inodes that the kernel and the open files have yet to drop.
    stale: BTreeMap<InodeId, Vec<InodeId>>,
    /// The number of such invalidations that have begun and not ended.
    invalidating: BTreeMap<InodeId, usize>,
    flushes: Vec<Flush>,
    readers: readers::ReaderFlush,
    phase: late::Phase,
    /// Until when writes wait for the exclusive changes of a queue that may be late.
    writes_wait_until: Option<Instant>,
    /// Dropping it wakes the sender task.
    wake: Option<oneshot::Sender<()>>,
    totals: WriteBehindStats,
}

#[derive(Debug, Default)]
struct Held {
    /// The ids of the last grant, and how many of them the queue has taken since.
    ids: Vec<IdRange>,
    ids_taken: usize,
    credit: Credit,
    last_change: u64,
    used_at: Instant,
    refill_after: Instant,
    /// When the batch left whose answer had the last grant.
    granted_at: Instant,
    is_returning: bool,
    may_mkdir: bool,
    /// No mkdir has taken its id yet.
    is_spare: bool,
    /// The parent for which the leader has chosen this spare.
    chosen_for: Option<InodeId>,
}

#[derive(Debug)]
struct Queued {
    change: LocalChange,
    terms: LateTerms,
    inodes: Vec<InodeId>,
    /// The versions of `inodes` before the change. A removed directory has none.
    versions: Vec<u64>,
    directories: Vec<InodeId>,
    payer: InodeId,
    cost: Cost,
    bytes: usize,
    at: Instant,
    /// Its upload has failed.
    has_failed: bool,
}

/// A call that waits for the changes up to a number.
#[derive(Debug)]
struct Flush {
    number: u64,
    /// It needs none of them, and waits only to keep the order.
    may_overtake: bool,
    done: oneshot::Sender<()>,
}

#[derive(Debug)]
struct Unregistered {
    directory: InodeId,
    is_registering: bool,
    /// A local create or truncation has emptied it since it was opened.
    is_new: bool,
    /// When it is registered, unless a truncation comes first.
    register_at: Option<Instant>,
}

impl Held {
    fn pay(&mut self, queued: &Queued) {
        self.credit = self.credit.checked_sub(queued.cost.credit).unwrap_or_default();
        self.ids_taken += usize::from(queued.change.action.created_file().is_some());
    }
}

impl Queue {
    /// Is the directory open to local changes? The caller checks the lease.
    pub(crate) fn holds(&self, directory: InodeId) -> bool {
        self.held.get(&directory).is_some_and(|held| !held.is_returning)
    }

    /// Has the leader found the directory in the mount's export a short time ago?
    pub(crate) fn is_in_reach(&self, directory: InodeId, now: Instant) -> bool {
        self.held.get(&directory).is_some_and(|held| now < held.granted_at + REACH_LIFETIME)
    }

    pub(crate) fn next_id(&self, directory: InodeId) -> Option<InodeId> {
        let held = self.held.get(&directory)?;
        held.ids.iter().flat_map(|range| range.ids()).nth(held.ids_taken)
    }

    /// Estimates the leader's clock from below. Within a tenure, the estimate never falls.
    pub(crate) fn time(&mut self, now: Instant) -> WallTime {
        let passed = i64::try_from(now.since(self.answered_at).as_nanos()).unwrap_or(i64::MAX);
        self.time = self.time.max(WallTime(self.leader_time.0.saturating_add(passed)));
        self.time
    }

    /// Raises the estimate to the mount's own time, if the leader's clock may show that. Writes have that time, and `make`
    /// must not find a later file older.
    pub(crate) fn offer_time(&mut self, own: WallTime, now: Instant) {
        if !self.is_ahead_of_leader(own, now) {
            self.time = self.time.max(own);
        }
    }

    pub(crate) fn is_ahead_of_leader(&self, time: WallTime, now: Instant) -> bool {
        let passed_max = i64::try_from(now.since(self.asked_at).as_nanos()).unwrap_or(i64::MAX);
        time > self.time && time.0 > self.leader_time.0.saturating_add(passed_max)
    }

    fn last_number(&self) -> u64 {
        self.answered + self.changes.len() as u64
    }

    /// Max encoded size of the changes in a batch.
    fn capacity(&self) -> usize {
        (self.limits.bytes_max as usize).saturating_sub(HEADER_BYTES)
    }

    /// No quota refuses a local change, so the leader must decide these.
    fn may_exceed_owner_quota(&self, action: &LocalAction, answer: &Answer) -> bool {
        let (Some(near_limit), Answer::Attr(attr)) = (&self.near_limit, answer) else { return false };
        let is_near = Owner::both(attr.uid, attr.gid).into_iter().any(|owner| near_limit.may_contain(owner));
        let is_near = is_near && plant!("local-change-ignores-owner-quota", true, false);
        match action {
            LocalAction::Op { op: Op::SetAttr { change, .. }, .. } => {
                let is_large = u128::from(attr.size) > MARGIN.bytes / QUEUED_MAX as u128;
                change.uid.or(change.gid).is_some() && (is_near || is_large)
            }
            LocalAction::Op { created, .. } => created.is_some() && is_near,
            LocalAction::Append(_) => is_near,
        }
    }

    /// Pays for a change and queues it. Returns its number. After an error, nothing has changed. `named` has the inodes
    /// that its names had before.
    pub(crate) fn push(
        &mut self,
        change: &LocalChange,
        prediction: &Prediction,
        named: [Option<InodeId>; 2],
        opens: Opens,
        now: Instant,
    ) -> Result<u64, Obstacle> {
        let payer = *prediction.directories.first().ok_or(Obstacle::Synchronous)?;
        let bytes = encoded_bytes_max(change);
        // The leader would delete an orphan that it does not know to be open.
        let orphans_open_file =
            prediction.attrs.iter().any(|attr| attr.links == 0 && self.is_unregistered(attr.inode));
        if orphans_open_file
            || self.may_exceed_owner_quota(&change.action, &prediction.answer)
            || bytes > self.capacity()
            || !prediction.directories.iter().all(|directory| self.holds(*directory))
        {
            return Err(Obstacle::Synchronous);
        }
        self.admit_upload(change, now)?;
        let is_late = self.changes.front().is_some_and(|head| now >= head.at + AGE_MAX);
        if is_late || self.changes.len() >= QUEUED_MAX || self.bytes >= QUEUED_BYTES_MAX {
            return Err(Obstacle::QueueFull);
        }
        let cost = prediction.cost;
        let held = self.held.get_mut(&payer).ok_or(Obstacle::Synchronous)?;
        held.credit.checked_sub(cost.credit).ok_or(Obstacle::Shortage(payer))?;
        self.budget = self.budget.checked_sub(cost.budget).ok_or(Obstacle::Shortage(payer))?;
        let inodes = prediction.attrs.iter().map(|attr| attr.inode).chain(prediction.removed).collect();
        let directories = prediction.directories.clone();
        let (created, is_exclusive) = match &change.action {
            LocalAction::Op { op, created } => (*created, late::is_exclusive(op, opens)),
            LocalAction::Append(_) => (None, false),
        };
        let terms = LateTerms {
            tenure: self.tenure,
            created,
            source: named[0],
            target: named[1],
            is_exclusive,
            ..LateTerms::default()
        };
        let queued = Queued {
            change: change.clone(),
            terms,
            inodes,
            versions: prediction.attrs.iter().map(|attr| attr.version.saturating_sub(1)).collect(),
            directories,
            payer,
            cost,
            bytes,
            at: now,
            has_failed: false,
        };
        held.pay(&queued);

        let number = self.last_number() + 1;
        self.take_spare(number, &queued);
        for directory in &queued.directories {
            self.held.entry(*directory).and_modify(|held| {
                held.last_change = number;
                held.used_at = now;
            });
        }
        for inode in &queued.inodes {
            self.unregistered.entry(*inode).and_modify(|file| file.directory = payer);
        }
        if let Some(removed) = prediction.removed {
            self.held.remove(&removed);
        }
        self.dirty.insert(number, payer, prediction);
        self.bytes += bytes;
        self.upload_bytes += queued.upload_bytes();
        self.changes.push_back(queued);
        if self.changes.len() == 1 || self.fills_batch() {
            self.wake_sender();
        }
        Ok(number)
    }

    pub(crate) fn wake_sender(&mut self) {
        self.wake = None;
    }

    // Flushes.

    pub(crate) fn has_changes(&self) -> bool {
        !self.changes.is_empty()
    }

    pub(crate) fn is_dirty(&self, inode: InodeId) -> bool {
        self.dirty.has_changed(inode, self.answered)
    }

    pub(crate) fn dirty_inodes(&self) -> BTreeSet<InodeId> {
        self.changes.iter().flat_map(|queued| &queued.inodes).copied().collect()
    }

    /// Must the queue be committed before the leader can answer this query?
    pub(crate) fn precedes(&self, query: &Query) -> bool {
        match query {
            _ if self.changes.is_empty() => false,
            Query::Usage { .. } | Query::Space { .. } => self.phase != late::Phase::Overtaken,
            // It needs only the file's existence. A new session asks for lost locks while the sender waits for it.
            Query::GetLock { inode, .. } => self.is_unregistered(*inode) || self.makes(*inode),
            _ => self.dirty.affects(query, self.answered),
        }
    }

    /// Sends the queue at once. The receiver resolves when each change is committed, or its loss is on record. `None` if
    /// the queue is empty.
    pub(crate) fn flush(&mut self) -> Option<oneshot::Receiver<()>> {
        self.flush_through(self.last_number(), false)
    }

    /// Like [`Self::flush`], for a call about one inode. If that is clean, it may overtake a queue that is late.
    pub(crate) fn flush_for(&mut self, inode: InodeId) -> Option<oneshot::Receiver<()>> {
        self.flush_through(self.last_number(), !self.is_dirty(inode))
    }

    /// Like [`Self::flush`], for the first change.
    pub(crate) fn flush_head(&mut self) -> Option<oneshot::Receiver<()>> {
        self.flush_through(self.answered + 1, true)
    }

    fn flush_through(&mut self, number: u64, may_overtake: bool) -> Option<oneshot::Receiver<()>> {
        if self.changes.is_empty() || (may_overtake && self.phase == late::Phase::Overtaken) {
            return None;
        }
        let (done, committed) = oneshot::channel();
        self.flushes.retain(|flush| !flush.done.is_canceled());
        self.flushes.push(Flush { number, may_overtake, done });
        self.wake_sender();
        Some(committed)
    }

    fn end_flushes(&mut self, has_ended: impl Fn(&Flush) -> bool) {
        for flush in self.flushes.extract_if(.., |flush| has_ended(flush)) {
            let _ = flush.done.send(());
        }
    }

    // Requests and recalls.

    pub(crate) fn may_ask(&self, directory: InodeId, now: Instant) -> bool {
        !self.is_late() && !self.held.contains_key(&directory) && self.demand.may_ask(directory, now)
    }

    /// Asks for a directory. The receiver is cancelled when the leader has answered.
    pub(crate) fn ask(&mut self, directory: InodeId) -> oneshot::Receiver<()> {
        let answered = self.wanted.entry(directory).or_default().add();
        self.wake_sender();
        answered
    }

    /// May the mount ask for directories that no change needs yet?
    pub(crate) fn may_ask_ahead(&self) -> bool {
        self.tenure != 0 && self.held.len() + self.wanted.len() < DELEGATIONS_MAX / 2
    }

    /// The receiver resolves after a batch that refills the directory. `None` if one has just failed to.
    pub(crate) fn refill(&mut self, directory: InodeId, now: Instant) -> Option<oneshot::Receiver<()>> {
        let held = self.held.get_mut(&directory)?;
        if held.last_change > self.answered {
            return self.flush_through(self.last_number(), true);
        }
        if now < held.refill_after {
            return None;
        }
        held.refill_after = now + REFILL_PAUSE;
        Some(self.ask(directory))
    }

    /// Call this under the same lock as the renewal of the lease that the status came with.
    pub(crate) fn on_status(&mut self, status: TenureStatus, now: Instant) {
        self.status = status;
        self.follow_status(now);
    }

    fn follow_status(&mut self, now: Instant) {
        if self.tenure != 0 && !self.status.protects(self.tenure) {
            self.return_all();
        }
        for directory in &self.status.recalled {
            if let Some(held) = self.held.get_mut(directory).filter(|held| !held.is_returning) {
                held.is_returning = true;
                self.demand.on_recalled(*directory, now);
                self.totals.recalls += 1;
                self.wake = None;
            }
        }
    }

    pub(crate) fn return_all(&mut self) {
        self.held.values_mut().for_each(|held| held.is_returning = true);
        self.wanted.clear();
        self.wake_sender();
    }

    // What delays the return of a directory.

    pub(crate) fn add_unregistered(&mut self, file: InodeId, directory: InodeId) {
        let unregistered =
            Unregistered { directory, is_registering: false, is_new: false, register_at: None };
        self.unregistered.insert(file, unregistered);
    }

    /// An existing file was opened locally.
    pub(crate) fn expect_truncation(&mut self, file: InodeId, now: Instant) {
        self.unregistered.entry(file).and_modify(|file| file.register_at = Some(now + TRUNCATION_WAIT_MAX));
        // Otherwise the next batch wakes the sender in time.
        if self.changes.is_empty() || self.upload_bytes > 0 {
            self.wake_sender();
        }
    }

    /// A local create or truncation has left the open file empty.
    pub(crate) fn on_emptied(&mut self, file: InodeId) {
        self.unregistered.entry(file).and_modify(|file| {
            file.is_new = true;
            file.register_at = None;
        });
    }

    pub(crate) fn is_unregistered(&self, file: InodeId) -> bool {
        self.unregistered.contains_key(&file)
    }

    /// Has a delegation covered this file ever since it was opened?
    pub(crate) fn is_open_locally(&self, file: InodeId) -> bool {
        self.unregistered.get(&file).is_some_and(|file| !file.is_registering)
    }

    /// Has a delegation covered this open file ever since its creation or truncation?
    pub(crate) fn may_append(&self, file: InodeId) -> bool {
        self.unregistered.get(&file).is_some_and(|file| file.is_new && !file.is_registering)
    }

    /// Each file with its directory.
    pub(crate) fn unregistered(&self) -> Vec<(InodeId, InodeId)> {
        self.unregistered.iter().map(|(inode, file)| (*inode, file.directory)).collect()
    }

    /// The file is registered, closed or gone. Returns whether it was unregistered.
    pub(crate) fn remove_unregistered(&mut self, file: InodeId) -> bool {
        let Some(file) = self.unregistered.remove(&file) else { return false };
        if !self.holds(file.directory) {
            self.wake_sender();
        }
        true
    }

    /// The cache has dropped an inode that no lease protects. Only the delegation does, until the listeners follow.
    pub(crate) fn add_stale(&mut self, inode: InodeId, directory: InodeId) {
        self.stale.entry(directory).or_default().push(inode);
        self.wake_sender();
    }

    pub(crate) fn end_invalidation(&mut self, directory: InodeId) {
        if let Some(count @ 2..) = self.invalidating.remove(&directory) {
            self.invalidating.insert(directory, count - 1);
        }
        self.wake_sender();
    }

    pub(crate) fn add_to(&self, stats: &mut WriteBehindStats) {
        stats.delegations += self.held.values().filter(|held| !held.is_spare).count() as u64;
        stats.queued += self.changes.len() as u64;
        stats.local_changes += self.last_number();
        stats.batches += self.totals.batches;
        stats.recalls += self.totals.recalls;
        stats.late_changes += self.totals.late_changes;
        stats.lost_changes += self.totals.lost_changes;
    }
}

/// The most that a change adds to the encoding of a batch, with its directories.
fn encoded_bytes_max(change: &LocalChange) -> usize {
    const FIXED_BYTES: usize = 192;
    const GROUP_BYTES: usize = 6;
    // With 64 parts.
    const SLICE_BYTES: usize = 832;
    let variable: usize = match &change.action {
        LocalAction::Append(append) if append.is_inline() => append.bytes.len(),
        LocalAction::Append(append) => SLICE_BYTES * append.slices.len(),
        LocalAction::Op { op, .. } => match op {
            Op::Symlink { name, target, .. } => name.as_bytes().len() + target.as_bytes().len(),
            Op::SetXattr { name, value, .. } => name.as_bytes().len() + value.len(),
            Op::RemoveXattr { name, .. } => name.as_bytes().len(),
            _ => op.names().into_iter().flatten().map(|(_, name)| name.as_bytes().len()).sum(),
        },
    };
    FIXED_BYTES + GROUP_BYTES * change.caller.groups.len() + variable
}
