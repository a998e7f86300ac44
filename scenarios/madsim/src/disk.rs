//! `Disk` for madsim: a process's access to its host's disk image, with random latency.

mod image;

use crate::env::MadEnv;
use bytes::Bytes;
use image::NodeId;
use madsim::rand::Rng as _;
use mooseng_core::env::{Clock, Disk, DiskError, DiskSpace, Extent, File, OpenMode, async_trait};
use mooseng_core::random::Rng;
use std::fmt;
use mooseng_core::sync::{Mutex, MutexGuard};
use std::sync::{Arc};
use std::time::Duration;

/// A host's disk; it outlives the processes that use it.
#[derive(Clone)]
pub(crate) struct Storage(Arc<Mutex<image::Image>>);

impl Storage {
    pub(crate) fn new() -> Self {
        Self(Arc::new(Mutex::new(image::Image::new())))
    }

    pub(crate) fn crash(&self, rng: &mut impl Rng) {
        self.lock().crash(rng);
    }

    pub(crate) fn unsynced_sectors(&self) -> usize {
        self.lock().unsynced_sectors()
    }

    fn lock(&self) -> MutexGuard<'_, image::Image> {
        self.0.lock()
    }
}

impl MadEnv {
    fn image(&self) -> MutexGuard<'_, image::Image> {
        self.storage().lock()
    }

    /// Delays one operation in eight by 1 ms. Never returns if the process is dead.
    async fn io_delay(&self) {
        if madsim::rand::thread_rng().gen_ratio(1, 8) {
            self.sleep_until(self.now() + Duration::from_millis(1)).await;
        }
        self.hang_if_dead().await;
    }

    async fn sync_delay(&self) {
        let micros = madsim::rand::thread_rng().gen_range(1_000..4_000);
        self.sleep_until(self.now() + Duration::from_micros(micros)).await;
        self.hang_if_dead().await;
    }
}

#[async_trait]
impl Disk for MadEnv {
    async fn open(&self, path: &str, mode: OpenMode) -> Result<Arc<dyn File>, DiskError> {
        self.io_delay().await;
        let id = self.image().open(path, mode)?;
        Ok(Arc::new(MadFile { env: self.clone(), id, path: path.into() }))
    }

    async fn rename(&self, source: &str, target: &str) -> Result<(), DiskError> {
        self.io_delay().await;
        self.image().rename(source, target)
    }

    async fn remove(&self, path: &str) -> Result<(), DiskError> {
        self.io_delay().await;
        self.image().remove(path)
    }

    async fn create_dir(&self, path: &str) -> Result<(), DiskError> {
        self.io_delay().await;
        self.image().create_dir(path)
    }

    async fn list(&self, path: &str) -> Result<Vec<String>, DiskError> {
        self.io_delay().await;
        self.image().list(path)
    }

    async fn sync_dir(&self, path: &str) -> Result<(), DiskError> {
        self.sync_delay().await;
        self.image().sync_dir(path)
    }

    async fn space(&self) -> Result<DiskSpace, DiskError> {
        self.hang_if_dead().await;
        let used = self.image().used_bytes().min(image::DISK_BYTES);
        Ok(DiskSpace { total: image::DISK_BYTES, free: image::DISK_BYTES - used })
    }
}

#[derive(Clone)]
pub(crate) struct MadFile {
    env: MadEnv,
    id: NodeId,
    path: Arc<str>,
}

impl MadFile {
    /// Adds the file's path, which the image does not know, to an error.
    fn with_path(&self, error: DiskError) -> DiskError {
        match error {
            DiskError::Io { what, .. } => DiskError::Io { path: self.path.to_string(), what },
            other => other,
        }
    }
}

#[async_trait]
impl File for MadFile {
    async fn read_at(&self, offset: u64, len: usize) -> Result<Bytes, DiskError> {
        self.env.io_delay().await;
        Ok(self.env.image().read_at(self.id, offset, len))
    }

    async fn write_at(&self, offset: u64, bytes: Bytes) -> Result<(), DiskError> {
        self.env.io_delay().await;
        self.env.image().write_at(self.id, offset, &bytes).map_err(|error| self.with_path(error))
    }

    async fn sync(&self) -> Result<(), DiskError> {
        self.env.hang_if_dead().await;
        let sync = self.env.image().start_sync(self.id);
        self.env.sync_delay().await;
        self.env.image().finish_sync(self.id, &sync);
        Ok(())
    }

    async fn length(&self) -> Result<u64, DiskError> {
        self.env.hang_if_dead().await;
        Ok(self.env.image().length(self.id))
    }

    async fn set_len(&self, len: u64) -> Result<(), DiskError> {
        self.env.io_delay().await;
        self.env.image().set_len(self.id, len).map_err(|error| self.with_path(error))
    }

    async fn allocate(&self, len: u64) -> Result<(), DiskError> {
        self.set_len(len.max(self.length().await?)).await
    }

    async fn punch(&self, offset: u64, len: u64) -> Result<(), DiskError> {
        let len = len.min(self.length().await?.saturating_sub(offset));
        self.write_at(offset, vec![0; len as usize].into()).await
    }

    async fn extent(&self, offset: u64, len: u64) -> Result<Arc<dyn Extent>, DiskError> {
        self.env.hang_if_dead().await;
        let length = self.env.image().length(self.id);
        match offset.checked_add(len) {
            Some(end) if end <= length => Ok(Arc::new(MadExtent { file: self.clone(), offset, len })),
            _ => {
                let what = format!("{len} bytes at offset {offset} exceed the file size {length}");
                Err(DiskError::Io { path: self.path.to_string(), what })
            }
        }
    }
}

/// A range of a file. It survives an unlink, because file ids are never reused.
#[derive(Clone)]
pub(crate) struct MadExtent {
    file: MadFile,
    offset: u64,
    len: u64,
}

impl MadExtent {
    pub(crate) fn read(&self) -> Bytes {
        self.file.env.image().read_at(self.file.id, self.offset, self.len as usize)
    }
}

impl fmt::Debug for MadExtent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes from {} of {}", self.len, self.offset, self.file.path)
    }
}

impl Extent for MadExtent {
    fn len(&self) -> u64 {
        self.len
    }

    fn slice(&self, offset: u64, len: u64) -> Arc<dyn Extent> {
        Arc::new(Self { offset: self.offset + offset, len, ..self.clone() })
    }
}
