//! Gives the disk of a node to a chunk server with several disks. So each disk has its own faults, by its node's name.

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::Shared;
use mooseng_chunk::{AttachedDisk, DiskSource};
use mooseng_core::env::{Env, async_trait};
use mooseng_core::sync::Mutex;
use mooseng_sim_machine::{Simulated, lock};
use mooseng_storage::StoreConfig;
use std::sync::Arc;

/// The disk is present while [`DiskBay::run`] runs on its node. Clones share it.
#[derive(Clone)]
pub struct DiskBay {
    store: StoreConfig,
    inserted: Arc<Mutex<Option<InsertedDisk>>>,
}

#[derive(Clone)]
struct InsertedDisk {
    env: Env,
    /// Resolves when the node stops.
    removed: Shared<oneshot::Receiver<()>>,
}

impl DiskBay {
    pub fn new(store: StoreConfig) -> Self {
        Self { store, inserted: Arc::default() }
    }

    /// Inserts the disk of `env` at once, and removes it when the future is dropped.
    pub fn run(&self, env: Env) -> impl Future<Output = ()> + Send + use<> {
        let (present, removed) = oneshot::channel();
        *lock(&self.inserted) = Some(InsertedDisk { env, removed: removed.shared() });
        async move {
            let _present = present;
            std::future::pending::<()>().await;
        }
    }
}

#[async_trait]
impl DiskSource for DiskBay {
    async fn attach(&self) -> Result<AttachedDisk, String> {
        let InsertedDisk { env, removed } = lock(&self.inserted).clone().ok_or("the bay is empty")?;
        Ok(AttachedDisk {
            disk: env.shared_disk(),
            path: String::new(),
            file_system: 0,
            is_spinning: false,
            store: self.store.clone(),
            detached: removed.map(|_| "the disk was pulled".to_owned()).boxed(),
        })
    }
}
