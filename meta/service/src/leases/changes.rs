//! Tracks changes that are in flight or wait for leases. Changes to the same name run one at a time, in
//! arrival order. So the inode behind a name is known when a change is proposed, and stays the same until it
//! is applied.

use super::LeaseTable;
use super::touched::{Key, keys, touched};
use crate::multimap::MultiMap;
use mooseng_core::id::{IdKind, InodeId, SessionId, VolumeId};
use mooseng_core::lease::Poll;
use mooseng_core::namespace::Op;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use mooseng_meta_state::{Item, State};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long the inodes of a declined `Prepare` are not leased. The next attempt comes sooner.
const WITHHELD_FOR: Duration = Duration::from_secs(1);

/// A change, its session, and the inodes that the client has invalidated for it.
#[derive(Clone, Copy, Debug)]
pub struct ClientChange<'a> {
    pub session: SessionId,
    pub op: &'a Op,
    /// How many changes the client had abandoned when it sent this one.
    pub given_up: u64,
    pub dropped: &'a [InodeId],
}

/// The session that keeps its lease on an inode during a merge, because the merged change is its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct KeptLease {
    pub(crate) session: SessionId,
    /// As in [`ClientChange`].
    pub(crate) given_up: u64,
}

/// A session that writes mapped pages or buffered data back to the home. It returns its lease only after the reply,
/// which is behind the merge.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MappedWriter {
    pub(crate) session: SessionId,
    pub(crate) file: InodeId,
    /// The merge alters the file for another session, so the pages must go first.
    pub(crate) has_old_pages: bool,
}

#[derive(Clone, Debug, Default)]
struct TrackedChange {
    keys: Vec<Key>,
    /// What merge rules alter beyond the operation's own effects.
    replayed: Vec<InodeId>,
    inodes: Vec<InodeId>,
}

/// The tracked changes, numbered in arrival order.
#[derive(Clone, Debug, Default)]
pub(super) struct Changes {
    last: u64,
    in_flight: BTreeMap<u64, TrackedChange>,
    /// The changes that touch each inode.
    touched: MultiMap<InodeId, u64>,
    /// The changes to each name. Only the first may proceed.
    names: MultiMap<Key, u64>,
}

impl Changes {
    pub(super) fn is_touched(&self, inode: InodeId) -> bool {
        self.touched.contains_key(&inode)
    }

    fn track(&mut self, keys: Vec<Key>) -> u64 {
        self.last += 1;
        for key in &keys {
            self.names.insert(key.clone(), self.last);
        }
        self.in_flight.insert(self.last, TrackedChange { keys, ..TrackedChange::default() });
        self.last
    }

    fn is_first(&self, number: u64) -> bool {
        let Some(change) = self.in_flight.get(&number) else { return true };
        change.keys.iter().all(|key| self.names.get(key).next() == Some(number))
    }

    /// Replaces the set of inodes that a change touches.
    fn set_touched(&mut self, number: u64, inodes: Vec<InodeId>) {
        let Some(change) = self.in_flight.get_mut(&number) else { return };
        change.inodes.iter().for_each(|inode| self.touched.remove(inode, number));
        inodes.iter().for_each(|inode| self.touched.insert(*inode, number));
        change.inodes = inodes;
    }

    /// Removes a change. Returns the inodes that it touched, and whether other changes waited for it.
    fn finish(&mut self, number: u64) -> (Vec<InodeId>, bool) {
        let Some(change) = self.in_flight.remove(&number) else { return (Vec::new(), false) };
        change.keys.iter().for_each(|key| self.names.remove(key, number));
        change.inodes.iter().for_each(|inode| self.touched.remove(inode, number));
        let waited_for = change.keys.iter().any(|key| self.names.contains_key(key));
        (change.inodes, waited_for)
    }
}

impl LeaseTable {
    /// Starts tracking a change. The returned number is valid until [`Self::finish`].
    pub fn track(&mut self, op: &Op) -> u64 {
        self.changes.track(keys(op))
    }

    pub(crate) fn is_tracked(&self, number: u64) -> bool {
        self.changes.in_flight.contains_key(&number)
    }

