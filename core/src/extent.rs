//! File contents as extents of immutable slices: types, limits and validity rules.
//!
//! ```text
//!   file    |---------- chunk 0 ----------|---------- chunk 1 ---- ...
//!   extents   [  s3  ][ s7 ]    [ s3   ]  |[   s9   ]
//!                                 a slice may appear in several places, a gap reads as zeros
//! ```

use crate::class::{CHUNK_BYTES, FileClass, SLICE_BYTES_MAX, SliceFormat, SliceTarget, StorageClass};
use crate::cross_checksum::{ContentId, SliceDigest};
use crate::id::{InodeId, ServerId, SliceId};
use crate::key::SliceSecret;
use bytes::Bytes;
use std::fmt;

/// Min memory accounted per packed extent. Random pages use less.
pub const EXTENT_BYTES: u64 = 12;
/// Max slices per grant request.
pub const GRANT_MAX: u32 = 256;
/// Max slices and max extents per commit, which must fit in one log entry.
pub const COMMIT_SLICES_MAX: usize = 256;
pub const COMMIT_EXTENTS_MAX: usize = 1_024;
/// Max bytes per commit. The home of a volume stores a forwarded one with one log entry.
pub const COMMIT_BYTES_MAX: usize = 1 << 30;
/// Max inline bytes per commit.
pub const INLINE_BYTES_MAX: u32 = 64 << 10;
/// Max ranges of one `ReadMany` call to a chunk server, and max bytes of each range.
pub const READ_MANY_RANGES_MAX: usize = 64;
pub const READ_MANY_RANGE_BYTES_MAX: u32 = 64 << 10;
/// Max file size. Applications use signed offsets.
pub const SIZE_MAX: u64 = i64::MAX as u64;

/// Maps a byte range of a file to a range of a slice. Never crosses a chunk boundary.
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

    /// Whether the extent is non-empty, lies in one chunk, and is within the file and slice size limits.
    pub fn is_valid(&self) -> bool {
        let last = self.end().saturating_sub(1);
        self.length > 0
            && self.end() <= SIZE_MAX
            && chunk_of(self.offset) == chunk_of(last)
            && self.slice_end() <= u64::from(SLICE_BYTES_MAX)
    }

    /// End offset within the slice.
    pub fn slice_end(&self) -> u64 {
        u64::from(self.slice_offset) + u64::from(self.length)
    }

    /// Whether both extents map file offsets to the same slice offsets. Slices are immutable, so they then
    /// have the same data where they overlap.
    pub fn agrees_with(&self, other: &Self) -> bool {
        let begin = |extent: &Self| extent.offset.wrapping_sub(u64::from(extent.slice_offset));
        self.slice == other.slice && begin(self) == begin(other)
    }

    /// The intersection with `from..to`, if any.
    pub fn clipped(&self, from: u64, to: u64) -> Option<Self> {
        let (start, end) = (self.offset.max(from), self.end().min(to));
        if start >= end {
            return None;
        }
        let slice_offset = self.slice_offset + (start - self.offset) as u32;
        Some(Self { offset: start, length: (end - start) as u32, slice_offset, ..*self })
    }

    /// Moves the extent to `offset`, splitting it if it would cross a chunk boundary.
    pub fn moved(self, offset: u64) -> impl Iterator<Item = Self> {
        let moved = Self { offset, ..self };
        let boundary = (chunk_of(offset) + 1).saturating_mul(CHUNK_BYTES);
        [moved.clipped(0, boundary), moved.clipped(boundary, u64::MAX)].into_iter().flatten()
    }
}

/// Index of the chunk that contains `offset`.
pub fn chunk_of(offset: u64) -> u64 {
    offset / CHUNK_BYTES
}

/// The sum of the lengths of `extents`, in bytes.
pub fn total_length(extents: &[FileExtent]) -> u64 {
    extents.iter().map(|extent| u64::from(extent.length)).sum()
}

