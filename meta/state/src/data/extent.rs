//! A file's map: one record per extent. The extents of a file never overlap: a new one trims those it covers.
//!
//! Extents are keyed by their end. The first one that ends after an offset either contains the offset or is
//! the next extent, so one search finds the start of a range.

use super::slice::take_slice;
use crate::namespace::inode::take_id;
use crate::store::record::{Reader, Sink, StateRecord};
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::FileExtent;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ExtentKey {
    pub(crate) inode: InodeId,
    pub(crate) end: u64,
}

crate::fields!(struct ExtentKey { inode, end });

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

impl StateRecord for ExtentRecord {
    type Key = ExtentKey;
    const TABLE: u8 = 10;

    fn put<S: Sink>(&self, key: &ExtentKey, sink: &mut S) {
        sink.u64(key.inode.raw());
        sink.u64(key.end);
        sink.u64(self.slice.raw());
        sink.u32(self.slice_offset);
        sink.u32(self.length);
    }

    fn take(reader: &mut Reader<'_>) -> Result<(ExtentKey, Self), &'static str> {
        let inode = take_id(reader, "inode of an extent")?;
        let end = reader.u64("end of an extent")?;
        let slice = take_slice(reader)?;
        let slice_offset = reader.u32("offset in a slice")?;
        let extent = Self { slice, slice_offset, length: reader.u32("length of an extent")? };
        if u64::from(extent.length) > end || !extent.ending_at(end).is_valid() {
            return Err("length of an extent");
        }
        Ok((ExtentKey { inode, end }, extent))
    }
}
