//! Finds the records of a set of slots in a table, by the ids with which their keys begin.

use super::{MovingTable, SlotSet};
use crate::state::lock::LockKey;
use crate::state::tables::KeyOf;
use crate::state::{EntryKey, ExtentKey, XattrKey};
use mooseng_core::id::{IdKind, InodeId, SliceId, Slot};
use mooseng_core::namespace::AclKind;
use std::borrow::Borrow;
use std::ops::RangeInclusive;

/// The highest counter in the ID of an inode or a slice.
pub(crate) const COUNTER_MAX: u64 = (1 << 44) - 1;

/// A key that is ordered by an id first. A slice id has the layout of a file's.
pub(super) trait SlotKey: Sized {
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
        let starts = self.0.iter().filter_map(|range| Some((range, KeyOf::<T>::first(*range.start())?)));
        let walks = starts.map_while(|(range, first)| {
            let mut walk = table.records(Some(first)).peekable();
            // The table ends here, so the later ranges are empty, too.
            walk.peek()?;
            Some(walk.take_while(|(key, _)| key.borrow().id() <= *range.end()))
        });
        walks.flatten()
    }

    pub(super) fn keys<T: MovingTable>(&self, table: &T) -> Vec<KeyOf<T>> {
        self.select(table).map(|(key, _)| key.borrow().clone()).collect()
    }
}
