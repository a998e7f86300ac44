//! Lookups and updates of extents and slices. Slices are reference-counted by their extents. A slice that
//! loses its last extent becomes garbage at once, unless a backup needs it. An inline one is forgotten.

use super::cut::VisibleExtents;
use super::recent::{FileChange, SliceChange, is_thinned};
use crate::{
    Backups, Data, ExtentKey, ExtentRecord, Garbage, Layout, Live, PartServers, Pending, SliceCounter,
    SliceTime, SlotSet, State,
};
use bytes::Bytes;
use mooseng_core::class::StorageClass;
use mooseng_core::id::{InodeId, ServerId, SessionId, SliceId, Slot};
use mooseng_core::key::SliceSecret;
use mooseng_core::namespace::{FileExtent, SliceInfo};
use mooseng_core::plant;
use mooseng_meta_store::by_slot::{SlotSums, Summand};
use mooseng_meta_store::summand;

/// The plain bytes of live slices, each counted once however many parts it has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Usage {
    /// On chunk servers.
    pub stored: u64,
    /// Stored bytes that no file refers to any more.
    pub dead: u64,
    /// In inline slices.
    pub inline: u64,
    /// On chunk servers for a backup alone. These do not count as stored.
    pub held: u64,
}

impl Usage {
    pub fn live(&self) -> u64 {
        self.stored - self.dead + self.inline
    }
}

crate::fields!(closed struct Usage { stored, dead, inline, held });
summand!(Usage { stored, dead, inline, held });

impl Live {
    /// What the slice counts while files refer to it.
    pub(crate) fn usage(&self) -> Usage {
        let inline = self.inline_bytes().into();
        Usage { stored: self.stored().into(), dead: self.dead().into(), inline, held: 0 }
    }

    pub(crate) fn held_usage(&self) -> Usage {
        Usage { held: self.stored().into(), ..Usage::default() }
    }
}

/// A slice's lifecycle stage according to one state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SliceState {
    /// The id is not allocated in this state, but may be in a newer one.
    Unknown,
    Pending(SessionId),
    Live,
    /// Live, but its bytes are in the state: no chunk server has a part of it.
    Inline,
    Garbage,
    /// Permanently unreferenced: its parts may be deleted wherever they are found.
    Forgotten,
}

impl Data {
    /// The live slice that is stored under this ID, with its key and its inline bytes. For the ID in an extent, use
    /// [`Self::resolve_slice`].
    pub fn slice(&self, slice: SliceId) -> Option<SliceInfo> {
        let info = self.live.get(&slice)?.info(slice);
        let record = if info.is_inline() { self.inline.get(&slice) } else { None };
        let key = self.slice_keys.get(&slice).copied().map(SliceSecret::Wrapped);
        Some(SliceInfo { inline: record.map_or_else(Bytes::new, |record| record.bytes.clone()), key, ..info })
    }

