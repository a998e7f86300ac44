//! Starts a chunk server: its store, background tasks and RPC service.

mod announce;
mod config;
mod content;
mod generation;
mod identity;
mod maintenance;
mod process;
mod rate;
mod repair;
mod repair_gate;
mod repair_share;
mod revocations;
mod scrub;
mod service;
mod stall;
mod uploads;

pub use config::ChunkServerConfig;

use crate::keys::CapabilityKeys;
use crate::rebuilt::RecentRebuilds;
use futures::future::{BoxFuture, join};
use generation::Generation;
use mooseng_core::env::Env;
use mooseng_core::event::Event;
use mooseng_core::random::Rng;
use mooseng_net::proto::chunk::ChunkHandler;
use mooseng_net::proto::support::SupportHandler;
use mooseng_net::proto::upgrade::ProcessHandler;
use mooseng_net::rpc;
use mooseng_storage::{Identity, StorageError, Store, StoreError};
use rate::Rate;
use repair_gate::RepairGate;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use uploads::Uploads;

/// The store's directory, inside the data directory.
const STORE: &str = "store";

/// A startup failure, as one line for the operator.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct ChunkServerError(pub String);

/// State shared by the server's tasks.
struct ChunkShared {
    env: Env,
    config: ChunkServerConfig,
    identity: Identity,
    generation: Generation,
    store: Store,
    uploads: Uploads,
    repair_gate: RepairGate,
    scrub_rate: Rate,
    /// Channels to the sources of rebuilds.
    sources: rpc::Channels,
    rebuilt: Mutex<RecentRebuilds>,
    revoked: rpc::Revoked,
    keys: Mutex<CapabilityKeys>,
    /// Chosen at random at each start.
    incarnation: u64,
    /// Why the disk refused a new file at the last check.
    write_error: Mutex<Option<String>>,
    /// Whether the disk hangs.
    is_stalled: AtomicBool,
    scrubs: AtomicU64,
    scrubbed_bytes: AtomicU64,
    /// When the last scrub pass ended, since 1970; 0 if none has.
    scrub_ended_seconds: AtomicU64,
}

impl ChunkShared {
    fn keys(&self) -> MutexGuard<'_, CapabilityKeys> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn rebuilt(&self) -> MutexGuard<'_, RecentRebuilds> {
        self.rebuilt.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn write_error(&self) -> MutexGuard<'_, Option<String>> {
        self.write_error.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Serves until the machine stops; returns only if it cannot start.
#[inline(never)]
pub fn run(env: Env, config: ChunkServerConfig) -> BoxFuture<'static, Result<(), ChunkServerError>> {
    // Without the box, each crate that awaits the server would compile it again.
    Box::pin(start_and_serve(env, config))
}

async fn start_and_serve(env: Env, mut config: ChunkServerConfig) -> Result<(), ChunkServerError> {
    config.check().map_err(ChunkServerError)?;
    let identity = identity::load_or_create(&env, &config).await?;
    (config.rpc.cluster, config.channel.cluster) = (Some(identity.cluster), Some(identity.cluster));
    let store = identity::open_store(&env, &config).await?;
    let generation = Generation::load(&env).await;
    let listener =
        env.net().listen(&config.address).await.map_err(|error| ChunkServerError(error.to_string()))?;
    let usage = store.usage();
    env.note(Event::Info(format!("{} stores {} parts", config.server, usage.parts)));
    let rpc_config = config.rpc;
    let mut admission = rpc::Admission::new(&rpc_config);
    admission.revoked = config.revoked.clone().unwrap_or_default();
    let uploads = Uploads::new(store.clone(), &config);
    let incarnation = env.rng("chunk server life", env.clock().now().as_nanos()).word();
    let server = Arc::new(ChunkShared {
        env: env.clone(),
        repair_gate: RepairGate::new(config.repair_bytes_per_second, config.repair_share_percent),
        scrub_rate: Rate::new("scrub.rate", config.scrub_bytes_per_second),
        sources: rpc::Channels::new(env.clone(), config.channel),
        config,
        identity,
        generation,
        store,
        uploads,
        rebuilt: Mutex::default(),
        revoked: admission.revoked.clone(),
        keys: Mutex::default(),
        incarnation,
        write_error: Mutex::default(),
        is_stalled: AtomicBool::new(false),
        scrubs: AtomicU64::new(0),
        scrubbed_bytes: AtomicU64::new(0),
        scrub_ended_seconds: AtomicU64::new(0),
    });
    env.spawn("announce", announce::announce(server.clone()));
    env.spawn("scrub", scrub::run(server.clone()));
    env.spawn("compact", maintenance::compact(server.clone()));
    env.spawn("expire uploads", maintenance::expire_uploads(server.clone()));
    if let Some(pause) = server.config.write_check_pause {
        env.spawn("check writes", maintenance::check_writes(server.clone(), pause));
    }
    let service = service::ChunkService { server: server.clone() };
    let support = SupportHandler::new(server.config.process.diagnostics.clone());
    let services = (ChunkHandler::new(service.clone()), (ProcessHandler::new(service), support));
    join(rpc::serve(env, listener, services, rpc_config, admission), process::ask_for_restart(&server)).await;
    Ok(())
}

/// Whether the store has stopped permanently, which also halts the server. Failing to open a file is not
/// fatal: the error may be transient.
fn is_fatal(error: &StoreError) -> bool {
    matches!(error, StoreError::Storage(StorageError::Stopped { .. }))
}
