//! Marks of *mixed* slices: those with bytes that were never part of one of the files that refer to them. A capability
//! covers a whole slice, so an export must not see such a slice through that file.
//!
//! Only a copy by reference and the storing of inline slices can mix one. Marks are set even
//! while the cluster has no export. A mark ends with its slice. A slot that borrows the slice has a mark of its own.

use crate::volumes::is_held_file;
use crate::{Data, State, fields};
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::{FileExtent, InlinePlace};
use mooseng_meta_store::keyed_records;
use std::collections::BTreeSet;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SliceMark {
    /// An inline slice that is not mixed. A slice that stores it together with others is.
    Alone,
    /// Only `owner` has had all of its bytes.
    Mixed { owner: Option<InodeId> },
}

fields!(enum SliceMark { 1 => Alone, 2 => Mixed { owner }, });
keyed_records! { 107 => SliceMark: SliceId, }

impl Data {
    /// Marks the slices of extents that `target` gets from another file.
    pub fn mark_copied(&mut self, source: InodeId, target: InodeId, extents: &[FileExtent]) {
        let mut extents = extents.to_vec();
        extents.sort_unstable_by_key(|extent| (extent.slice, extent.slice_offset));
        for of_slice in extents.chunk_by(|left, right| left.slice == right.slice) {
            let slice = of_slice[0].slice;
            let Some(used) = self.slice_use(target, slice) else { continue };
            let is_mixed = !covers(of_slice, used.length);
            if target.slot() != slice.slot() {
                self.borrowed.change(&(target.slot(), slice), |borrowed| borrowed.is_mixed |= is_mixed);
            } else if is_mixed {
                self.mark(slice, SliceMark::Mixed { owner: Some(source) });
            } else if used.is_inline {
                self.mark(slice, SliceMark::Alone);
            }
        }
    }

    /// Prepares for the first export. Jobs that are under way may combine the inline slices of any files.
    pub(crate) fn mark_all_inline(&mut self) {
        for (slice, _) in self.inline.clone().iter() {
            self.mark(*slice, SliceMark::Alone);
        }
    }

    /// A mixed slice keeps its mark: the source of a later copy may not have had all of its bytes.
    pub(crate) fn mark(&mut self, slice: SliceId, mark: SliceMark) {
        let is_mixed = matches!(self.slice_marks.get(&slice), Some(SliceMark::Mixed { .. }));
        if !is_mixed {
            self.slice_marks.insert(slice, mark);
        }
    }
}

impl State {
    /// Might the slice have bytes that were never part of this file?
    pub fn is_mixed_for(&self, inode: InodeId, slice: SliceId) -> bool {
        if inode.slot() != slice.slot() {
            return self.data.borrowed.get(&(inode.slot(), slice)).is_some_and(|borrowed| borrowed.is_mixed);
        }
        matches!(self.data.slice_marks.get(&slice), Some(SliceMark::Mixed { owner }) if *owner != Some(self.undo.original_of(inode)))
    }

    /// Marks `target`, which is about to replace these inline slices.
    pub(crate) fn mark_stored(&mut self, target: SliceId, places: &[InlinePlace]) {
        let mark_of = |place: &InlinePlace| self.data.slice_marks.get(&place.inline).copied();
        let mark = if let [place] = places {
            mark_of(place).filter(|mark| *mark != SliceMark::Alone)
        } else {
            let extents = places.iter().flat_map(|place| self.data.extents_of_inline(place.inline));
            let originals = extents.map(|key| self.undo.original_of(key.inode));
            let files: BTreeSet<InodeId> = originals.filter(|inode| !is_held_file(*inode)).collect();
            // Bytes that only a volume holds may return to any of its files.
            let is_only_held =
                |place: &InlinePlace| self.file_of_inline(place.inline).is_some_and(is_held_file);
            // The file of a deleted slice is unknown. With exports, a job has unmarked slices of one file only.
            let is_unknown = |place: &InlinePlace| {
                self.exports.records().is_empty() && self.data.inline.get(&place.inline).is_none()
            };
            let is_mixed = files.len() > 1
                || places
                    .iter()
                    .any(|place| mark_of(place).is_some() || is_unknown(place) || is_only_held(place));
            is_mixed.then_some(SliceMark::Mixed { owner: None })
        };
        if let Some(mark) = mark {
            self.data.mark(target, mark);
        }
    }
}

/// Do these extents, sorted by their offset in the slice, refer to all of it?
pub(crate) fn covers(extents: &[FileExtent], length: u32) -> bool {
    let end = extents.iter().try_fold(0_u64, |end, extent| {
        (u64::from(extent.slice_offset) <= end).then(|| end.max(extent.slice_end()))
    });
    end == Some(u64::from(length))
}