/// The ranges covered by `extents`, with adjacent ones merged. Returns `None` unless the extents are valid,
/// sorted and disjoint.
pub fn ranges(extents: &[FileExtent]) -> Option<Vec<(u64, u64)>> {
    let mut ranges: Vec<(u64, u64)> = Vec::new();
    for extent in extents {
        match ranges.last_mut() {
            _ if !extent.is_valid() => return None,
            Some((_, end)) if *end > extent.offset => return None,
            Some((_, end)) if *end == extent.offset => *end = extent.end(),
            _ => ranges.push((extent.offset, extent.end())),
        }
    }
    Some(ranges)
}

/// A job that copies a file's extents out of mostly dead slices. A job without extents instead stores inline
/// slices, of any files, in one new slice, or rewrites whole slices.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CompactionJob {
    /// Job id, assigned by the leader.
    pub number: u64,
    /// The file to compact. For an inline job, any file in the slices' slot. See also [`InodeId::for_rewrites`].
    pub inode: InodeId,
    /// How to store the new slices.
    pub target: SliceTarget,
    /// Each of `slices` becomes a new slice with the same plain bytes.
    pub rewrites: bool,
    /// Sorted by offset.
    pub extents: Vec<FileExtent>,
    /// The source slices, without duplicates.
    pub slices: Vec<SliceInfo>,
    /// For an inline job: the positions in `slices` at which a further new slice begins.
    pub splits: Vec<u32>,
}

impl CompactionJob {
    /// Whether the job moves inline slices to chunk servers.
    pub fn stores_inline(&self) -> bool {
        self.extents.is_empty() && !self.rewrites
    }

    /// The inline slices for each new slice.
    pub fn inline_runs(&self) -> Vec<&[SliceInfo]> {
        let splits = self.splits.iter().map(|split| *split as usize);
        let bounds = std::iter::once(0).chain(splits.clone()).zip(splits.chain([self.slices.len()]));
        bounds.filter_map(|(start, end)| self.slices.get(start..end)).collect()
    }
}

/// A slice's class, length and location. Used in file maps and commits.
#[derive(Clone, PartialEq, Eq)]
pub struct SliceInfo {
    /// The ID that extents have.
    pub slice: SliceId,
    /// The redundancy of the parts. For a small slice it may differ from that of its format.
    pub class: StorageClass,
    /// The stored bytes, after compression and encryption.
    pub length: u32,
    /// The server of each part. `None` is a missing part that needs repair. An inline slice has no parts.
    pub parts: Vec<Option<ServerId>>,
    /// The bytes of an inline slice: they are in the metadata state, and not on chunk servers yet.
    pub inline: Bytes,
    /// `None` if the slice is inline.
    pub digest: Option<SliceDigest>,
    /// The ID of its parts, if the slice was rewritten.
    pub stored_as: Option<SliceId>,
    /// The bytes that extents can refer to.
    pub plain_length: u32,
    pub format: SliceFormat,
    /// `None` unless the slice is sealed.
    pub key: Option<SliceSecret>,
}

impl fmt::Debug for SliceInfo {
    /// Omits inline data.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { slice, class, length, parts, inline, .. } = self;
        write!(f, "{slice:?} ({class}, {length} bytes, ")?;
        if let Some(stored) = self.stored_as {
            write!(f, "as {stored:?}, ")?;
        }
        match inline.is_empty() {
            true => write!(f, "parts {parts:?})"),
            false => write!(f, "inline)"),
        }
    }
}

impl SliceInfo {
    /// A slice of a plain class on chunk servers, without a codec or a key.
    pub fn stored(slice: SliceId, class: StorageClass, length: u32, parts: Vec<Option<ServerId>>) -> Self {
        Self {
            slice,
            class,
            length,
            parts,
            inline: Bytes::new(),
            digest: None,
            stored_as: None,
            plain_length: length,
            format: SliceFormat::of(class.into()),
            key: None,
        }
    }

