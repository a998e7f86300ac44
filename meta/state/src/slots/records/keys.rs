//! Finds the records of a set of slots in a table, by the ids with which their keys begin.

use super::{MovingTable, SlotSet};
use crate::locks::records::LockKey;
use crate::store::tables::KeyOf;
use crate::store::tree::Tree;
use crate::{EntryKey, ExtentKey, XattrKey};
use mooseng_core::id::{GroupId, IdKind, InodeId, SliceId, Slot};
use mooseng_core::namespace::AclKind;
use std::borrow::Borrow;
use std::ops::RangeInclusive;

/// The highest counter in the ID of an inode or a slice.
pub const COUNTER_MAX: u64 = (1 << 44) - 1;

/// A key that is ordered by an id first. A slice id has the layout of a file's.
pub(super) trait SlotKey: Ord + Clone {
    fn id(&self) -> InodeId;

    /// The lowest key with this id. `None` if no key has such an id.
    fn first(id: InodeId) -> Option<Self>;

    fn slot(&self) -> Slot {
        self.id().slot()
    }
}

macro_rules! slot_keys {
    ($($name:ty: |$key:ident| $id_of:expr, |$id:ident| $first:expr;)*) => {$(
        impl SlotKey for $name {
            fn id(&self) -> InodeId {
                let $key = self;
                $id_of
            }

            fn first($id: InodeId) -> Option<Self> {
                $first
            }
        }
    )*};
}

slot_keys! {
    InodeId: |key| *key, |id| Some(id);
    EntryKey: |key| key.directory, |directory| Some(EntryKey { directory, cookie: 0 });
    XattrKey: |key| key.inode, |id| Some(XattrKey::first(id));
    (InodeId, AclKind): |key| key.0, |id| Some((id, AclKind::Access));
    LockKey: |key| key.inode, |id| Some(LockKey::first(id));
    ExtentKey: |key| key.inode, |inode| Some(ExtentKey { inode, end: 0 });
    SliceId: |key| InodeId::from_raw(key.raw()).unwrap_or_default(), |id| SliceId::from_raw(id.raw());
    (InodeId, InodeId): |key| key.0, |id| Some((id, InodeId::default()));
    (InodeId, GroupId): |key| key.0, |id| Some((id, GroupId(0)));
    (SliceId, ExtentKey): |key| key.0.id(), |id| SliceId::first(id).zip(ExtentKey::first(InodeId::default()));
    // A slot's counter counts as its first file.
    u16: |key| Slot::new(*key).and_then(|slot| InodeId::new(0, IdKind::File, slot, 1)).unwrap_or_default(),
        |id| Some(id.birth_slot().get()).filter(|key| key.id() == id);
}

/// The ids of a set of slots, as disjoint ranges in ascending order.
pub(super) struct IdRanges(Vec<RangeInclusive<InodeId>>);

impl IdRanges {
    pub(super) fn new(slots: &SlotSet, directories: impl Iterator<Item = InodeId>) -> Self {
        let files = |region, slot| {
            Some(
                InodeId::new(region, IdKind::File, slot, 1)?
                    ..=InodeId::new(region, IdKind::File, slot, COUNTER_MAX)?,
            )
        };
        let files = (0..64).flat_map(|region| slots.iter().filter_map(move |slot| files(region, *slot)));
        let mut ranges: Vec<_> = files.chain(directories.map(|id| id..=id)).collect();
        ranges.sort_by_key(|range| *range.start());
        Self(ranges)
    }

    /// The table's records within the ranges, in order.
    pub(super) fn select<'a, T: MovingTable>(
        &'a self,
        table: &'a T,
    ) -> impl Iterator<Item = (impl Borrow<KeyOf<T>>, impl Borrow<T::Record>)> {
        self.runs(|first: KeyOf<T>| table.records(Some(first))).flatten()
    }

    /// The directory and the inode of each name that an index has for these inodes.
    pub(super) fn names_in(
        &self,
        index: &Tree<(InodeId, InodeId), u32>,
    ) -> impl Iterator<Item = (InodeId, InodeId)> {
        let counts = self.runs(|first: (InodeId, InodeId)| index.iter_from(&first)).flatten();
        counts
            .flat_map(|(&(inode, directory), count)| std::iter::repeat_n((directory, inode), *count as usize))
    }

    pub(super) fn keys<T: MovingTable>(&self, table: &T) -> Vec<KeyOf<T>> {
        self.select(table).map(|(key, _)| key.borrow().clone()).collect()
    }

    pub(super) fn contains(&self, id: InodeId) -> bool {
        self.0.get(self.0.partition_point(|range| *range.end() < id)).is_some_and(|range| range.contains(&id))
    }

    pub(super) fn remove_from<T: MovingTable>(&self, table: &mut T) {
        for first in self.first_keys(|first: KeyOf<T>| table.records(Some(first))) {
            table.discard_while(&first, |key| self.contains(key.id()));
        }
    }

    pub(super) fn remove_from_index<K: SlotKey, V: Clone>(&self, index: &mut Tree<K, V>) {
        for first in self.first_keys(|first: K| index.iter_from(&first)) {
            index.remove_while(&first, |key, _| self.contains(key.id()));
        }
    }

    fn first_keys<K: SlotKey, B: Borrow<K>, V, I: Iterator<Item = (B, V)>>(
        &self,
        walk_from: impl Fn(K) -> I,
    ) -> Vec<K> {
        self.runs(walk_from).filter_map(|mut run| Some(run.next()?.0.borrow().clone())).collect()
    }

    /// The pairs of each range.
    fn runs<K: SlotKey, B: Borrow<K>, V, I: Iterator<Item = (B, V)>>(
        &self,
        walk_from: impl Fn(K) -> I,
    ) -> impl Iterator<Item = impl Iterator<Item = (B, V)>> {
        let starts = self.0.iter().filter_map(|range| Some((K::first(*range.start())?, *range.end())));
        starts.map_while(move |(first, last)| {
            let mut walk = walk_from(first).peekable();
            // The table ends here, so the later ranges are empty, too.
            walk.peek()?;
            Some(walk.take_while(move |(key, _)| key.borrow().id() <= last))
        })
    }
}
