//! A node's disk: a directory tree in which nothing is durable until it is synced.
//!
//! Paths are relative to the node's data directory and `/`-separated, without empty components, `.`, `..` or
//! NUL. The empty path is the data directory itself, which can be listed and synced. An invalid path fails
//! with [`DiskError::Io`] and a one-line reason, without side effects or panics. So does an out-of-range
//! offset or length, except that a read past the end of a file returns no bytes.

use super::Env;
use async_trait::async_trait;
use bytes::Bytes;
use std::any::Any;
use std::fmt;
use std::sync::Arc;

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
pub trait Extent: Any + Send + Sync + fmt::Debug {
    fn len(&self) -> u64;

    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// A range of this extent, which must lie within it.
    fn slice(&self, offset: u64, len: u64) -> Arc<dyn Extent>;
}

impl dyn Extent {
    /// The machine's own type, from which its network sends. An extent never leaves its machine.
    pub fn downcast<X: Extent>(&self) -> &X {
        (self as &dyn Any).downcast_ref().expect("the extent is from this machine's disk")
    }
}

#[async_trait]
pub trait Disk: Send + Sync + 'static {
    async fn open(&self, path: &str, mode: OpenMode) -> Result<Arc<dyn File>, DiskError>;

    /// Atomically replaces `target` with `source`. Durable only after `sync_dir` of both parent directories.
    async fn rename(&self, source: &str, target: &str) -> Result<(), DiskError>;

    /// Unlinks a file. Open handles and extents stay valid.
    async fn remove(&self, path: &str) -> Result<(), DiskError>;

    /// Creates a directory and its parents, like `mkdir -p`. Each is durable after `sync_dir` of its parent.
    async fn create_dir(&self, path: &str) -> Result<(), DiskError>;

    /// Lists a directory, sorted bytewise. "" is the data directory.
    async fn list(&self, path: &str) -> Result<Vec<String>, DiskError>;

    /// Makes the names in a directory durable.
    async fn sync_dir(&self, path: &str) -> Result<(), DiskError>;

    async fn space(&self) -> Result<DiskSpace, DiskError>;
}

/// An open file.
///
/// A write whose future was dropped may still land later, even after a newer one.
#[async_trait]
pub trait File: Send + Sync + 'static {
    /// Up to `len` bytes from `offset`; fewer only where the file ends.
    async fn read_at(&self, offset: u64, len: usize) -> Result<Bytes, DiskError>;

    /// Like [`File::read_at`], for a range that nothing changes or truncates while the result lives. That may save a copy.
    async fn read_immutable(&self, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        self.read_at(offset, len).await
    }

    /// Writes all of `bytes`, growing the file as needed. Other readers see them from now on; a
    /// crash may keep any subset of their sectors until `sync` has returned.
    async fn write_at(&self, offset: u64, bytes: Bytes) -> Result<(), DiskError>;

    /// Like [`File::write_at`], for bytes that many small writes will replace.
    async fn write_filler(&self, offset: u64, bytes: Bytes) -> Result<(), DiskError> {
        self.write_at(offset, bytes).await
    }

    /// Makes every write that returned before this call durable, and the file's length with them.
    ///
    /// After a failure, reads may show bytes and a length that no later sync stores, even in another process. Only
    /// writing them again, or [`File::set_len`], makes them count.
    async fn sync(&self) -> Result<(), DiskError>;

    /// [`File::write_at`], then [`File::sync`]. Implementations may combine them: saving one thread handoff
    /// makes journal commits 20% faster.
    async fn write_durably(&self, offset: u64, bytes: Bytes) -> Result<(), DiskError> {
        self.write_at(offset, bytes).await?;
        self.sync().await
    }

    async fn length(&self) -> Result<u64, DiskError>;

    /// Drops the clean cached pages of a range, so that a scrub reads the disk. A `len` of 0 means up to the end.
    async fn uncache(&self, _offset: u64, _len: u64) {}

    /// Truncates the file or extends it with zeros.
    async fn set_len(&self, len: u64) -> Result<(), DiskError>;

    /// Extends a shorter file to `len` with zeros. Reserves their space, if possible without writing them. Durable
    /// only after `sync`. After `NoSpace`, the file may have grown by a part of it.
    async fn allocate(&self, len: u64) -> Result<(), DiskError>;

    /// Makes a range read as zeros, and frees the whole blocks in it. The length stays. Like a write, a crash may keep
    /// this for any subset of its sectors until `sync` has returned. Fails on a file system without holes.
    async fn punch(&self, offset: u64, len: u64) -> Result<(), DiskError>;

    /// Returns an immutable range to send as a frame body. The range must lie within the file.
    async fn extent(&self, offset: u64, len: u64) -> Result<Arc<dyn Extent>, DiskError>;
}

pub async fn open_if_exists(env: &Env, path: &str) -> Result<Option<Arc<dyn File>>, DiskError> {
    if_exists(env.disk().open(path, OpenMode::Existing).await)
}

pub async fn remove_if_exists(env: &Env, path: &str) -> Result<(), DiskError> {
    if_exists(env.disk().remove(path).await).map(drop)
}

/// Lists a directory. A missing directory counts as empty.
pub async fn list_if_exists(env: &Env, directory: &str) -> Result<Vec<String>, DiskError> {
    if_exists(env.disk().list(directory).await).map(Option::unwrap_or_default)
}

fn if_exists<T>(result: Result<T, DiskError>) -> Result<Option<T>, DiskError> {
    match result {
        Err(DiskError::NotFound { .. }) => Ok(None),
        result => result.map(Some),
    }
}
