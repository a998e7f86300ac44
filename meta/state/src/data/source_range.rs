//! The map of the range that a copy reads, and the loans that the copy needs.

use super::loans::SharedSlice;
use crate::{Aspect, Item, State, fields};
use mooseng_core::extent::{COMMIT_EXTENTS_MAX, ranges};
use mooseng_core::history::View;
use mooseng_core::id::{InodeId, SliceId, Slot};
use mooseng_core::namespace::FileExtent;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct SourceRange {
    /// At most one more than a copy takes.
    pub(crate) extents: Vec<FileExtent>,
    /// Their slices, except inline ones.
    pub(super) stored: BTreeMap<SliceId, SharedSlice>,
}

fields!(struct SourceRange { extents, stored });

impl State {
    pub(crate) fn source_range(&self, inode: InodeId, offset: u64, length: u64) -> SourceRange {
        let end = offset.saturating_add(length);
        let extents = self.extents_in(inode, offset, end).filter_map(|extent| extent.clipped(offset, end));
        self.source_range_of(inode, extents)
    }

    /// The extents belong to this file, or to another of its slot.
    pub(crate) fn source_range_of(
        &self,
        inode: InodeId,
        extents: impl Iterator<Item = FileExtent>,
    ) -> SourceRange {
        let extents = Vec::from_iter(extents.take(COMMIT_EXTENTS_MAX + 1));
        let shared = |extent: &FileExtent| Some((extent.slice, self.shared_slice(inode, extent.slice)?));
        SourceRange { stored: extents.iter().filter_map(shared).collect(), extents }
    }

    /// Like [`Self::source_range`], in any view. `None` if the view cannot share the file's slices.
    pub(crate) fn source_range_in(
        &self,
        view: View,
        inode: InodeId,
        offset: u64,
        length: u64,
    ) -> Option<SourceRange> {
        match view {
            View::Snapshot(number) => self.source_range_at(number, inode, offset, length).ok(),
            View::Trash if !self.trash.is_trashed(inode) || self.is_changed_since_any_removal(inode) => None,
            View::Live | View::Trash => Some(self.source_range(inode, offset, length)),
        }
    }
}

impl SourceRange {
    /// Is this a well-formed map of the range? It may come from another group.
    pub(super) fn is_within(&self, from: u64, to: u64) -> bool {
        let slices = BTreeSet::from_iter(self.extents.iter().map(|extent| extent.slice));
        ranges(&self.extents)
            .is_some_and(|ranges| ranges.iter().all(|(start, end)| from <= *start && *end <= to))
            && self.stored.keys().all(|slice| slices.contains(slice))
    }

    /// One item for each slot that must grant loans. A copy within a slot relies on the loans that it has.
    pub(crate) fn loans(&self, source: InodeId, borrower: Slot) -> Vec<Item> {
        if source.slot() == borrower {
            return Vec::new();
        }
        let mut lenders: BTreeMap<Slot, BTreeSet<SliceId>> = BTreeMap::new();
        for slice in self.stored.keys().filter(|slice| slice.slot() != borrower) {
            lenders.entry(slice.slot()).or_default().insert(*slice);
        }
        let item = |(lender, slices)| Item::of_slot(lender, Aspect::Loans { borrower, slices });
        lenders.into_iter().filter_map(item).collect()
    }
}
