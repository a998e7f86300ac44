//! The in-memory index: the location of each part and the live contents of each segment. An entry takes 48
//! bytes plus its key. No I/O.

use super::PartInfo;
use super::layout::{Put, RECORD_BYTES, Tombstone, area_bytes};
use super::part_map::PartMap;
use super::quarantine::Quarantine;
use super::table::LargeFile;
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::id::{PartId, SliceId, Slot};
use mooseng_core::parts_digest::PartsDigest;
use mooseng_core::{plant, probe, visits};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

/// Where a part is stored. Locations in segments compare in log order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Location {
    /// In a file of its own.
    Large,
    /// Its area begins at `offset` of this segment.
    Segment { sequence: u32, offset: u32 },
}

/// A stored part.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct IndexEntry {
    pub(super) incarnation: u64,
    pub(super) content: ContentId,
    pub(super) length: u32,
    sequence: u32,
    /// For a large part, the number of its directory.
    offset: u32,
    pub(super) damaged: bool,
}

const NO_SEGMENT: u32 = 0;

impl IndexEntry {
    pub(super) fn new(incarnation: u64, content: ContentId, length: u32, location: Location) -> Self {
        let mut entry =
            Self { incarnation, content, length, sequence: NO_SEGMENT, offset: 0, damaged: false };
        entry.set_location(location);
        entry
    }

    pub(super) fn of_large(file: &LargeFile, directory: u32) -> Self {
        Self { offset: directory, ..Self::new(file.incarnation, file.content, file.length, Location::Large) }
    }

    /// Only for a large part.
    pub(super) fn directory(&self) -> u32 {
        self.offset
    }

    pub(super) fn of_put(sequence: u32, put: &Put) -> Self {
        let location = Location::Segment { sequence, offset: put.offset };
        Self::new(put.incarnation, put.content, put.length, location)
    }

    pub(super) fn info(self, part: PartId) -> PartInfo {
        let Self { incarnation, content, length, damaged, .. } = self;
        PartInfo { part, length, incarnation, content, damaged }
    }

    fn digest(&self, part: PartId) -> PartsDigest {
        if self.damaged {
            PartsDigest::of_damaged(part)
        } else {
            PartsDigest::of(part, self.length, self.content)
        }
    }

    pub(super) fn holds(&self, content: ContentId, length: u32) -> bool {
        self.content == content && self.length == length
    }

    pub(super) fn location(&self) -> Location {
        match self.sequence {
            NO_SEGMENT => Location::Large,
            sequence => Location::Segment { sequence, offset: self.offset },
        }
    }

    fn set_location(&mut self, location: Location) {
        (self.sequence, self.offset) = match location {
            Location::Large => (NO_SEGMENT, 0),
            Location::Segment { sequence, offset } => (sequence, offset),
        };
    }

    /// Whether both entries describe the same copy of the part, ignoring `damaged`.
    pub(super) fn is_same(&self, other: &Self) -> bool {
        self.incarnation == other.incarnation && self.location() == other.location()
    }
}

/// The live contents of a segment.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
struct SegmentUsage {
    /// Size of the live parts, including their records.
    live_bytes: u64,
    live_parts: u32,
    /// Number of tombstones, by the range of segments that may hold the deleted part.
    tombstones: BTreeMap<(u32, u32), u32>,
    has_table: bool,
    /// Its contents are unknown, so it is never compacted.
    unreadable: bool,
    /// Compaction left only damaged parts in it: it stays until they are deleted, or one verifies again.
    pinned: bool,
    /// Its key in `Index::compactable`, if it is there.
    ranked_bytes: u64,
}

impl SegmentUsage {
    fn needed_bytes(&self) -> u64 {
        let tombstones: u64 = self.tombstones.values().map(|count| u64::from(*count)).sum();
        self.live_bytes + tombstones * RECORD_BYTES as u64
    }

    fn is_compactable(&self) -> bool {
        !self.unreadable && (!self.pinned || self.live_parts == 0)
    }
}

/// How to handle a request to delete a part.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum DeletePlan {
    Absent,
    /// A different incarnation is stored.
    Conflict,
    /// Remove the part's file.
    Large(IndexEntry),
    /// Append this tombstone.
    Tombstone(Tombstone),
}

