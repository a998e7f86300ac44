//! Finds the extents of a snapshot whose slices may have later bytes of their file.
//!
//! Compaction puts old and new ranges of a file into one slice, and a capability covers all of it. Nothing records that.
//! So each stored slice counts of which the snapshot has only a part, unless the file is unchanged.

use crate::data::mixed::covers;
use crate::{Result, State};
use mooseng_core::class::CHUNK_BYTES;
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::FileExtent;
use std::collections::BTreeSet;

/// The result for the range from an offset to `end`.
pub struct SharedExtents {
    pub extents: Vec<FileExtent>,
    pub end: u64,
}

impl State {
    /// Examines a bounded number of extents, from one that begins at `offset`.
    pub fn extents_with_later_bytes(
        &self,
        number: SnapshotNumber,
        inode: InodeId,
        offset: u64,
    ) -> Result<SharedExtents> {
        let version = self.attr_at(number, inode)?.version;
        // A volume can create an inode again, with any version.
        if inode.volume().is_none() && self.attr(inode).is_some_and(|live| live.version == version) {
            return Ok(SharedExtents { extents: Vec::new(), end: u64::MAX });
        }
        let in_chunk = offset % CHUNK_BYTES;
        let mut extents = self.extents_at(number, inode, offset, CHUNK_BYTES - in_chunk)?;
        let end = extents.last().map_or(offset, FileExtent::end);
        let mut known = self.extents_at(number, inode, offset - in_chunk, in_chunk)?;
        known.extend(&extents);
        known.sort_unstable_by_key(|extent| (extent.slice, extent.slice_offset));
        let is_whole = |of_slice: &&[FileExtent]| {
            let used = self.data.slice_use(inode, of_slice[0].slice);
            used.is_some_and(|used| used.is_inline || covers(of_slice, used.length))
        };
        let whole = known.chunk_by(|left, right| left.slice == right.slice).filter(is_whole);
        let whole = BTreeSet::from_iter(whole.map(|of_slice| of_slice[0].slice));
        extents.retain(|extent| !whole.contains(&extent.slice));
        Ok(SharedExtents { extents, end })
    }
}
