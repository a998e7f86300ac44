//! How the owner of a process gives it disks. The daemon passes directories, and the simulator its own disks.

use futures::future::BoxFuture;
use mooseng_core::env::{Disk, async_trait};
use mooseng_core::id::ServerId;
use mooseng_core::sync::Mutex;
use mooseng_storage::StoreConfig;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// A place where a disk is expected.
#[async_trait]
pub trait DiskSource: Send + Sync {
    /// Takes the disk for exclusive use, once no write of an earlier user can reach it. This may hang, but must not
    /// block its thread. An error is one line for the operator.
    async fn attach(&self) -> Result<AttachedDisk, String>;
}

pub struct AttachedDisk {
    pub disk: Arc<dyn Disk>,
    /// For operators.
    pub path: String,
    /// Disks with the same value share their free space; 0 means not shared.
    pub file_system: u64,
    pub is_spinning: bool,
    pub store: StoreConfig,
    /// Resolves with a reason if the disk vanishes. Dropping it releases the disk.
    pub detached: BoxFuture<'static, String>,
}

/// The disks that a running server is to have. Clones share them.
#[derive(Clone, Default)]
pub struct DiskList(Arc<Mutex<BTreeMap<ServerId, Arc<dyn DiskSource>>>>);

impl DiskList {
    /// Adds a disk, or makes the server try a failed one again. An open disk stays as it is.
    pub fn insert(&self, server: ServerId, source: Arc<dyn DiskSource>) {
        self.0.lock().insert(server, source);
    }

    /// Makes the server close a disk.
    pub fn remove(&self, server: ServerId) {
        self.0.lock().remove(&server);
    }

    pub fn numbers(&self) -> Vec<ServerId> {
        self.0.lock().keys().copied().collect()
    }

    pub(super) fn get(&self, server: ServerId) -> Option<Arc<dyn DiskSource>> {
        self.0.lock().get(&server).cloned()
    }
}

impl fmt::Debug for DiskList {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.numbers()).finish()
    }
}
