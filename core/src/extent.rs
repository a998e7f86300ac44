//! What a file's bytes are made of: extents of immutable slices. Says what fits together, not what
//! is there.
//!
//! ```text
//!   file    |---------- chunk 0 ----------|---------- chunk 1 ---- ...
//!   extents   [  s3  ][ s7 ]    [ s3   ]  |[   s9   ]
//!                                 a slice may be seen in several places, a gap reads as zeros
//! ```

use crate::class::{CHUNK_BYTES, SLICE_BYTES_MAX, StorageClass};
use crate::id::{InodeId, ServerId, SliceId};
use bytes::Bytes;
use std::fmt;

/// The most slices one request may ask for.
pub const GRANT_MAX: u32 = 256;
/// The most slices, and the most extents, of one commit: it has to fit an entry of the log.
pub const COMMIT_SLICES_MAX: usize = 256;
pub const COMMIT_EXTENTS_MAX: usize = 1_024;
/// The most bytes of inline slices in one commit.
pub const INLINE_BYTES_MAX: u32 = 64 << 10;
/// Max ranges of one `ReadMany` call to a chunk server, and max bytes of each range.
pub const READ_MANY_RANGES_MAX: usize = 64;
pub const READ_MANY_RANGE_BYTES_MAX: u32 = 64 << 10;
/// The largest size a file may have: an offset in it is a signed number to applications.
pub const SIZE_MAX: u64 = i64::MAX as u64;

/// A run of a file's bytes, and where in a slice they are. It lies in one chunk.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct FileExtent {
    pub offset: u64,
    pub length: u32,
    pub slice: SliceId,
    pub slice_offset: u32,
}

impl FileExtent {
    pub fn end(&self) -> u64 {
        self.offset.saturating_add(u64::from(self.length))
    }

    /// Can there be such an extent? Not an empty one, none across chunks, none behind the largest
    /// size, none behind the end of the largest slice.
    pub fn is_possible(&self) -> bool {
        let last = self.end().saturating_sub(1);
        self.length > 0
            && self.end() <= SIZE_MAX
            && chunk_of(self.offset) == chunk_of(last)
            && self.slice_end() <= u64::from(SLICE_BYTES_MAX)
    }

    /// Where in the slice it ends.
    pub fn slice_end(&self) -> u64 {
        u64::from(self.slice_offset) + u64::from(self.length)
    }

    /// Do both show the same bytes wherever both lie? A slice never changes, so the same slice at the
    /// same place is enough.
    pub fn agrees_with(&self, other: &Self) -> bool {
        let begin = |extent: &Self| extent.offset.wrapping_sub(u64::from(extent.slice_offset));
        self.slice == other.slice && begin(self) == begin(other)
    }

    /// The part of it that lies in a range, if any does.
    pub fn clipped(&self, from: u64, to: u64) -> Option<Self> {
        let (start, end) = (self.offset.max(from), self.end().min(to));
        if start >= end {
            return None;
        }
        let slice_offset = self.slice_offset + (start - self.offset) as u32;
        Some(Self { offset: start, length: (end - start) as u32, slice_offset, ..*self })
    }

    /// The same bytes at another offset: two extents if the border of a chunk lies between them.
    pub fn moved(self, offset: u64) -> impl Iterator<Item = Self> {
        let moved = Self { offset, ..self };
        let border = (chunk_of(offset) + 1).saturating_mul(CHUNK_BYTES);
        [moved.clipped(0, border), moved.clipped(border, u64::MAX)].into_iter().flatten()
    }
}

/// The number of the chunk in which an offset lies.
pub fn chunk_of(offset: u64) -> u64 {
    offset / CHUNK_BYTES
}

/// The ranges that extents cover, those that touch joined; `None` unless the extents are possible and in
/// order, none over another.
pub fn ranges(extents: &[FileExtent]) -> Option<Vec<(u64, u64)>> {
    let mut ranges: Vec<(u64, u64)> = Vec::new();
    for extent in extents {
        match ranges.last_mut() {
            _ if !extent.is_possible() => return None,
            Some((_, end)) if *end > extent.offset => return None,
            Some((_, end)) if *end == extent.offset => *end = extent.end(),
            _ => ranges.push((extent.offset, extent.end())),
        }
    }
    Some(ranges)
}

/// Bytes of a file that are to be copied to new slices: most of what their slices hold is dead. Without extents:
/// inline slices of whatever files, which are to be stored in one slice.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CompactionJob {
    /// Given by the leader; tells it from other jobs.
    pub number: u64,
    /// Without extents, a file of the slot that the slices belong to.
    pub inode: InodeId,
    /// How the bytes are to be stored.
    pub class: StorageClass,
    /// In order.
    pub extents: Vec<FileExtent>,
    /// Those that appear in the extents, each once.
    pub slices: Vec<SliceInfo>,
}

impl CompactionJob {
    /// Are inline slices to be stored?
    pub fn is_of_inline(&self) -> bool {
        self.extents.is_empty()
    }
}

