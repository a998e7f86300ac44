//! Checks the identity of the data directory and opens its store.

use super::{ChunkServerConfig, ChunkServerError, STORE};
use mooseng_core::env::{Address, Env};
use mooseng_core::event::Event;
use mooseng_core::id::ClusterId;
use mooseng_net::discovery;
use mooseng_net::rpc::Channel;
use mooseng_storage::{Identity, Role, StorageError, Store};

impl From<StorageError> for ChunkServerError {
    fn from(error: StorageError) -> Self {
        Self(error.to_string())
    }
}

/// Reads the data directory's identity, if it has one. Refuses another server's directory.
pub(super) async fn load(
    env: &Env,
    config: &ChunkServerConfig,
) -> Result<Option<Identity>, ChunkServerError> {
    match Identity::read(env, "", Role::Chunks).await {
        Ok(identity) => identity.check(config.server, config.cluster).map(Some).map_err(ChunkServerError),
        Err(StorageError::Absent { .. }) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

/// Like [`load`], but formats an empty directory. The owner of the process has checked that it may.
pub(super) async fn load_or_create(
    env: &Env,
    config: &ChunkServerConfig,
) -> Result<Identity, ChunkServerError> {
    if let Some(identity) = load(env, config).await? {
        return Ok(identity);
    }
    let cluster = match config.cluster {
        Some(cluster) => cluster,
        None if config.metadata.is_empty() => {
            return Err(ChunkServerError(
                "metadata: required when the data directory is empty; list the metadata servers".into(),
            ));
        }
        None => ask_cluster(env, config).await,
    };
    let identity = Identity { cluster, server: config.server };
    identity.format(env, "", Role::Chunks).await?;
    Ok(identity)
}

async fn ask_cluster(env: &Env, config: &ChunkServerConfig) -> ClusterId {
    let connect = |address: &Address| Channel::new(env, address.clone(), config.channel);
    let servers: Vec<Channel> = config.metadata.iter().map(connect).collect();
    let log = |last: &str| {
        let server = config.server;
        let line = format!("{server} is waiting for the cluster ID from a metadata server; {last}");
        env.note(Event::Note(line));
    };
    discovery::ask_cluster(env, &servers, log).await
}

/// Opens the store, creating it if absent. If an earlier store was lost, the inventory shows that its parts
/// are missing.
pub(super) async fn open_store(
    env: &Env,
    config: &ChunkServerConfig,
    progress: &(dyn Fn(u32) + Sync),
) -> Result<Store, ChunkServerError> {
    match Store::open_with_progress(env, STORE, config.store.clone(), progress).await {
        Ok((store, _)) => Ok(store),
        Err(StorageError::Absent { .. }) => {
            env.note(Event::Info(format!("{} has no chunk store yet: creating one", config.server)));
            Store::format(env, STORE, &config.store).await?;
            Ok(Store::open(env, STORE, config.store.clone()).await?.0)
        }
        Err(error) => Err(error.into()),
    }
}