#[derive(Default, Debug)]
pub(super) struct Index {
    parts: PartMap,
    /// The slots that have parts.
    digests: BTreeMap<Slot, PartsDigest>,
    segments: BTreeMap<u32, SegmentUsage>,
    /// Segments by their needed bytes, and those whose place in that order may be out of date.
    compactable: BTreeSet<(u64, u32)>,
    changed: BTreeSet<u32>,
    /// Each range of `SegmentUsage::tombstones`, with its segment.
    tombstone_ranges: BTreeSet<((u32, u32), u32)>,
    /// For each moved part, the segments that still hold an old copy.
    old_copies: BTreeMap<PartId, Vec<u32>>,
    /// The segment being compacted.
    pub(super) moving: Option<u32>,
    pub(super) bytes: u64,
    pub(super) quarantine: Quarantine,
}

/// The first `limit` parts, and whether these are all.
fn first_page<'a>(
    mut parts: impl Iterator<Item = &'a (PartId, IndexEntry)>,
    limit: usize,
) -> (Vec<(PartId, IndexEntry)>, bool) {
    let page = Vec::from_iter(parts.by_ref().take(limit).copied());
    visits::add(page.len());
    (page, parts.next().is_none())
}

fn stored_bytes(put_length: u32) -> u64 {
    (RECORD_BYTES + area_bytes(put_length)) as u64
}

impl Index {
    fn segment_mut(&mut self, sequence: u32) -> &mut SegmentUsage {
        self.changed.insert(sequence);
        self.segments.entry(sequence).or_default()
    }

    pub(super) fn rank_changed(&mut self) {
        for sequence in std::mem::take(&mut self.changed) {
            let Some(segment) = self.segments.get_mut(&sequence) else { continue };
            self.compactable.remove(&(segment.ranked_bytes, sequence));
            segment.ranked_bytes = segment.needed_bytes();
            if segment.is_compactable() {
                self.compactable.insert((segment.ranked_bytes, sequence));
            }
        }
    }

    pub(super) fn add_segment(&mut self, sequence: u32) {
        self.segment_mut(sequence);
    }

    /// Records a segment whose contents are unknown.
    pub(super) fn add_unreadable(&mut self, sequence: u32) {
        self.segment_mut(sequence).unreadable = true;
    }

    pub(super) fn add_table(&mut self, sequence: u32) {
        self.segment_mut(sequence).has_table = true;
    }

    pub(super) fn has_table(&self, sequence: u32) -> bool {
        self.segments.get(&sequence).is_some_and(|segment| segment.has_table)
    }

    pub(super) fn live_parts(&self, sequence: u32) -> usize {
        self.segments.get(&sequence).map_or(0, |segment| segment.live_parts as usize)
    }

    /// The newest segment before `sequence` that has live parts.
    pub(super) fn used_segment_before(&self, sequence: u32) -> Option<u32> {
        self.segments.range(..sequence).rfind(|(_, segment)| segment.live_parts > 0).map(|(found, _)| *found)
    }

    pub(super) fn has_segment(&self, sequence: u32) -> bool {
        self.segments.contains_key(&sequence)
    }

    pub(super) fn segments(&self) -> usize {
        self.segments.len()
    }

    pub(super) fn get(&self, part: PartId) -> Option<IndexEntry> {
        self.parts.get(part).copied()
    }

    pub(super) fn len(&self) -> usize {
        self.parts.len()
    }

    /// Returns up to `limit` parts after `after`, in order, and whether this is the last page.
    pub(super) fn page(&self, after: Option<PartId>, limit: usize) -> (Vec<(PartId, IndexEntry)>, bool) {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        first_page(self.parts.iter_from(from), limit)
    }

    /// Like [`Self::page`], for the parts of one slot.
    pub(super) fn page_in(
        &self,
        slot: Slot,
        after: Option<PartId>,
        limit: usize,
    ) -> (Vec<(PartId, IndexEntry)>, bool) {
        let parts = (0..).map_while(|region| SliceId::new(region, slot, 1)).flat_map(|slice| {
            let first = PartId { slice, index: 0 };
            let from = after.filter(|after| *after >= first).map_or(Bound::Included(first), Bound::Excluded);
            let rest = self.parts.iter_from(from);
            rest.take_while(move |(part, _)| {
                part.slice.slot() == slot && part.slice.region() == slice.region()
            })
        });
        first_page(parts, limit)
    }

