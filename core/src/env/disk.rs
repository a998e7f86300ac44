//! A node's disk: a directory tree in which nothing is durable until it is synced.
//!
//! Paths are relative to the node's data directory and `/`-separated, without empty components, `.`, `..` or
//! NUL. The empty path is the data directory itself, which can be listed and synced. An invalid path fails
//! with [`DiskError::Io`] and a one-line reason, without side effects or panics. So does an out-of-range
//! offset or length, except that a read past the end of a file returns no bytes.

use bytes::Bytes;
use std::fmt;
use std::future::Future;

/// A disk error. `NotFound`, `Exists` and `NoSpace` are expected results. If `sync` fails with `Io`, writes
/// since the last successful sync cannot be trusted and the server must stop.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DiskError {
    #[error("{path}: not found")]
    NotFound { path: String },
    #[error("{path}: already exists")]
    Exists { path: String },
    #[error("{path}: no space left on the disk")]
    NoSpace { path: String },
    #[error("{path}: {what}")]
    Io { path: String, what: String },
}

/// How to open a file. All modes read and write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OpenMode {
    /// The file must exist.
    Existing,
    /// The file must not exist. Its name is durable only after `sync_dir` of its directory.
    New,
}

/// Total and free bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskSpace {
    pub total: u64,
    pub free: u64,
}

/// A file range that can be sent without being read into memory. Its bytes must never change again.
///
/// An extent pins its file: the space is not reused while the extent exists, even if the file is removed.
pub trait Extent: Clone + Send + Sync + fmt::Debug + 'static {
    fn len(&self) -> u64;

    fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

pub trait Disk: Send + Sync + 'static {
    type Extent: Extent;
    type File: File<Extent = Self::Extent>;

    fn open(&self, path: &str, mode: OpenMode) -> impl Future<Output = Result<Self::File, DiskError>> + Send;

    /// Atomically replaces `target` with `source`. Durable only after `sync_dir` of both parent directories.
    fn rename(&self, source: &str, target: &str) -> impl Future<Output = Result<(), DiskError>> + Send;

    /// Unlinks a file. Open handles and extents stay valid.
    fn remove(&self, path: &str) -> impl Future<Output = Result<(), DiskError>> + Send;

    /// Creates a directory and its parents, like `mkdir -p`. Each is durable after `sync_dir` of its parent.
    fn create_dir(&self, path: &str) -> impl Future<Output = Result<(), DiskError>> + Send;

    /// Lists a directory, sorted bytewise. "" is the data directory.
    fn list(&self, path: &str) -> impl Future<Output = Result<Vec<String>, DiskError>> + Send;

    /// Makes the names in a directory durable.
    fn sync_dir(&self, path: &str) -> impl Future<Output = Result<(), DiskError>> + Send;

    fn space(&self) -> impl Future<Output = Result<DiskSpace, DiskError>> + Send;
}

/// An open file. Handles are cheap and shared.
///
/// A write whose future was dropped may still land later, even after a newer one.
pub trait File: Clone + Send + Sync + 'static {
    type Extent: Extent;

    /// Up to `len` bytes from `offset`; fewer only where the file ends.
    fn read_at(&self, offset: u64, len: usize) -> impl Future<Output = Result<Bytes, DiskError>> + Send;

    /// Writes all of `bytes`, growing the file as needed. Other readers see them from now on; a
    /// crash may keep any subset of their sectors until `sync` has returned.
    fn write_at(&self, offset: u64, bytes: Bytes) -> impl Future<Output = Result<(), DiskError>> + Send;

    /// Like [`File::write_at`], for bytes that many small writes will replace.
    fn write_filler(&self, offset: u64, bytes: Bytes) -> impl Future<Output = Result<(), DiskError>> + Send {
        self.write_at(offset, bytes)
    }

    /// Makes every write that returned before this call durable, and the file's length with them.
    ///
    /// After a failure, reads may show bytes and a length that no later sync stores, even in another process. Only
    /// writing them again, or [`File::set_len`], makes them count.
    fn sync(&self) -> impl Future<Output = Result<(), DiskError>> + Send;

    /// [`File::write_at`], then [`File::sync`]. Implementations may combine them: saving one thread handoff
    /// makes journal commits 20% faster.
    fn write_durably(&self, offset: u64, bytes: Bytes) -> impl Future<Output = Result<(), DiskError>> + Send {
        async move {
            self.write_at(offset, bytes).await?;
            self.sync().await
        }
    }

    fn length(&self) -> impl Future<Output = Result<u64, DiskError>> + Send;

    /// Truncates the file or extends it with zeros.
    fn set_len(&self, len: u64) -> impl Future<Output = Result<(), DiskError>> + Send;

    /// Returns an immutable range to send as a frame body. The range must lie within the file.
    fn extent(&self, offset: u64, len: u64) -> impl Future<Output = Result<Self::Extent, DiskError>> + Send;
}
