//! Inline slices, whose data is in the state. A small synchronous write commits sooner if it need not be
//! stored on chunk servers first. Workers move the data there within seconds.
//!
//! The extents that refer to an inline slice are indexed by slice id, so they can all be moved to another
//! slice, whichever files they are in.

use super::recent::FileChange;
use crate::volumes::is_held_file;
use crate::{Backups, Data, Exports, ExtentKey, ExtentRecord, Scalars, SliceMark, SlotSet, State, fields};
use bytes::Bytes;
use mooseng_core::codec::COUNT_MAX;
use mooseng_core::extent::INLINE_BYTES_MAX;
use mooseng_core::id::{InodeId, SliceId, Slot};
use mooseng_meta_store::keyed_records;

/// Budget overhead per inline slice. Without it, many small slices would use much more memory than the
/// budget.
pub const INLINE_RECORD_BYTES: u64 = 256;

/// The bytes of an inline slice.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Inline {
    /// The index at which it was committed.
    pub(crate) index: u64,
    pub(crate) bytes: Bytes,
}

fields!(struct Inline { index, bytes }
    where |inline| inline.index <= COUNT_MAX && (1..=INLINE_BYTES_MAX as usize).contains(&inline.bytes.len()));
keyed_records! { 21 => Inline: SliceId, }

impl Data {
    /// How much of their budget inline slices use.
    pub fn inline_memory(&self) -> u64 {
        self.usage().inline + INLINE_RECORD_BYTES * self.inline.len() as u64
    }

    /// The memory of their records in one slot, or in all.
    pub(crate) fn inline_bytes(&self, slot: Option<Slot>) -> usize {
        self.inline.summary_in(slot).bytes
    }

    /// The inline slices starting at `from`, each with the index at which it was committed.
    pub fn inline_from(&self, from: Option<SliceId>) -> impl Iterator<Item = (SliceId, u64)> + '_ {
        self.inline.iter_starting(from.as_ref()).map(|(slice, record)| (*slice, record.index))
    }

    pub(super) fn extents_of_inline(&self, slice: SliceId) -> impl Iterator<Item = ExtentKey> + '_ {
        let first = ExtentKey { inode: InodeId::default(), end: 0 };
        let walk = self.inline_extents.iter_from(&(slice, first));
        walk.take_while(move |((of, _), ())| *of == slice).map(|((_, key), ())| *key)
    }

    /// Stores the data of a newly committed slice. It is copied, or it would keep the whole log entry in
    /// memory.
    pub(super) fn insert_inline(&mut self, scalars: &Scalars, slice: SliceId, bytes: &[u8]) {
        let record = Inline { index: scalars.applied, bytes: Bytes::copy_from_slice(bytes) };
        let before = self.inline.insert(slice, record);
        assert!(before.is_none(), "{slice:?} was committed twice");
    }

    /// Adds an extent to the index if its slice is inline.
    pub(super) fn index_inline(&mut self, slice: SliceId, extent: ExtentKey) {
        if self.inline.get(&slice).is_some() {
            self.inline_extents.insert((slice, extent), ());
        }
    }

    /// Removes an extent from the index, if present.
    pub(super) fn unindex_inline(&mut self, slice: SliceId, extent: ExtentKey) {
        self.inline_extents.remove(&(slice, extent));
    }

    /// Redirects all extents of an inline slice to the live slice `target`, which has the data at `offset`.
    /// This frees the inline slice.
    pub(crate) fn store_inline(&mut self, backups: &Backups, slice: SliceId, target: SliceId, offset: u32) {
        let extents: Vec<ExtentKey> = self.extents_of_inline(slice).collect();
        for key in extents {
            let ExtentRecord { slice_offset, length, .. } =
                self.extents.remove(&key).expect("the index lists it");
            self.extents
                .insert(key, ExtentRecord { slice: target, slice_offset: slice_offset + offset, length });
            self.unindex_inline(slice, key);
            self.recent_files.push(FileChange::Written(key.inode));
            self.add_ref(target);
            self.adjust_referred(target, length, 0);
            self.adjust_referred(slice, 0, length);
            self.release(backups, slice);
        }
    }

    /// Rebuilds the extent index of inline slices, after an image is restored.
    pub(super) fn rebuild_inline_index(&mut self) {
        if !self.inline.is_empty() {
            let extents = self.extents.clone();
            extents.iter().for_each(|(key, extent)| self.index_inline(extent.slice, key));
        }
    }

    /// The number of the slots' extents, and their share of the inline budget.
    pub fn memory_of(&self, slots: &SlotSet) -> (u64, u64) {
        let extents = slots.iter().map(|slot| self.extents.summary_of(*slot).records as u64);
        let inline = slots.iter().map(|slot| {
            self.usage.of(*slot, &()).inline
                + INLINE_RECORD_BYTES * self.inline.summary_of(*slot).records as u64
        });
        (extents.sum(), inline.sum())
    }

    pub(crate) fn adopt_inline_slices(&mut self, exports: &Exports, slots: &SlotSet) {
        for slice in Vec::from_iter(self.inline.iter_in(slots).map(|(slice, _)| *slice)) {
            // Its age is an index of the old group's log. Here it counts as old, so that a series of moves cannot keep
            // it from the chunk servers.
            self.inline.change(&slice, |inline| inline.index = 0);
            // A job from a group without exports may combine it with the slices of other files.
            if !exports.records().is_empty() {
                self.mark(slice, SliceMark::Alone);
            }
        }
    }
}

impl State {
    /// A file that refers to an inline slice.
    pub fn file_of_inline(&self, slice: SliceId) -> Option<InodeId> {
        let exists = |inode: &InodeId| {
            self.namespace.inodes().contains(inode) || self.undo.undo_files().contains(inode)
        };
        let files = || self.data.extents_of_inline(slice).map(|key| key.inode).filter(exists);
        files().find(|inode| !is_held_file(*inode)).or_else(|| files().next())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Reader, StateRecord};

    #[test]
    fn the_bytes_of_an_inline_slice_are_pinned() {
        let slice = SliceId::from_raw(0x0452_5000_0000_0002).expect("slice 2 of region 1, slot 1317");
        let record = Inline { index: 7, bytes: Bytes::from_static(b"hi") };
        let mut bytes = Vec::new();
        record.put(&slice, &mut bytes);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!((Inline::TABLE, hex.as_str()), (0x15, "0200000000505204070000000000000002000000686900"));
        assert_eq!(Inline::take(&mut Reader::new(&bytes)), Ok((slice, record)));
        assert_eq!(Inline::take(&mut Reader::new(&bytes[..20])), Err("bytes"));
    }
}
