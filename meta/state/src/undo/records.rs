//! The table of undo records, with its index by verdict and its totals.

use crate::{Inode, Keyed, Undo, fields};
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::{InodeId, Slot, VolumeId};
use mooseng_meta_store::by_slot::{BySlot, SlotKey, SlotSums, Summand};
use mooseng_meta_store::tree::Tree;
use mooseng_meta_store::{keyed_records, slot_keys, summand};
use std::cmp::{Ordering, Reverse};

/// The records of an inode are ordered from the newest to the oldest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct UndoKey {
    pub inode: InodeId,
    /// The highest number that the record serves.
    pub until: SnapshotNumber,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct UndoRecord {
    pub(super) inode: Keyed<Inode>,
    pub(super) verdict: Verdict,
    /// The undo file, once an extent is saved.
    pub(super) file: Option<InodeId>,
    /// How many bytes its extents cover.
    pub(super) bytes: u64,
}

/// What the sweep has found. Snapshots of a number only disappear, so a record moves only forward in the order of
/// verdicts: unjudged, needed by ever older snapshots, dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Verdict {
    #[default]
    Unjudged,
    /// The newest snapshot that contains the inode, of those that the record serves.
    NeededBy(SnapshotNumber),
    /// It serves no number. Older records still read its values.
    Dropped,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct UndoTotal {
    pub records: u64,
    /// Of saved file data.
    pub bytes: u64,
}

/// Has the `since` of each record.
pub(crate) type UndoIndex = BySlot<Tree<(Slot, (Verdict, UndoKey)), SnapshotNumber>>;
pub(crate) type UndoTotals = SlotSums<(Verdict, Option<VolumeId>), UndoTotal>;

fields!(closed struct UndoKey { inode, until });
fields!(struct UndoRecord { inode, verdict, file, bytes });
fields!(closed struct UndoTotal { records, bytes });
summand!(UndoTotal { records, bytes });
fields!(closed enum Verdict {
    1 => Unjudged,
    2 => NeededBy(number),
    3 => Dropped,
});
keyed_records! { 218 => UndoRecord: UndoKey, }

impl UndoKey {
    pub(super) fn first_of(inode: InodeId) -> Self {
        Self { inode, until: SnapshotNumber(u32::MAX) }
    }

    pub(super) fn first_in(slot: Slot) -> Self {
        Self::first_of(InodeId::unused_in(slot))
    }
}

impl Ord for UndoKey {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.inode, other.until).cmp(&(other.inode, self.until))
    }
}

impl PartialOrd for UndoKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

slot_keys! { UndoKey: |key| key.inode.slot(); }

impl Ord for Verdict {
    fn cmp(&self, other: &Self) -> Ordering {
        let rank = |verdict: &Self| match verdict {
            Self::Unjudged => (0, None),
            Self::NeededBy(number) => (1, Some(Reverse(*number))),
            Self::Dropped => (2, None),
        };
        rank(self).cmp(&rank(other))
    }
}

impl PartialOrd for Verdict {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl UndoRecord {
    pub(super) fn since(&self) -> SnapshotNumber {
        self.inode.record.since
    }

    pub(super) fn size(&self) -> u64 {
        self.inode.record.size()
    }

    fn total(&self) -> UndoTotal {
        UndoTotal { records: 1, bytes: self.bytes }
    }
}

impl Undo {
    pub fn has_records(&self, slot: Slot) -> bool {
        self.undo_records.partition(slot).is_some()
    }

    /// Does the inode have an undo record?
    pub fn has_past(&self, inode: InodeId) -> bool {
        self.chain_from(UndoKey::first_of(inode)).next().is_some()
    }

    pub fn records_count(&self) -> usize {
        self.undo_records.len()
    }

    /// The records of each scope and verdict. It visits no record.
    pub fn totals(&self) -> impl Iterator<Item = (Option<VolumeId>, Verdict, UndoTotal)> + '_ {
        self.undo_totals.totals().map(|((verdict, scope), total)| (*scope, *verdict, *total))
    }