    pub(super) fn digests(&self) -> Vec<(Slot, PartsDigest)> {
        self.digests.iter().map(|(slot, digest)| (*slot, *digest)).collect()
    }

    fn adjust_digest(&mut self, part: PartId, added: PartsDigest, removed: PartsDigest) {
        let digest = self.digests.entry(part.slice.slot()).or_default();
        *digest = digest.plus(added).minus(removed);
        if digest.parts == 0 {
            assert_eq!(digest.hash, 0, "the digest follows every change of a part");
            self.digests.remove(&part.slice.slot());
        }
    }

    pub(super) fn insert(&mut self, part: PartId, entry: IndexEntry) {
        self.remove(part);
        self.bytes += u64::from(entry.length);
        if let Location::Segment { sequence, .. } = entry.location() {
            let segment = self.segment_mut(sequence);
            segment.live_bytes += stored_bytes(entry.length);
            segment.live_parts += 1;
        }
        self.adjust_digest(part, entry.digest(part), PartsDigest::default());
        self.parts.insert(part, entry);
    }

    pub(super) fn remove(&mut self, part: PartId) -> Option<IndexEntry> {
        let entry = self.parts.remove(part)?;
        self.adjust_digest(part, PartsDigest::default(), entry.digest(part));
        self.bytes -= u64::from(entry.length);
        self.quarantine.remove(part);
        if let Location::Segment { sequence, .. } = entry.location()
            && let Some(segment) = self.segments.get_mut(&sequence)
        {
            segment.live_bytes -= stored_bytes(entry.length);
            segment.live_parts -= 1;
            self.changed.insert(sequence);
        }
        Some(entry)
    }

    /// Updates a moved part's location. Returns false if the part has since been deleted or replaced. Only
    /// verified parts are moved, so this also ends a quarantine.
    pub(super) fn relocate(&mut self, part: PartId, incarnation: u64, from: Location, to: Location) -> bool {
        let current =
            self.get(part).filter(|entry| entry.incarnation == incarnation && entry.location() == from);
        let Some(mut entry) = current else { return false };
        entry.set_location(to);
        entry.damaged = false;
        self.add_old_copy(part, from);
        self.insert(part, entry);
        true
    }

    pub(super) fn add_old_copy(&mut self, part: PartId, location: Location) {
        if let Location::Segment { sequence, .. } = location {
            self.old_copies.entry(part).or_default().push(sequence);
        }
    }

    /// Quarantines the part if it is still the `checked` copy. Returns whether its state changed.
    pub(super) fn set_damaged(&mut self, part: PartId, checked: &IndexEntry) -> bool {
        match self.parts.get_mut(part) {
            Some(entry) if entry.is_same(checked) && !entry.damaged => {
                let intact = entry.digest(part);
                entry.damaged = true;
                self.adjust_digest(part, PartsDigest::of_damaged(part), intact);
                self.quarantine.add(part);
                true
            }
            _ => false,
        }
    }

    /// Ends the part's quarantine if it is still the `checked` copy. Returns whether its state changed.
    pub(super) fn clear_damaged(&mut self, part: PartId, checked: &IndexEntry) -> bool {
        match self.parts.get_mut(part) {
            Some(entry) if entry.is_same(checked) && entry.damaged => {
                entry.damaged = false;
                self.quarantine.remove(part);
                if let Some(segment) = self.segments.get_mut(&entry.sequence) {
                    segment.pinned = false;
                    self.changed.insert(entry.sequence);
                }
                let intact = entry.digest(part);
                self.adjust_digest(part, intact, PartsDigest::of_damaged(part));
                true
            }
            _ => false,
        }
    }

    /// Decides how to delete a part. `incarnation` 0 matches any.
    pub(super) fn plan_delete(&self, part: PartId, incarnation: u64) -> DeletePlan {
        let Some(entry) = self.parts.get(part) else { return DeletePlan::Absent };
        if incarnation != 0 && entry.incarnation != incarnation {
            probe!("a deletion names an earlier incarnation");
            plant!("late-deletion-hits-newer-part", return DeletePlan::Conflict, ());
        }
        match entry.location() {
            Location::Large => DeletePlan::Large(*entry),
            Location::Segment { sequence, .. } => {
                let old_copies = self.old_copies.get(&part).map_or(&[][..], Vec::as_slice);
                DeletePlan::Tombstone(Tombstone {
                    part,
                    incarnation: entry.incarnation,
                    oldest: old_copies.iter().copied().fold(sequence, u32::min),
                    newest: old_copies.iter().copied().fold(sequence, u32::max),
                })
            }
        }
    }