    /// An inline slice without a key.
    pub fn inline(slice: SliceId, class: FileClass, bytes: Bytes) -> Self {
        let format = SliceFormat::of(class);
        let stored = Self::stored(slice, format.redundancy, bytes.len() as u32, Vec::new());
        Self { inline: bytes, format, ..stored }
    }

    /// The ID by which chunk servers know the slice.
    pub fn stored_id(&self) -> SliceId {
        self.stored_as.unwrap_or(self.slice)
    }

    /// A part with another ID does not belong to this slice.
    pub fn content_id(&self) -> ContentId {
        ContentId::new(self.digest, self.class, self.length)
    }

    /// Whether the data is in the metadata state instead of in parts.
    pub fn is_inline(&self) -> bool {
        self.parts.is_empty()
    }
}

/// A slice whose parts are durable, but which is not committed yet.
pub type NewSlice = SliceInfo;

/// An inline slice and its offset in the stored slice that replaces it.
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
        assert!(extent(chunk - 5, 5).is_valid() && extent(chunk, 5).is_valid());
        assert!(!extent(chunk - 5, 6).is_valid());
        assert!(!extent(7, 0).is_valid());
        assert!(!extent(SIZE_MAX - 4, 5).is_valid() && extent(SIZE_MAX - 5, 5).is_valid());
        assert!(!extent(u64::MAX, 5).is_valid());
        assert!(!extent(0, SLICE_BYTES_MAX - 9).is_valid());
        assert!(extent(0, SLICE_BYTES_MAX - 10).is_valid());
    }

    #[test]
    fn adjacent_extents_merge_into_one_range() {
        let extents = [extent(0, 10), extent(10, 5), extent(20, 5)];
        assert_eq!(ranges(&extents), Some(vec![(0, 15), (20, 25)]));
        assert_eq!(ranges(&[extent(0, 10), extent(9, 5)]), None);
        assert_eq!(ranges(&[extent(20, 5), extent(0, 5)]), None);
        assert_eq!((ranges(&[extent(7, 0)]), ranges(&[])), (None, Some(vec![])));
    }

    #[test]
    fn extents_agree_only_with_equal_slice_and_alignment() {
        let whole = extent(100, 50);
        assert!(whole.clipped(120, 130).unwrap().agrees_with(&whole));
        assert!(!whole.agrees_with(&extent(101, 50)));
        assert!(!whole.agrees_with(&FileExtent { slice_offset: 11, ..whole }));
        let slice = whole.slice.plus(1).unwrap();
        assert!(!whole.agrees_with(&FileExtent { slice, ..whole }));
    }

    #[test]
    fn clipping_adjusts_the_slice_offset() {
        let whole = extent(100, 50);
        assert_eq!(whole.clipped(0, 1_000), Some(whole));
        for (from, to, length, slice_offset) in [(120, 130, 10, 30), (140, 1_000, 10, 50)] {
            assert_eq!(
                whole.clipped(from, to),
                Some(FileExtent { offset: from, length, slice_offset, ..whole })
            );
        }
        assert_eq!(whole.clipped(0, 101), Some(FileExtent { length: 1, ..whole }));
        assert_eq!((whole.clipped(150, 160), whole.clipped(0, 100)), (None, None));
    }

    #[test]
    fn a_moved_extent_is_split_at_a_chunk_boundary() {
        let moved = |offset| extent(100, 50).moved(offset).collect::<Vec<_>>();
        assert_eq!(moved(CHUNK_BYTES - 50), [extent(CHUNK_BYTES - 50, 50)]);
        let behind = FileExtent { slice_offset: 40, ..extent(CHUNK_BYTES, 20) };
        assert_eq!(moved(CHUNK_BYTES - 30), [extent(CHUNK_BYTES - 30, 30), behind]);
    }
}
