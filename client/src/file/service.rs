//! The interface that open files need from the metadata service.

use super::error::FileError;
use mooseng_core::extent::{FileExtent, NewSlice, SliceInfo};
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::{Attr, CommitTerms};
use mooseng_core::time::WallTime;
use std::future::Future;

/// A file's size at a version of its inode.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Size {
    pub bytes: u64,
    pub version: u64,
}

impl From<&Attr> for Size {
    fn from(attr: &Attr) -> Self {
        Self { bytes: attr.size, version: attr.version }
    }
}

/// The extent map of a file range up to `end`. Extents are sorted and do not overlap; gaps read as zeros.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RangeMap {
    pub size: Size,
    pub extents: Vec<FileExtent>,
    pub slices: Vec<SliceInfo>,
    pub end: u64,
}

/// Slices that become part of a file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Commit {
    pub slices: Vec<NewSlice>,
    pub extents: Vec<FileExtent>,
    pub mtime: WallTime,
    pub terms: CommitTerms,
}

/// A range of `source` to copy to `offset` in the target file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RangeCopy {
    pub source: InodeId,
    pub source_offset: u64,
    pub offset: u64,
    pub length: u64,
}

/// The basis on which a client may cache a file's contents and buffer writes to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Delegation {
    /// The file was delegated at this index of the metadata service's log.
    Leased(u64),
    /// There are no leases: other clients see data when the file is closed. The number changes with the session.
    CloseToOpen(u64),
}

/// Metadata operations on an open file. Permissions were checked at open.
pub trait FileService: Send + Sync + 'static {
    /// Grants 1 to `count` slice ids, usable by any file in this file's slot.
    fn grant(
        &self,
        inode: InodeId,
        count: u32,
    ) -> impl Future<Output = Result<Vec<SliceId>, FileError>> + Send;

    /// Releases slices that will never be committed.
    fn abandon(&self, slices: Vec<SliceId>) -> impl Future<Output = Result<(), FileError>> + Send;

    fn commit(&self, inode: InodeId, commit: Commit) -> impl Future<Output = Result<Size, FileError>> + Send;

    /// The file's current delegation. Without one, each write commits before it returns, and each read
    /// fetches the map.
    fn delegation(&self, inode: InodeId) -> Option<Delegation>;

    fn map(
        &self,
        inode: InodeId,
        offset: u64,
        length: u64,
    ) -> impl Future<Output = Result<RangeMap, FileError>> + Send;

    fn truncate(&self, inode: InodeId, size: u64) -> impl Future<Output = Result<Size, FileError>> + Send;

    /// Extends the file to at least `size`.
    fn lengthen(&self, inode: InodeId, size: u64) -> impl Future<Output = Result<Size, FileError>> + Send;

    /// Copies by reference: both files share the slices afterwards.
    fn copy_range(
        &self,
        inode: InodeId,
        copy: RangeCopy,
    ) -> impl Future<Output = Result<Size, FileError>> + Send;
}
