//! What an open file asks of the metadata service, in the file's own words.

use super::error::FileError;
use mooseng_core::extent::{FileExtent, NewSlice, SliceInfo};
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::{Attr, CommitTerms};
use mooseng_core::time::WallTime;
use std::future::Future;

/// How long a file is, and the version of its inode that says so.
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

/// What a range of a file is made of: extents in order, none over another; what none covers reads
/// as zeros. It speaks for the range up to `end`.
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

/// Bytes of `source` that a file is to show from `offset` on.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RangeCopy {
    pub source: InodeId,
    pub source_offset: u64,
    pub offset: u64,
    pub length: u64,
}

/// Why the contents of an open file may be kept here, and data written to it committed later.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Delegation {
    /// The file was delegated at this index of the metadata service's log.
    Leased(u64),
    /// There are no leases: other clients see data when the file is closed. The number changes with the session.
    CloseToOpen(u64),
}

/// The permission for all this was asked for when the file was opened.
pub trait FileService: Send + Sync + 'static {
    /// Up to `count` numbers of slices, at least one, for this file and others of its slot.
    fn grant(
        &self,
        inode: InodeId,
        count: u32,
    ) -> impl Future<Output = Result<Vec<SliceId>, FileError>> + Send;

    /// Gives slices back that were not committed and never will be.
    fn abandon(&self, slices: Vec<SliceId>) -> impl Future<Output = Result<(), FileError>> + Send;

    fn commit(&self, inode: InodeId, commit: Commit) -> impl Future<Output = Result<Size, FileError>> + Send;

    /// May the contents of an open file be kept here? Otherwise a write is committed before it returns, and a
    /// read asks what the file is made of.
    fn delegation(&self, inode: InodeId) -> Option<Delegation>;

    fn map(
        &self,
        inode: InodeId,
        offset: u64,
        length: u64,
    ) -> impl Future<Output = Result<RangeMap, FileError>> + Send;

    fn truncate(&self, inode: InodeId, size: u64) -> impl Future<Output = Result<Size, FileError>> + Send;

    /// The file is at least so long afterwards.
    fn lengthen(&self, inode: InodeId, size: u64) -> impl Future<Output = Result<Size, FileError>> + Send;

    /// Both files refer to the same slices afterwards.
    fn copy_range(
        &self,
        inode: InodeId,
        copy: RangeCopy,
    ) -> impl Future<Output = Result<Size, FileError>> + Send;
}
