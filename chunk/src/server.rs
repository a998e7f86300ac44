//! Starts a chunk server: its disks, heartbeats and RPC service.

mod announce;
mod config;
pub(crate) mod content;
mod disk;
mod disk_machine;
mod disk_reporter;
mod disks;
mod generation;
mod identity;
mod maintenance;
mod process;
mod rate;
mod relay;
mod repair;
mod repair_gate;
mod repair_share;
mod revocations;
mod router;
mod scrub;
pub(crate) mod service;
mod source;
mod stall;
mod supervisor;
mod uploads;

pub use config::ChunkServerConfig;
pub use source::{AttachedDisk, DiskList, DiskSource};

use disk::ChunkShared;
use disks::{DiskPhase, Disks};
use futures::channel::oneshot;
use futures::future::{BoxFuture, join};
use mooseng_core::env::Env;
use mooseng_net::proto::chunk::ChunkHandler;
use mooseng_net::proto::support::SupportHandler;
use mooseng_net::proto::upgrade::ProcessHandler;
use mooseng_net::rpc;
use mooseng_storage::{StorageError, StoreError};
use std::sync::Arc;

/// The store's directory, inside the data directory.
const STORE: &str = "store";

/// A startup failure, as one line for the operator.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct ChunkServerError(pub String);

/// Serves until the machine stops; returns only if it cannot start.
#[inline(never)]
pub fn run(env: Env, config: ChunkServerConfig) -> BoxFuture<'static, Result<(), ChunkServerError>> {
    // Without the box, each crate that awaits the server would compile it again.
    Box::pin(start_and_serve(env, config))
}

async fn start_and_serve(env: Env, mut config: ChunkServerConfig) -> Result<(), ChunkServerError> {
    config.check().map_err(ChunkServerError)?;
    let own = match config.disks {
        None => Some(identity::load_or_create(&env, &config).await?),
        Some(_) => None,
    };
    config.rpc.cluster = own.map(|identity| identity.cluster).or(config.cluster);
    config.channel.cluster = config.rpc.cluster;
    let disks = Arc::new(Disks::new(env.clone(), config));
    let config = &disks.config;
    let (listens, listening) = oneshot::channel();
    env.spawn("announce", announce::announce(disks.clone(), listening));
    if let Some(identity) = own {
        let disk = ChunkShared::open(&disks, env.clone(), config.clone(), identity, None).await?;
        disks.set(config.server, DiskPhase::Open(disk));
    }
    let listener =
        env.net().listen(&config.address).await.map_err(|error| ChunkServerError(error.to_string()))?;
    for (_, phase) in disks.phases() {
        if let DiskPhase::Open(disk) = phase {
            disk.log_ready();
        }
    }
    if let Some(list) = &config.disks {
        supervisor::start(disks.clone(), list.clone());
    }
    // The announcer may have stopped waiting.
    let _ = listens.send(());
    let mut admission = rpc::Admission::new(&config.rpc);
    admission.revoked = disks.revoked.clone();
    let service = router::DiskRouter { disks: disks.clone() };
    let support = SupportHandler::new(config.process.diagnostics.clone());
    let services = (ChunkHandler::new(service.clone()), (ProcessHandler::new(service), support));
    join(rpc::serve(env, listener, services, config.rpc, admission), process::ask_for_restart(&disks)).await;
    Ok(())
}

/// Whether the store has stopped permanently, which also halts its disk. Failing to open a file is not
/// fatal: the error may be transient.
fn is_fatal(error: &StoreError) -> bool {
    matches!(error, StoreError::Storage(StorageError::Stopped { .. }))
}