    /// The inodes of a change whose recalled leases have not returned.
    pub(super) fn awaited(&self, number: u64) -> impl Iterator<Item = InodeId> {
        let inodes = self.changes.in_flight.get(&number).into_iter().flat_map(|change| &change.inodes);
        inodes
            .copied()
            .filter(|inode| self.holders(*inode).any(|holder| self.is_recalled(holder, *inode) == Some(true)))
    }

    /// May a change in flight alter the inode?
    pub(crate) fn is_touched(&self, inode: InodeId) -> bool {
        self.changes.is_touched(inode)
    }

    /// How many changes the session has reported as abandoned.
    pub(crate) fn given_up(&self, session: SessionId) -> u64 {
        self.sessions.get(&session).map_or(0, |entry| entry.given_up)
    }

    /// Adds inodes to those that a change's operation touches.
    pub(crate) fn track_replayed(&mut self, number: u64, inodes: impl Iterator<Item = InodeId>) {
        self.changes.in_flight.entry(number).and_modify(|change| change.replayed.extend(inodes));
    }

    /// Starts tracking a command of a volume. It takes no turn at names, because `apply` checks its recalls.
    pub(crate) fn track_merge(&mut self) -> u64 {
        self.changes.track(Vec::new())
    }

    /// Like [`Self::may_propose`], for such a command.
    pub(crate) fn may_merge(
        &mut self,
        number: u64,
        inodes: &[(InodeId, Option<KeptLease>)],
        writers: &[MappedWriter],
        now: Instant,
    ) -> bool {
        let is_new = self.changes.in_flight.get(&number).is_some_and(|change| change.inodes.is_empty());
        // A reader may itself be waiting for a forwarded write.
        let yields = |inode: InodeId| self.yields_to_reader(SessionId(0), inode, now);
        if is_new && inodes.iter().any(|(inode, kept)| kept.is_none() && yields(*inode)) {
            return false;
        }
        self.changes.set_touched(number, inodes.iter().map(|(inode, _)| *inode).collect());
        let mut is_free = !self.has_inherited_leases(now);
        for (inode, kept) in inodes {
            let awaited = kept.filter(|kept| {
                self.sessions.get(&kept.session).is_some_and(|entry| kept.given_up >= entry.given_up)
            });
            let own = awaited.map(|kept| kept.session);
            if self.recall_all(*inode, own, now) {
                continue;
            }
            is_free &= self.holders.get(inode).filter(|holder| own != Some(*holder)).all(|holder| {
                let writer = writers.iter().find(|writer| writer.session == holder && writer.file == *inode);
                writer.is_some_and(|writer| !writer.has_old_pages || self.is_flushing(holder, *inode))
            });
        }
        is_free
    }

    pub(super) fn mark_flushing(&mut self, session: SessionId, poll: &Poll) {
        let Some(entry) = self.sessions.get_mut(&session) else { return };
        for number in poll.flushing.iter().filter_map(|file| entry.recalled.get(file)) {
            // The lease may have been granted and recalled again since the client sent this poll.
            if *number <= poll.received
                && let Some(recall) = entry.recalls.get_mut(number)
            {
                recall.is_flushing = true;
                self.retry_due = true;
            }
        }
    }

    fn is_flushing(&self, session: SessionId, file: InodeId) -> bool {
        let recall =
            self.sessions.get(&session).and_then(|entry| entry.recalls.get(entry.recalled.get(&file)?));
        recall.is_some_and(|recall| recall.is_flushing)
    }

    /// Marks a change as one of the whole volume, for which its held file stands.
    pub(crate) fn touch_volume(&mut self, number: u64, volume: VolumeId) {
        self.changes.set_touched(number, vec![volume.held_file()]);
    }

    pub(crate) fn is_volume_touched(&self, volume: VolumeId) -> bool {
        self.changes.is_touched(volume.held_file())
    }

    /// Lets the changes in flight also touch the inodes that a merge has just put behind their names. That merge has
    /// recalled the leases on those.
    pub(crate) fn resolve_names_again(&mut self, state: &State) {
        let Changes { in_flight, touched, .. } = &mut self.changes;
        for (number, change) in in_flight.iter_mut().filter(|(_, change)| !change.inodes.is_empty()) {
            let names = change.keys.iter().filter(|(parent, _)| parent.volume().is_some());
            for (_, inode) in names.filter_map(|(parent, name)| state.find(*parent, name).ok()) {
                if !change.inodes.contains(&inode) {
                    change.inodes.push(inode);
                    touched.insert(inode, *number);
                }
            }
        }
    }

