//! A file's map: one record per extent. The extents of a file never overlap: a new one trims those it covers.
//!
//! Extents are keyed by their end. The first one that ends after an offset either contains the offset or is
//! the next extent, so one search finds the start of a range.

use crate::fields;
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::FileExtent;
use mooseng_meta_store::{keyed_records, slot_keys};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ExtentKey {
    pub(crate) inode: InodeId,
    pub(crate) end: u64,
}

slot_keys! { ExtentKey: |key| key.inode.slot(); }
fields!(closed struct ExtentKey { inode, end });

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct ExtentRecord {
    pub(crate) slice: SliceId,
    pub(crate) slice_offset: u32,
    pub(crate) length: u32,
}

impl ExtentRecord {
    pub(crate) fn of(extent: &FileExtent) -> Self {
        Self { slice: extent.slice, slice_offset: extent.slice_offset, length: extent.length }
    }

    /// Converts to the file extent that ends at `end`.
    pub(crate) fn ending_at(&self, end: u64) -> FileExtent {
        let offset = end.saturating_sub(u64::from(self.length));
        FileExtent { offset, length: self.length, slice: self.slice, slice_offset: self.slice_offset }
    }
}

fields!(struct ExtentRecord { slice, slice_offset, length });
keyed_records! {
    10 => ExtentRecord: ExtentKey
        where |key, extent| u64::from(extent.length) <= key.end && extent.ending_at(key.end).is_valid(),
}
