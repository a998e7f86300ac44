//! An empty disk stub: this crate's tests need no storage.

use bytes::Bytes;
use mooseng_core::env::{Disk, DiskError, DiskSpace, Extent, File, OpenMode, async_trait};
use std::sync::Arc;

#[derive(Clone)]
pub(crate) struct NullDisk;

/// An in-memory extent.
#[derive(Clone, Debug)]
pub(crate) struct TestExtent(pub(crate) Bytes);

impl Extent for TestExtent {
    fn len(&self) -> u64 {
        self.0.len() as u64
    }

    fn slice(&self, offset: u64, len: u64) -> Arc<dyn Extent> {
        Arc::new(Self(self.0.slice(offset as usize..(offset + len) as usize)))
    }
}

fn not_found<T>(path: &str) -> Result<T, DiskError> {
    Err(DiskError::NotFound { path: path.to_owned() })
}

#[async_trait]
impl Disk for NullDisk {
    async fn open(&self, path: &str, _mode: OpenMode) -> Result<Arc<dyn File>, DiskError> {
        not_found(path)
    }

    async fn rename(&self, source: &str, _target: &str) -> Result<(), DiskError> {
        not_found(source)
    }

    async fn remove(&self, path: &str) -> Result<(), DiskError> {
        not_found(path)
    }

    async fn create_dir(&self, path: &str) -> Result<(), DiskError> {
        not_found(path)
    }

    async fn list(&self, path: &str) -> Result<Vec<String>, DiskError> {
        not_found(path)
    }

    async fn sync_dir(&self, path: &str) -> Result<(), DiskError> {
        not_found(path)
    }

    async fn space(&self) -> Result<DiskSpace, DiskError> {
        Ok(DiskSpace { total: 0, free: 0 })
    }
}