/// A slice: how it is kept and where. Of an extent's slices it says where to read; committed, it
/// says what was written.
#[derive(Clone, PartialEq, Eq)]
pub struct SliceInfo {
    pub slice: SliceId,
    /// As it is stored, which a short slice's file need not be.
    pub class: StorageClass,
    pub length: u32,
    /// The server of each part; `None` is a deficit, to be repaired first. An inline slice has no parts.
    pub parts: Vec<Option<ServerId>>,
    /// The bytes of an inline slice: they are in the metadata state, and not on chunk servers yet.
    pub inline: Bytes,
}

impl fmt::Debug for SliceInfo {
    /// Of the bytes of an inline slice it says how many they are.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { slice, class, length, parts, inline } = self;
        write!(f, "{slice:?} ({class}, {length} bytes, ")?;
        match inline.is_empty() {
            true => write!(f, "parts {parts:?})"),
            false => write!(f, "inline)"),
        }
    }
}

impl SliceInfo {
    /// A slice on chunk servers.
    pub fn stored(slice: SliceId, class: StorageClass, length: u32, parts: Vec<Option<ServerId>>) -> Self {
        Self { slice, class, length, parts, inline: Bytes::new() }
    }

    /// Every slice has parts, except one whose bytes are in the metadata state.
    pub fn is_inline(&self) -> bool {
        self.parts.is_empty()
    }
}

/// A slice whose parts are durable and which nobody sees yet.
pub type NewSlice = SliceInfo;

/// An inline slice, and where its bytes begin in the slice that takes its place.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InlinePlace {
    pub inline: SliceId,
    pub offset: u32,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::Slot;

    fn extent(offset: u64, length: u32) -> FileExtent {
        let slice = SliceId::new(0, Slot::default(), 1).unwrap();
        FileExtent { offset, length, slice, slice_offset: 10 }
    }

    #[test]
    fn an_extent_lies_in_one_chunk_and_in_one_slice() {
        let chunk = CHUNK_BYTES;
        assert!(extent(chunk - 5, 5).is_possible() && extent(chunk, 5).is_possible());
        assert!(!extent(chunk - 5, 6).is_possible());
        assert!(!extent(7, 0).is_possible());
        assert!(!extent(SIZE_MAX - 4, 5).is_possible() && extent(SIZE_MAX - 5, 5).is_possible());
        assert!(!extent(u64::MAX, 5).is_possible());
        assert!(!extent(0, SLICE_BYTES_MAX - 9).is_possible());
        assert!(extent(0, SLICE_BYTES_MAX - 10).is_possible());
    }

    #[test]
    fn extents_that_touch_cover_one_range() {
        let extents = [extent(0, 10), extent(10, 5), extent(20, 5)];
        assert_eq!(ranges(&extents), Some(vec![(0, 15), (20, 25)]));
        assert_eq!(ranges(&[extent(0, 10), extent(9, 5)]), None);
        assert_eq!(ranges(&[extent(20, 5), extent(0, 5)]), None);
        assert_eq!((ranges(&[extent(7, 0)]), ranges(&[])), (None, Some(vec![])));
    }

    #[test]
    fn the_same_slice_at_the_same_place_shows_the_same() {
        let whole = extent(100, 50);
        assert!(whole.clipped(120, 130).unwrap().agrees_with(&whole));
        assert!(!whole.agrees_with(&extent(101, 50)));
        assert!(!whole.agrees_with(&FileExtent { slice_offset: 11, ..whole }));
        let slice = whole.slice.plus(1).unwrap();
        assert!(!whole.agrees_with(&FileExtent { slice, ..whole }));
    }

    #[test]
    fn a_clipped_extent_shows_the_same_bytes() {
        let whole = extent(100, 50);
        assert_eq!(whole.clipped(0, 1_000), Some(whole));
        assert_eq!(
            whole.clipped(120, 130),
            Some(FileExtent { offset: 120, length: 10, slice_offset: 30, ..whole })
        );
        assert_eq!(
            whole.clipped(140, 1_000),
            Some(FileExtent { offset: 140, length: 10, slice_offset: 50, ..whole })
        );
        assert_eq!(whole.clipped(0, 101), Some(FileExtent { length: 1, ..whole }));
        assert_eq!((whole.clipped(150, 160), whole.clipped(0, 100)), (None, None));
    }

    #[test]
    fn a_moved_extent_is_divided_at_the_border_of_a_chunk() {
        let moved = |offset| extent(100, 50).moved(offset).collect::<Vec<_>>();
        assert_eq!(moved(CHUNK_BYTES - 50), [extent(CHUNK_BYTES - 50, 50)]);
        let behind = FileExtent { slice_offset: 40, ..extent(CHUNK_BYTES, 20) };
        assert_eq!(moved(CHUNK_BYTES - 30), [extent(CHUNK_BYTES - 30, 30), behind]);
    }
}
