//! Builds the index from the records of all segments, which arrive in any order and are not kept. No I/O.
//!
//! Of the puts of a part that no tombstone names, the last one in the log wins.

use super::index::{Index, IndexEntry};
use super::layout::{Put, SegmentRecord};
use super::table::LargeFile;
use mooseng_core::id::PartId;
use mooseng_core::probe;
use std::collections::BTreeSet;

#[derive(Default)]
pub(super) struct IndexReplay {
    pub(super) index: Index,
    /// The parts that tombstones in the segments from `recent` on have deleted.
    pub(super) recently_deleted: Vec<IndexEntry>,
    recent: u32,
    /// The incarnations that older and recent tombstones name.
    tombstones: [Vec<(PartId, u64)>; 2],
    /// Puts that have lost against a later one, which may yet turn out to be deleted.
    superseded: Vec<(PartId, IndexEntry)>,
}

impl IndexReplay {
    pub(super) fn new(segments: &BTreeSet<u32>, recent: u32) -> Self {
        let mut replay = Self { recent, ..Self::default() };
        segments.iter().for_each(|sequence| replay.index.add_segment(*sequence));
        replay
    }

    pub(super) fn add(&mut self, sequence: u32, records: &[SegmentRecord]) {
        let is_recent = sequence >= self.recent;
        for record in records {
            match record {
                SegmentRecord::Put(put) => {
                    let loser = self.put(put.part, IndexEntry::of_put(sequence, put));
                    self.superseded.extend(loser.map(|entry| (put.part, entry)));
                }
                SegmentRecord::Tombstone(tombstone) => {
                    self.index.count_tombstone(sequence, tombstone);
                    self.tombstones[usize::from(is_recent)].push((tombstone.part, tombstone.incarnation));
                    // `finish` would do this too, but the index would hold all dead parts until then.
                    self.delete(tombstone.part, tombstone.incarnation, is_recent);
                }
            }
        }
    }

    /// Keeps the later one of this entry and the known one. Returns the other.
    fn put(&mut self, part: PartId, entry: IndexEntry) -> Option<IndexEntry> {
        let known = self.index.get(part);
        if known.is_some_and(|known| known.location() > entry.location()) {
            return Some(entry);
        }
        self.index.insert(part, entry);
        known
    }

    fn delete(&mut self, part: PartId, incarnation: u64, is_recent: bool) {
        let Some(entry) = self.index.get(part) else { return };
        if entry.incarnation != incarnation {
            probe!("store recovers a part that was deleted and stored again");
            return;
        }
        self.index.remove(part);
        self.recently_deleted.extend(is_recent.then_some(entry));
    }

    /// Completes the index, after the last segment.
    pub(super) fn finish(&mut self, large: &[Vec<LargeFile>]) {
        for is_recent in [false, true] {
            let mut tombstones = std::mem::take(&mut self.tombstones[usize::from(is_recent)]);
            tombstones.sort_unstable();
            tombstones.iter().for_each(|(part, incarnation)| self.delete(*part, *incarnation, is_recent));
            let is_named = |(part, entry): &mut (PartId, IndexEntry)| {
                tombstones.binary_search(&(*part, entry.incarnation)).is_ok()
            };
            for (_, entry) in self.superseded.extract_if(.., is_named) {
                self.recently_deleted.extend(is_recent.then_some(entry));
            }
            self.tombstones[usize::from(is_recent)] = tombstones;
        }
        self.superseded.sort_by_key(|(_, entry)| entry.location());
        while let Some((part, entry)) = self.superseded.pop() {
            if let Some(loser) = self.put(part, entry)
                && self.index.get(part).is_some_and(|winner| winner.incarnation == loser.incarnation)
            {
                self.index.add_old_copy(part, loser.location());
            }
        }
        for (directory, files) in (0..).zip(large) {
            files.iter().for_each(|file| self.index.insert(file.part, IndexEntry::of_large(file, directory)));
        }
        self.index.rank_changed();
    }

    /// Whether a tombstone names this put. Call `finish` first.
    pub(super) fn is_deleted(&self, put: &Put) -> bool {
        self.tombstones.iter().any(|named| named.binary_search(&(put.part, put.incarnation)).is_ok())
    }
}