    /// Live slices on chunk servers, in order, starting at `from`.
    pub fn slices_from(&self, from: Option<SliceId>) -> impl Iterator<Item = SliceInfo> + '_ {
        let slices = self.live.iter_starting(from.as_ref());
        slices
            .filter(|(_, live)| !live.is_inline() && !live.is_remote())
            .map(|(slice, live)| live.info(*slice))
    }

    pub fn garbage_count(&self) -> usize {
        self.garbage.len()
    }

    /// Slices whose parts are to be deleted, and the servers that have any.
    pub fn garbage(&self) -> impl Iterator<Item = (SliceId, Vec<Option<ServerId>>)> + '_ {
        self.garbage.iter().map(|(slice, garbage)| (*slice, garbage.servers.iter().collect()))
    }

    /// Slices granted and not committed.
    pub fn pending(&self) -> impl Iterator<Item = (SliceId, SessionId)> + '_ {
        self.pending.iter().map(|(slice, pending)| (*slice, pending.session))
    }

    pub fn usage(&self) -> Usage {
        self.usage.total(&())
    }

    /// Live slices, and how many of their bytes extents refer to (`u32::MAX` if unknown).
    pub fn referred(&self) -> impl Iterator<Item = (SliceId, u32)> + '_ {
        self.live.iter().map(|(slice, live)| (*slice, live.referred))
    }

    /// The first of the next `count` unallocated slice ids.
    pub(crate) fn next_slices(
        &self,
        backups: &Backups,
        layout: &Layout,
        region: u8,
        slot: Slot,
        count: u32,
    ) -> Option<SliceId> {
        let next = self.next_slice_counter(backups, layout, slot);
        let first = SliceId::new(region, slot, next)?;
        first.plus(u64::from(count).saturating_sub(1)).map(|_| first)
    }

    /// Grants ids from [`Self::next_slices`] to a session.
    pub(crate) fn grant(&mut self, session: SessionId, first: SliceId, count: u32) {
        assert!(count > 0, "a grant has at least one slice");
        let next = SliceCounter(first.counter() + u64::from(count));
        let before = self.slice_counters.insert(first.slot().get(), next);
        assert!(before.is_none_or(|before| before.0 == first.counter()), "slice ids are granted in order");
        for slice in (0..u64::from(count)).filter_map(|ahead| first.plus(ahead)) {
            let before = self.pending.insert(slice, Pending { session });
            assert!(before.is_none(), "{slice:?} was granted twice");
            self.pending_of.insert((session, slice), ());
        }
    }

    pub(crate) fn pending_count(&self, session: SessionId) -> usize {
        self.pending_slices(session).count()
    }

    pub(crate) fn pending_slices(&self, session: SessionId) -> impl Iterator<Item = SliceId> + '_ {
        let first = SliceId::from_raw(1).map(|first| (session, first));
        let from = first.map(|first| self.pending_of.iter_from(&first));
        from.into_iter().flatten().map_while(move |((of, slice), ())| (*of == session).then_some(*slice))
    }

    /// Removes a slice from its session's pending slices.
    pub(crate) fn take_pending(&mut self, slice: SliceId) {
        if let Some(pending) = self.pending.remove(&slice) {
            let before = self.pending_of.remove(&(pending.session, slice));
            assert!(before.is_some(), "every pending slice is indexed by its session");
        }
    }

    /// Adjusts a slice's referenced bytes and the total of dead bytes.
    pub(crate) fn adjust_referred(&mut self, slice: SliceId, gained: u32, lost: u32) {
        let stored = self.stored_id(slice);
        let counted = self.live.change_derived(&stored, |live| {
            let before = live.dead();
            live.adjust_referred(gained, lost);
            if is_thinned(live.stored(), live.referred.into(), lost) {
                self.recent_files.push(FileChange::Thinned(slice.slot(), slice));
            }
            (before, live.dead())
        });
        if let Some((before, current)) = counted {
            let dead = u64::from(current).minus(before.into());
            self.usage.add(slice.slot(), (), Usage { dead, ..Usage::default() });
        }
    }

    pub(crate) fn count_usage(&self) -> SlotSums<(), Usage> {
        let mut sums = SlotSums::default();
        for (slot, slices) in self.live.partitions() {
            let each = slices
                .iter()
                .map(|(slice, live)| if self.is_held(*slice) { live.held_usage() } else { live.usage() });
            sums.add(slot, (), each.fold(Usage::default(), Usage::plus));
        }
        sums
    }

    pub(super) fn add_ref(&mut self, slice: SliceId) {
        let stored = self.stored_id(slice);
        let record = self.live.change(&stored, |live| live.extents += 1);
        assert!(record.is_some(), "{slice:?} is referenced but not live");
    }

    /// Drops one reference to a slice.
    pub fn release(&mut self, backups: &Backups, slice: SliceId) {
        let stored = self.stored_id(slice);
        if self.live.get(&stored).is_some_and(|live| live.extents > 1) {
            self.live.change(&stored, |live| live.extents -= 1);
            return;
        }
        self.slice_marks.remove(&slice);
        self.remove_alias(slice);
        self.end_record(backups, stored);
    }

    /// Ends a record that has only the caller's reference. It becomes garbage, or a backup holds it.
    pub(super) fn end_record(&mut self, backups: &Backups, slice: SliceId) {
        let live = self.live.get(&slice).cloned().expect("a released slice is live");
        self.class_totals.subtract(slice.slot(), live.class_key(), live.class_total());
        self.unindex_format(slice, &live);
        if self.hold(backups, slice) {
            return self.index_format(slice, &live);
        }
        self.live.remove(&slice);
        self.slice_keys.remove(&slice);
        self.usage.subtract(slice.slot(), (), live.usage());
        self.unindex_parts(slice, &live);
        if live.is_inline() {
            // No chunk server has a part that would have to be deleted.
            self.inline.remove(&slice);
        } else if !live.is_remote() {
            self.mark_garbage(slice, live.class, live.servers);
        }
    }

    pub(crate) fn mark_garbage(&mut self, slice: SliceId, class: StorageClass, servers: PartServers) {
        let before = self.garbage.insert(slice, Garbage { class, servers });
        assert!(before.is_none(), "{slice:?} is already garbage");
    }

    /// The counter of a slot's next slice. A group knows of no slice in the slots of other groups.
    pub(crate) fn next_slice_counter(&self, backups: &Backups, layout: &Layout, slot: Slot) -> u64 {
        match self.slice_counters.get(&slot.get()) {
            Some(counter) => counter.0,
            None if layout.owns_slot(slot) => backups.first_slice(),
            None => 1,
        }
    }

    pub(crate) fn advance_counters(&mut self, advance: impl Fn(u64) -> u64) {
        for (slot, next) in self.slice_counters.clone().iter() {
            self.slice_counters.insert(*slot, SliceCounter(advance(next.0)));
        }
    }

    /// Returns whether the slice was garbage.
    pub fn forget_garbage(&mut self, slice: &SliceId) -> bool {
        self.garbage.remove(slice).is_some()
    }

    /// Damages the state, for tests of `fsck`.
    pub fn lose_record(&mut self, slice: SliceId) {
        self.live.remove(&slice);
    }

    pub(crate) fn index_pending(&mut self, slots: &SlotSet) {
        for (slice, pending) in self.pending.iter_in(slots) {
            self.pending_of.insert((pending.session, *slice), ());
        }
    }

    pub(crate) fn unindex_pending(&mut self, slots: &SlotSet) {
        for (slice, pending) in self.pending.iter_in(slots) {
            self.pending_of.remove(&(pending.session, *slice));
        }
    }

    pub(crate) fn extents_count_of(&self, file: InodeId) -> u64 {
        self.extents.count_of(file)
    }

    /// Reserves an ID, and all lower ones of its slot.
    pub(crate) fn reserve_id(&mut self, slice: SliceId) {
        self.slice_counters.insert(slice.slot().get(), SliceCounter(slice.counter() + 1));
    }
}

