//! Cuts a queue into batches, and applies their answers. One batch is in flight at a time.

use super::uploads::UPLOAD_BATCH_DELAY;
use super::{Held, Queue, Queued};
use crate::write_behind::WriteBehind;
use crate::write_behind::dirty::LastChange;
use futures::channel::oneshot;
use mooseng_core::delegation::{
    BATCH_CHANGES_MAX, BATCH_DIRECTORIES_MAX, BatchAnswer, DELEGATIONS_MAX, LocalAction, LocalBatch,
};
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::Op;
use mooseng_core::plant;
use mooseng_core::time::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a change waits for others to share its batch.
const BATCH_DELAY: Duration = Duration::from_millis(5);
/// The same once so many changes are queued, from a removal to a removal. A batch costs as much as a dozen of them.
const REMOVALS_BATCH_DELAY: Duration = Duration::from_millis(50);
const REMOVALS_MIN: usize = 4;
/// So many go at once. The leader applies them while the program goes on, and a sync then waits for few.
const REMOVALS_MAX: usize = 64;
/// A directory is returned after this long without a change, together with those that are nearly as idle.
const IDLE_MAX: Duration = Duration::from_secs(10);
const IDLE_MIN: Duration = Duration::from_secs(9);
/// Max encoded size of a directory in a list.
const DIRECTORY_BYTES: usize = 12;
/// Max answered changes that are remembered for the replies in flight.
const REMEMBERED_MAX: u64 = 4_096;

/// The sender's next step.
pub(crate) enum Next {
    Start(Chores),
    Send(Box<Flight>),
    /// An upload keeps the queue from its commit. End the tenure in which this batch would have gone.
    GiveUp(Box<Flight>),
    /// Wait until then, or until the receiver resolves.
    Wait(Instant, oneshot::Receiver<()>),
    End,
}

/// Work that the return of a directory waits for, but no batch.
pub(crate) struct Chores {
    /// The inodes to invalidate, by directory.
    pub(crate) stale: BTreeMap<InodeId, Vec<InodeId>>,
    pub(crate) unregistered: Vec<InodeId>,
}

/// A batch in flight. Its changes stay in the queue.
pub(crate) struct Flight {
    pub(crate) batch: LocalBatch,
    /// The batch's slot has a delegation, so it cannot move during the tenure.
    pub(crate) has_fixed_slot: bool,
}

impl Queue {
    pub(crate) fn next_step(&mut self, group: GroupId, mode: WriteBehind, now: Instant) -> Next {
        if mode == WriteBehind::Off {
            self.return_all();
        }
        self.return_idle(now);
        let chores = self.take_chores(now);
        if !chores.stale.is_empty() || !chores.unregistered.is_empty() {
            return Next::Start(chores);
        }
        if self.dirty.remembered(self.answered) > REMEMBERED_MAX {
            self.dirty.forget(self.answered);
        }
        if let Some(head) = self.changes.front()
            && head.has_failed
        {
            return Next::GiveUp(Box::new(self.cut(group, mode, head.payer)));
        }
        if self.is_due(now) {
            self.start_uploads();
            if let Some(first) = self.first_directory() {
                self.sent_at = now;
                return Next::Send(Box::new(self.cut(group, mode, first)));
            }
        }
        if self.held.is_empty() && self.changes.is_empty() {
            self.end();
            return Next::End;
        }
        let idle_at = self.oldest_use().unwrap_or(now) + IDLE_MAX;
        let (wake, woken) = oneshot::channel();
        self.wake = Some(wake);
        // The end of an upload wakes the sender.
        let awaits_upload = self.changes.front().is_some_and(|head| !head.is_ready());
        let until = if awaits_upload { now + IDLE_MAX } else { self.batch_due_at().unwrap_or(idle_at) };
        let registrations = self.unregistered.values().filter_map(|file| file.register_at);
        Next::Wait(registrations.fold(until, Ord::min), woken)
    }

    /// The sender task ends. The next request for a directory starts another one.
    pub(crate) fn end(&mut self) {
        assert!(self.changes.is_empty(), "a queued change has a sender");
        self.session = None;
        self.tenure = 0;
        self.wanted.clear();
        self.spares = Default::default();
        self.dirty.forget(self.answered);
    }

    fn oldest_use(&self) -> Option<Instant> {
        self.held.values().filter(|held| !held.is_returning).map(|held| held.used_at).min()
    }