    /// The records with this verdict, by slot, each with its `since`.
    pub fn records(
        &self,
        scope: Option<VolumeId>,
        verdict: Verdict,
        after: Option<UndoKey>,
    ) -> impl Iterator<Item = (UndoKey, SnapshotNumber)> + '_ {
        let first = after.unwrap_or_else(|| UndoKey::first_in(scope.map_or(Slot::default(), VolumeId::slot)));
        let partitions = self.undo_index.partitions_from(first.slot());
        let partitions = partitions.filter_map(|records| Some((records.first()?.0.0, records)));
        partitions.take_while(move |(slot, _)| slot.volume() == scope).flat_map(move |(slot, records)| {
            let start = if slot == first.slot() { first } else { UndoKey::first_in(slot) };
            let records = records.iter_from(&(slot, (verdict, start)));
            let records = records
                .map_while(move |((_, (other, key)), since)| (*other == verdict).then_some((*key, *since)));
            records.filter(move |(key, _)| Some(*key) != after)
        })
    }

    /// Every record with its `since`.
    pub fn all_records(&self) -> impl Iterator<Item = (UndoKey, SnapshotNumber, Verdict)> + '_ {
        self.undo_records.iter().map(|(key, record)| (*key, record.since(), record.verdict))
    }

    /// The inode's records from this one on, towards the oldest.
    pub(super) fn chain_from(&self, first: UndoKey) -> impl Iterator<Item = (UndoKey, &UndoRecord)> {
        let records = self.undo_records.partition(first.slot()).map(|records| records.iter_from(&first));
        let records = records.into_iter().flatten().map(|(key, record)| (*key, record));
        records.take_while(move |(key, _)| key.inode == first.inode)
    }

    /// The records that a read at this number looks at, from the oldest to the newest.
    pub(super) fn layers(&self, inode: InodeId, number: SnapshotNumber) -> Vec<UndoKey> {
        let keys = self.chain_from(UndoKey::first_of(inode)).map(|(key, _)| key);
        let mut layers = Vec::from_iter(keys.take_while(|key| key.until >= number));
        layers.reverse();
        layers
    }

    /// The newest record from this one on that a read may still begin at.
    pub(super) fn kept_record(&self, first: UndoKey) -> Option<(UndoKey, &UndoRecord)> {
        let numbers = Some(self.numbers_of(first.inode)).filter(|numbers| numbers.is_saving())?;
        let mut chain = self.chain_from(first).take_while(|(key, _)| key.until > numbers.ended);
        chain.find(|(_, record)| record.verdict != Verdict::Dropped)
    }

    pub(super) fn insert_record(&mut self, key: UndoKey, record: UndoRecord) {
        self.index_record(key, &record);
        let before = self.undo_records.insert(key, record);
        assert!(before.is_none(), "{key:?} exists already");
    }

    pub(super) fn remove_record(&mut self, key: UndoKey) -> Option<UndoRecord> {
        let record = self.undo_records.remove(&key)?;
        self.undo_index.remove(&(key.slot(), (record.verdict, key)));
        self.undo_totals.subtract(key.slot(), (record.verdict, key.inode.volume()), record.total());
        Some(record)
    }

    pub(super) fn count_saved_bytes(&mut self, key: UndoKey, gained: u64, lost: u64) {
        let bytes = gained.minus(lost);
        if bytes != 0
            && let Some(record) =
                self.undo_records.change(&key, |record| record.bytes = record.bytes.plus(bytes))
        {
            let total = UndoTotal { records: 0, bytes };
            self.undo_totals.add(key.slot(), (record.verdict, key.inode.volume()), total);
        }
    }

    fn index_record(&mut self, key: UndoKey, record: &UndoRecord) {
        self.undo_index.insert((key.slot(), (record.verdict, key)), record.since());
        self.undo_totals.add(key.slot(), (record.verdict, key.inode.volume()), record.total());
    }

    pub(crate) fn rebuild_indexes(&mut self) {
        self.undo_index = UndoIndex::default();
        self.undo_totals = UndoTotals::default();
        self.undo_records.clone().iter().for_each(|(key, record)| self.index_record(*key, record));
    }
}