    /// Starts tracking a `Prepare` that locks these inodes, if no session can hold a lease on any of them. Otherwise
    /// recalls the leases, and grants no new ones while the transaction keeps trying.
    pub fn track_prepare(&mut self, inodes: Vec<InodeId>, now: Instant) -> Option<u64> {
        let mut new = inodes.iter().filter(|inode| !self.withheld.contains_key(*inode));
        if new.any(|inode| self.yields_to_reader(SessionId(0), *inode, now)) {
            return None;
        }
        let leased = inodes.iter().filter(|inode| !self.is_free(**inode, now)).count();
        let is_free = plant!("prepare-ignores-leases", leased == 0, true);
        for inode in &inodes {
            // Another participant may still decline this attempt.
            if !is_free || self.withheld.contains_key(inode) {
                self.withheld.insert(*inode, now + WITHHELD_FOR);
            }
        }
        is_free.then(|| {
            let number = self.changes.track(Vec::new());
            self.changes.set_touched(number, inodes);
            number
        })
    }

    /// Stops withholding the files of a committed transaction. Otherwise each further one would count as its retry, and
    /// a page cache, which cannot read without a lease, would wait for the end of the series.
    pub fn end_withholding(&mut self, items: &[Item]) {
        for item in items.iter().filter(|item| item.may_change() && item.inode.kind() != IdKind::Directory) {
            self.withheld.remove(&item.inode);
        }
    }

    pub fn expire_withheld(&mut self, now: Instant) {
        self.withheld.retain(|_, until| now < *until);
    }

    /// If a change has waited in vain for the leases of others, keeps its inodes for its next attempt.
    pub(super) fn expect_retry(&mut self, number: u64, session: SessionId, now: Instant) {
        let inodes = self.changes.in_flight.get(&number).map_or(&[][..], |change| &change.inodes);
        if inodes.iter().any(|inode| self.holders.get(inode).any(|holder| holder != session)) {
            inodes.iter().for_each(|inode| self.waiters.wait(session, *inode, now));
        }
    }

    /// The change to this name whose turn it is.
    pub fn first_change(&self, key: &Key) -> Option<u64> {
        self.changes.names.get(key).next()
    }

    /// Returns whether the change may be proposed, and starts the recalls that it needs. Once it may, the
    /// inodes that it touches are not leased until it finishes.
    pub fn may_propose(
        &mut self,
        number: u64,
        request: &ClientChange<'_>,
        state: &State,
        now: Instant,
    ) -> bool {
        if !self.changes.is_first(number) {
            probe!("change waits for another change to the same name");
            return false;
        }
        let inodes = touched(state, request.op);
        let is_new = self.changes.in_flight.get(&number).is_some_and(|change| change.inodes.is_empty());
        if is_new && inodes.iter().any(|inode| self.yields_to_reader(request.session, *inode, now)) {
            return false;
        }
        self.may_change(number, request, inodes, now)
    }

    /// Like [`Self::may_propose`], for a change whose turn it is and that touches these inodes.
    pub fn may_change(
        &mut self,
        number: u64,
        request: &ClientChange<'_>,
        mut inodes: Vec<InodeId>,
        now: Instant,
    ) -> bool {
        if let Some(change) = self.changes.in_flight.get(&number) {
            inodes.extend(&change.replayed);
        }
        self.changes.set_touched(number, inodes.clone());
        if plant!("new-leader-ignores-old-leases", self.has_inherited_leases(now), false) {
            probe!("change waits for leases of an earlier leader");
            return false;
        }
        // An abandoned change may arrive late, after its client has cached the invalidated inodes again.
        let awaited =
            self.sessions.get(&request.session).is_some_and(|entry| request.given_up >= entry.given_up);
        let mut free = true;
        for inode in inodes {
            let dropped = awaited && request.dropped.contains(&inode);
            let own = plant!("own-lease-not-recalled", dropped, true).then_some(request.session);
            free &= self.recall_all(inode, own, now);
        }
        free
    }

    /// Stops tracking a change that was applied or never will be. Returns the inodes that it touched.
    pub fn finish(&mut self, number: u64) -> Vec<InodeId> {
        let (inodes, waited_for) = self.changes.finish(number);
        self.retry_due |= waited_for;
        inodes
    }
}