    fn return_idle(&mut self, now: Instant) {
        let has_idle = self.oldest_use().is_some_and(|used_at| now >= used_at + IDLE_MAX);
        let mut kept: Vec<&mut Held> = self.held.values_mut().filter(|held| !held.is_returning).collect();
        if has_idle {
            kept.into_iter().for_each(|held| held.is_returning = now >= held.used_at + IDLE_MIN);
        } else if kept.len() > DELEGATIONS_MAX - 2 * BATCH_DIRECTORIES_MAX {
            kept.sort_by_key(|held| held.used_at);
            kept.into_iter().take(BATCH_DIRECTORIES_MAX).for_each(|held| held.is_returning = true);
        }
    }

    pub(crate) fn take_chores(&mut self, now: Instant) -> Chores {
        let stale = std::mem::take(&mut self.stale);
        for directory in stale.keys() {
            *self.invalidating.entry(*directory).or_default() += 1;
        }
        let mut unregistered = Vec::new();
        for (inode, file) in &mut self.unregistered {
            let is_due = file.register_at.is_some_and(|at| now >= at)
                || self.held.get(&file.directory).is_none_or(|held| held.is_returning);
            if is_due && !file.is_registering {
                file.is_registering = true;
                file.register_at = None;
                unregistered.push(*inode);
            }
        }
        Chores { stale, unregistered }
    }

    fn returning(&self) -> impl Iterator<Item = (InodeId, &Held)> {
        self.held.iter().filter(|(_, held)| held.is_returning).map(|(directory, held)| (*directory, held))
    }

    /// The directories of which the leader knows all changes, cached inodes and open files.
    fn returnable(&self) -> impl Iterator<Item = InodeId> {
        let clean = self.returning().filter(|(_, held)| held.last_change <= self.answered);
        clean.map(|(directory, _)| directory).filter(|directory| {
            !self.invalidating.contains_key(directory)
                && self.unregistered.values().all(|file| file.directory != *directory)
        })
    }

    pub(super) fn fills_batch(&self) -> bool {
        let changes_max = if self.is_removing() { REMOVALS_MAX } else { BATCH_CHANGES_MAX };
        self.changes.len() >= changes_max || self.bytes >= self.capacity() || self.uploads_fill_batch()
    }

    fn is_removing(&self) -> bool {
        let is_removal = |queued: &Queued| {
            matches!(queued.change.action, LocalAction::Op { op: Op::Unlink { .. } | Op::Rmdir { .. }, .. })
        };
        self.changes.len() >= REMOVALS_MIN
            && self.changes.front().is_some_and(is_removal)
            && self.changes.back().is_some_and(is_removal)
    }

    fn batch_due_at(&self) -> Option<Instant> {
        let head = self.changes.front()?;
        let delay = if self.upload_bytes > 0 {
            UPLOAD_BATCH_DELAY
        } else if self.is_removing() {
            REMOVALS_BATCH_DELAY
        } else {
            BATCH_DELAY
        };
        Some(head.at + delay)
    }

    pub(super) fn is_due(&self, now: Instant) -> bool {
        self.batch_due_at().is_none_or(|due| now >= due)
            || self.fills_batch()
            || !self.flushes.is_empty()
            || !self.wanted.is_empty()
            || self.returning().any(|(_, held)| held.last_change > self.answered)
            || self.returnable().next().is_some()
    }

    /// The directory that decides the volume of the next batch. `None` if there is nothing to send.
    fn first_directory(&self) -> Option<InodeId> {
        let changed = self.changes.front().filter(|head| head.is_ready()).map(|head| head.payer);
        let wanted = self.wanted.keys().next().copied();
        let first = if self.prefers_wanted { wanted.or(changed) } else { changed.or(wanted) };
        first.or_else(|| self.returnable().next())
    }