impl State {
    pub fn slice_state(&self, slice: SliceId) -> SliceState {
        let next = self.data.next_slice_counter(&self.backups, &self.layout, slice.slot());
        let live = self.data.live.get(&slice);
        match self.data.pending.get(&slice) {
            Some(pending) => SliceState::Pending(pending.session),
            None if live.is_some_and(Live::is_inline) => SliceState::Inline,
            None if live.is_some() => SliceState::Live,
            None if self.data.garbage.get(&slice).is_some() => SliceState::Garbage,
            None if slice.counter() < next => SliceState::Forgotten,
            None => SliceState::Unknown,
        }
    }

    /// The parts of these extents that the file still has, unchanged and in the same place.
    pub fn unchanged_extents(&self, inode: InodeId, extents: &[FileExtent]) -> Vec<FileExtent> {
        let mut unchanged = Vec::with_capacity(extents.len());
        for extent in extents {
            let current = self.extents_in(inode, extent.offset, extent.end());
            let same = current
                .filter(|current| plant!("compaction-covers-newer-write", current.agrees_with(extent), true));
            unchanged.extend(same.filter_map(|current| current.clipped(extent.offset, extent.end())));
        }
        unchanged
    }

    /// The extents of all files, in order, starting at this inode and offset.
    pub fn extents_from(
        &self,
        inode: InodeId,
        offset: u64,
    ) -> impl Iterator<Item = (InodeId, FileExtent)> + '_ {
        let from = ExtentKey { inode, end: offset.saturating_add(1) };
        VisibleExtents::new(&self.data, Some(&from))
    }

    /// All visible extents.
    pub fn extents(&self) -> impl Iterator<Item = (InodeId, FileExtent)> + '_ {
        VisibleExtents::new(&self.data, None)
    }

    /// The extents that overlap a range, in order.
    pub fn extents_in(&self, inode: InodeId, from: u64, to: u64) -> impl Iterator<Item = FileExtent> + '_ {
        self.extents_from(inode, from)
            .map_while(move |(file, extent)| (file == inode && extent.offset < to).then_some(extent))
    }

    /// Makes a slice live. The caller holds one reference until it calls [`Self::release`].
    pub fn make_live(&mut self, info: &SliceInfo) {
        self.make_live_since(info, SliceTime::of(self.current.time));
    }

    /// Like [`Self::make_live`], for bytes that were written earlier.
    pub(crate) fn make_live_since(&mut self, info: &SliceInfo, time: SliceTime) {
        let SliceInfo { slice, class, length, ref parts, ref inline, digest, plain_length, .. } = *info;
        self.data.take_pending(slice);
        parts.iter().flatten().for_each(|server| self.disks.note_new_part(&self.scalars, *server));
        let servers = PartServers::new(parts);
        let raw_format = info.format.to_raw();
        let live =
            Live { extents: 1, referred: 0, length, class, plain_length, time, raw_format, digest, servers };
        if let Some(SliceSecret::Wrapped(key)) = info.key {
            self.data.slice_keys.insert(slice, key);
        }
        self.data.index_format(slice, &live);
        self.data.usage.add(slice.slot(), (), live.usage());
        if !live.is_inline() && !live.is_remote() {
            self.data.index_slice(slice, &live);
            self.data.recent_slices.push(SliceChange::Placed(slice));
        }
        let before = self.data.live.insert(slice, live);
        assert!(before.is_none(), "{slice:?} is already live");
        if info.is_inline() {
            self.data.insert_inline(&self.scalars, slice, inline);
        }
    }

    /// Inserts an extent of a live slice into an empty range.
    pub fn insert_extent(&mut self, inode: InodeId, extent: &FileExtent) {
        assert!(extent.is_valid(), "{extent:?} is invalid");
        self.data.recent_files.push(FileChange::Written(inode));
        let key = ExtentKey { inode, end: extent.end() };
        self.data.split_cut_at(&self.backups, inode, key.end);
        let before = self.data.extents.insert(key, ExtentRecord::of(extent));
        assert!(before.is_none(), "the range must be cleared first");
        self.data.index_inline(extent.slice, key);
        self.data.count_extent(inode, extent.slice);
        self.data.count_bytes(inode, extent.slice, extent.length, 0);
    }

    /// Removes a range from one extent of a file. The two must overlap.
    pub fn cut(&mut self, inode: InodeId, extent: &FileExtent, from: u64, to: u64) {
        let inside = extent.clipped(from, to).map_or(0, |inside| inside.length);
        assert!(inside > 0, "nothing of {extent:?} lies in {from}..{to}");
        self.data.recent_files.push(FileChange::Written(inode));
        let key = ExtentKey { inode, end: extent.end() };
        let (left, right) = (extent.clipped(0, from), extent.clipped(to, u64::MAX));
        let existed = match right {
            // The right remainder has the same end, so it keeps the key.
            Some(right) => self.data.extents.insert(key, ExtentRecord::of(&right)).is_some(),
            None => {
                self.data.unindex_inline(extent.slice, key);
                self.data.extents.remove(&key).is_some()
            }
        };
        assert!(existed, "the extent must exist");
        if let Some(left) = left {
            self.data.split_cut_at(&self.backups, inode, left.end());
            let key = ExtentKey { inode, end: left.end() };
            self.data.extents.insert(key, ExtentRecord::of(&left));
            self.data.index_inline(extent.slice, key);
        }
        plant!("live-bytes-not-reduced", self.data.count_bytes(inode, extent.slice, 0, inside), ());
        match (left.is_some(), right.is_some()) {
            (true, true) => self.data.count_extent(inode, extent.slice),
            (false, false) => self.data.uncount_extent(&self.backups, inode, extent.slice),
            _ => {}
        }
    }

    /// Rebuilds the values derived from extents and slices, after an image is restored.
    pub(crate) fn rebuild_derived(&mut self) {
        self.data.index_pending(&self.data.pending.partitions().map(|(slot, _)| slot).collect());
        self.layout.rebuild_owners();
        self.volumes.decode_federation();
        self.transactions.rebuild_indexes();
        self.trash.rebuild_indexes();
        self.delegations.rebuild_indexes();
        self.undo.rebuild_indexes();
        self.snapshots.rebuild_indexes();
        self.rebuild_owner_thresholds();
        self.data.usage = self.data.count_usage();
        self.data.rebuild_inline_index();
        self.data.rebuild_part_index();
        self.data.rebuild_format_indexes();
        let extents = self.data.extents.clone();
        for (_, extent) in extents.iter().filter(|(key, extent)| key.inode.slot() == extent.slice.slot()) {
            self.data.adjust_referred(extent.slice, extent.length, 0);
        }
        self.data.loans.clone().iter().for_each(|((slice, _), _)| self.data.count_loan(*slice));
    }
}