    /// Applies a tombstone that is durable in segment `sequence`. Returns the entry that it deletes.
    pub(super) fn apply_tombstone(&mut self, sequence: u32, tombstone: &Tombstone) -> Option<IndexEntry> {
        let deletes = match self.parts.get(tombstone.part) {
            Some(entry) if entry.incarnation != tombstone.incarnation => {
                probe!("a tombstone moves after its part was stored again");
                plant!("moved-tombstone-deletes-newer-part", false, true)
            }
            entry => entry.is_some(),
        };
        self.count_tombstone(sequence, tombstone);
        if !deletes {
            return None;
        }
        self.old_copies.remove(&tombstone.part);
        self.remove(tombstone.part)
    }

    /// Counts a tombstone as live contents of its segment, if it is needed.
    pub(super) fn count_tombstone(&mut self, sequence: u32, tombstone: &Tombstone) {
        if !self.is_needed(tombstone) {
            return;
        }
        let segment = self.segment_mut(sequence);
        *segment.tombstones.entry((tombstone.oldest, tombstone.newest)).or_default() += 1;
        self.tombstone_ranges.insert(((tombstone.oldest, tombstone.newest), sequence));
    }

    /// Whether any remaining segment may hold the deleted part.
    fn is_needed(&self, tombstone: &Tombstone) -> bool {
        self.segments.range(tombstone.oldest..=tombstone.newest).next().is_some()
    }

    /// Whether the tombstone is still needed after segment `sequence` is removed.
    pub(super) fn is_needed_without(&self, tombstone: &Tombstone, sequence: u32) -> bool {
        self.segments.range(tombstone.oldest..=tombstone.newest).any(|(other, _)| *other != sequence)
    }

    /// Picks the segment to compact: the one before `open` with the fewest live bytes, if it has at most
    /// `needed_bytes_max`.
    pub(super) fn candidate(&mut self, open: u32, needed_bytes_max: u64) -> Option<u32> {
        self.rank_changed();
        let &(needed, sequence) = self.compactable.iter().find(|(_, sequence)| *sequence < open)?;
        (needed <= needed_bytes_max && self.moving.is_none()).then_some(sequence)
    }

    /// Marks segment `sequence` as being compacted.
    pub(super) fn begin_move(&mut self, sequence: u32) {
        assert!(self.moving.is_none(), "one segment is compacted at a time");
        self.moving = Some(sequence);
    }

    /// Pins a segment if parts are left in it after its compaction. Returns whether it did.
    pub(super) fn pin_if_used(&mut self, sequence: u32) -> bool {
        let is_used = self.segments.get(&sequence).is_some_and(|segment| segment.live_parts > 0);
        if is_used {
            self.segment_mut(sequence).pinned = true;
        }
        is_used
    }

    /// Drops a durably removed segment, and the tombstones that were needed only because of it.
    pub(super) fn remove_segment(&mut self, sequence: u32) {
        if let Some(segment) = self.segments.remove(&sequence) {
            assert_eq!(segment.live_parts, 0, "removed segment {sequence} still has live parts");
            self.compactable.remove(&(segment.ranked_bytes, sequence));
            segment.tombstones.keys().for_each(|range| _ = self.tombstone_ranges.remove(&(*range, sequence)));
        }
        self.old_copies.retain(|_, old_copies| {
            old_copies.retain(|old| *old != sequence);
            !old_copies.is_empty()
        });
        // Only the ranges between the segment's neighbours can have lost their last segment.
        let first = self.segments.range(..sequence).next_back().map_or(0, |(before, _)| before + 1);
        let last = self.segments.range(sequence..).next().map_or(u32::MAX, |(after, _)| after - 1);
        let near = ((first, 0), 0)..=((sequence, u32::MAX), u32::MAX);
        let ended =
            Vec::from_iter(self.tombstone_ranges.extract_if(near, |((_, newest), _)| *newest <= last));
        for (range, holder) in ended {
            self.segment_mut(holder).tombstones.remove(&range);
        }
    }
}