    fn cut(&mut self, group: GroupId, mode: WriteBehind, first: InodeId) -> Flight {
        let is_alike = |directory: &InodeId| directory.volume() == first.volume();
        let mut last = self.last_number();
        let mut returned: Vec<InodeId> = self.returnable().collect();
        if plant!("return-overtakes-queue", false, self.returning().next().is_some()) {
            returned = self.returning().map(|(directory, _)| directory).collect();
            last = self.answered;
        }
        let mut space = self.capacity();
        let mut used: BTreeSet<InodeId> = BTreeSet::new();
        let mut changes = Vec::new();
        let count_max = BATCH_CHANGES_MAX.min(last.saturating_sub(self.answered) as usize);
        for queued in self.changes.iter().take(count_max) {
            let fits = queued.bytes <= space && used.len() + queued.directories.len() < BATCH_DIRECTORIES_MAX;
            if !fits || !is_alike(&queued.payer) {
                break;
            }
            let Some(change) = queued.for_batch() else { break };
            space -= queued.bytes;
            used.extend(&queued.directories);
            changes.push(change);
        }
        let listed_max = BATCH_DIRECTORIES_MAX.min(1 + space / (2 * DIRECTORY_BYTES));
        returned.truncate(listed_max);
        // The leader would grant a directory again in the entry that returns it.
        self.wanted.retain(|directory, _| !returned.contains(directory));
        let fixed = used.iter().chain(self.held.keys()).copied().find(is_alike);
        self.prefers_wanted = !changes.is_empty();
        self.totals.batches += 1;
        let (spares, spares_for) = self.missing_spares(first);
        let batch = LocalBatch {
            group,
            slot: fixed.unwrap_or(first).slot(),
            tenure: self.tenure,
            used: Vec::from_iter(used),
            changes,
            returned,
            wanted: self.wanted.keys().copied().filter(is_alike).take(listed_max).collect(),
            is_forced: mode == WriteBehind::Forced,
            spares,
            spares_for,
        };
        Flight { batch, has_fixed_slot: fixed.is_some() }
    }

    /// Applies the answer from log index `index`. Returns the inodes that are clean now.
    pub(crate) fn on_answer(
        &mut self,
        flight: &Flight,
        answer: &BatchAnswer,
        index: u64,
        now: Instant,
    ) -> Vec<LastChange> {
        let mut clean = Vec::new();
        for queued in self.changes.drain(..flight.batch.changes.len().min(answer.applied as usize)) {
            self.answered += 1;
            self.bytes -= queued.bytes;
            self.upload_bytes -= queued.upload_bytes();
            let last_changes = queued.inodes.iter().filter_map(|inode| self.dirty.last_change(*inode));
            clean.extend(last_changes.filter(|last| last.number == self.answered));
        }
        let answered = self.answered;
        self.end_flushes(|flush| flush.number <= answered);
        self.writes_wait_until = None;
        if answer.tenure != self.tenure {
            self.held.clear();
            self.time = answer.time;
            self.limits = answer.limits;
        }
        self.tenure = answer.tenure;
        self.near_limit.clone_from(&answer.near_limit);
        self.index = index;
        self.leader_time = answer.time;
        self.answered_at = now;
        self.asked_at = self.sent_at;
        self.take_grants(answer, flight.batch.spares_for, now);
        if answer.applied as usize == flight.batch.changes.len() {
            for directory in &flight.batch.returned {
                self.held.remove(directory);
            }
            self.end_requests(&flight.batch, now);
        }
        // A recall or a revocation may have overtaken this answer.
        self.follow_status(now);
        clean
    }

    /// The leader's amounts do not include the changes that are still queued.
    fn take_grants(&mut self, answer: &BatchAnswer, spares_for: Option<InodeId>, now: Instant) {
        let pay =
            self.changes.iter().try_fold(answer.budget, |left, queued| left.checked_sub(queued.cost.budget));
        self.budget = pay.unwrap_or_default();
        self.add_spares(answer, spares_for, now);
        for grant in answer.grants.iter().chain(&answer.spares) {
            let is_removed = self.dirty.last_change(grant.directory).is_some_and(|last| last.attr.is_none());
            if is_removed {
                continue;
            }
            let held =
                self.held.entry(grant.directory).or_insert_with(|| Held { used_at: now, ..Held::default() });
            held.ids.clone_from(&grant.ids);
            held.ids_taken = 0;
            held.granted_at = self.sent_at;
            held.credit = grant.credit;
            held.may_mkdir = grant.may_mkdir;
            self.changes
                .iter()
                .filter(|queued| queued.payer == grant.directory)
                .for_each(|queued| held.pay(queued));
        }
    }

    /// Wakes the changes that wait for the batch's wanted directories. Those that are not held count as declined.
    pub(crate) fn end_requests(&mut self, batch: &LocalBatch, now: Instant) {
        for directory in &batch.wanted {
            self.wanted.remove(directory);
            if !self.held.contains_key(directory) {
                self.demand.on_declined(*directory, now);
            }
        }
        if let Some(volume) = batch.wanted.first().and_then(|directory| directory.volume()) {
            let has_grant = self.held.keys().any(|directory| directory.volume() == Some(volume));
            self.demand.on_volume_answer(volume, has_grant, now);
        }
    }

    /// Has the tenure ended although changes still need it?
    pub(crate) fn is_stranded(&self) -> bool {
        self.tenure == 0 && !self.changes.is_empty()
    }
}
