//! The `Disk`, `File` and `Extent` implementations that tasks use.

use super::super::env::SimProcess;
use super::super::slab::SlabKey;
use super::operation::{DiskFuture, DiskOp, DiskReply};
use bytes::Bytes;
use mooseng_core::env::{Disk, DiskError, DiskSpace, Extent, File, OpenMode, async_trait};
use std::fmt;
use std::sync::Arc;

#[derive(Clone)]
pub(crate) struct SimFile(Arc<FileHandleState>);

struct FileHandleState {
    env: SimProcess,
    key: SlabKey,
    path: Arc<str>,
    pin: Arc<()>,
}

/// A range of a file. Like a handle, it keeps the file open.
#[derive(Clone)]
pub struct SimExtent {
    pub(crate) handle: SimFile,
    pub(crate) offset: u64,
    pub(crate) len: u64,
}

impl SimExtent {
    pub(crate) fn location(&self) -> (&SimProcess, SlabKey, &Arc<str>) {
        (&self.handle.0.env, self.handle.0.key, &self.handle.0.path)
    }
}

impl fmt::Debug for SimExtent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}, {} bytes", self.handle.0.path, self.offset, self.len)
    }
}

impl Extent for SimExtent {
    fn len(&self) -> u64 {
        self.len
    }

    fn slice(&self, offset: u64, len: u64) -> Arc<dyn Extent> {
        Arc::new(Self { offset: self.offset + offset, len, ..self.clone() })
    }
}

impl SimProcess {
    fn submit(&self, path: &str, work: DiskOp) -> DiskFuture {
        DiskFuture::new(self.clone(), path.into(), work)
    }
}

#[async_trait]
impl Disk for SimProcess {
    async fn open(&self, path: &str, mode: OpenMode) -> Result<Arc<dyn File>, DiskError> {
        let path: Arc<str> = path.into();
        let reply =
            DiskFuture::new(self.clone(), path.clone(), DiskOp::Open { new: mode == OpenMode::New }).await?;
        let DiskReply::Opened(key, pin) = reply else { unreachable!("Open returns a file") };
        Ok(Arc::new(SimFile(Arc::new(FileHandleState { env: self.clone(), key, path, pin }))))
    }

    async fn rename(&self, source: &str, target: &str) -> Result<(), DiskError> {
        self.submit(source, DiskOp::Rename { target: target.into() }).await.map(drop)
    }

    async fn remove(&self, path: &str) -> Result<(), DiskError> {
        self.submit(path, DiskOp::Remove).await.map(drop)
    }

    async fn create_dir(&self, path: &str) -> Result<(), DiskError> {
        self.submit(path, DiskOp::CreateDirectory).await.map(drop)
    }

    async fn list(&self, path: &str) -> Result<Vec<String>, DiskError> {
        let DiskReply::Names(names) = self.submit(path, DiskOp::List).await? else {
            unreachable!("List returns names")
        };
        Ok(names)
    }

    async fn sync_dir(&self, path: &str) -> Result<(), DiskError> {
        self.submit(path, DiskOp::SyncDirectory).await.map(drop)
    }

    async fn space(&self) -> Result<DiskSpace, DiskError> {
        let DiskReply::Space(space) = self.submit("", DiskOp::Space).await? else {
            unreachable!("Space returns the disk's space")
        };
        Ok(space)
    }
}

impl SimFile {
    fn submit(&self, work: impl FnOnce(SlabKey) -> DiskOp) -> DiskFuture {
        DiskFuture::new(self.0.env.clone(), self.0.path.clone(), work(self.0.key))
    }
}

#[async_trait]
impl File for SimFile {
    async fn read_at(&self, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        let DiskReply::Bytes(bytes) = self.submit(|file| DiskOp::Read { file, offset, len }).await? else {
            unreachable!("Read returns bytes")
        };
        Ok(bytes)
    }

    async fn write_at(&self, offset: u64, bytes: Bytes) -> Result<(), DiskError> {
        self.submit(|file| DiskOp::Write { file, offset, bytes }).await.map(drop)
    }

    async fn sync(&self) -> Result<(), DiskError> {
        self.submit(|file| DiskOp::Sync { file }).await.map(drop)
    }

    async fn length(&self) -> Result<u64, DiskError> {
        let DiskReply::Length(length) = self.submit(|file| DiskOp::Length { file }).await? else {
            unreachable!("Length returns a length")
        };
        Ok(length)
    }

    async fn set_len(&self, length: u64) -> Result<(), DiskError> {
        self.submit(|file| DiskOp::SetLength { file, length }).await.map(drop)
    }

    async fn allocate(&self, length: u64) -> Result<(), DiskError> {
        self.submit(|file| DiskOp::Allocate { file, length }).await.map(drop)
    }

    async fn punch(&self, offset: u64, len: u64) -> Result<(), DiskError> {
        self.submit(|file| DiskOp::Punch { file, offset, len }).await.map(drop)
    }

    async fn extent(&self, offset: u64, len: u64) -> Result<Arc<dyn Extent>, DiskError> {
        let DiskReply::Length(length) = self.submit(|file| DiskOp::Extent { file, offset, len }).await?
        else {
            unreachable!("Extent returns the file's length")
        };
        if offset.checked_add(len).is_none_or(|end| end > length) {
            let what = format!("{len} bytes at {offset} exceed the file length of {length}");
            return Err(DiskError::Io { path: self.0.path.to_string(), what });
        }
        assert!(Arc::strong_count(&self.0.pin) > 1, "the disk tracks every open file");
        Ok(Arc::new(SimExtent { handle: self.clone(), offset, len }))
    }
}
