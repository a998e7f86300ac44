//! One open disk: its store, its keys, its limits and its background tasks. It knows no other disk.

use super::disk_machine::Halted;
use super::disks::{DiskPhase, Disks};
use super::generation::Generation;
use super::rate::Rate;
use super::repair_gate::RepairGate;
use super::revocations::StoredRevocations;
use super::uploads::Uploads;
use super::{ChunkServerConfig, ChunkServerError, identity, maintenance, scrub};
use crate::keys::CapabilityKeys;
use crate::rebuilt::RecentRebuilds;
use mooseng_core::env::{Env, Progress};
use mooseng_core::event::Event;
use mooseng_core::random::Rng;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_net::proto::exports::ServerKeys;
use mooseng_net::rpc;
use mooseng_storage::{Identity, Store};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

/// State shared by the tasks and calls of one disk.
pub(super) struct ChunkShared {
    pub(super) env: Env,
    /// The settings of the process, with this disk's number, path and store.
    pub(super) config: ChunkServerConfig,
    pub(super) identity: Identity,
    /// `None` if a halt stops the process.
    pub(super) halted: Option<Halted>,
    pub(super) generation: Generation,
    pub(super) revocations: Mutex<StoredRevocations>,
    pub(super) store: Store,
    pub(super) uploads: Uploads,
    pub(super) repair_gate: RepairGate,
    pub(super) scrub_rate: Rate,
    /// Channels to the sources of rebuilds.
    pub(super) sources: rpc::Channels,
    /// Advances when a call ends that has had to wait. Then the disk is slow, but does not hang.
    pub(super) slow_calls: Progress,
    /// Advances while rebuilds read from their sources.
    pub(super) rebuild_reads: Progress,
    pub(super) rebuilt: Mutex<RecentRebuilds>,
    pub(super) keys: Mutex<CapabilityKeys>,
    /// Chosen at random whenever the disk is opened.
    pub(super) incarnation: u64,
    /// Why the disk refused a new file at the last check.
    pub(super) write_error: Mutex<Option<String>>,
    /// Whether the disk hangs.
    pub(super) is_stalled: AtomicBool,
    pub(super) scrubs: AtomicU64,
    pub(super) scrubbed_bytes: AtomicU64,
    /// When the first scrub pass began, since 1970.
    pub(super) scrub_began_seconds: AtomicU64,
    /// When the last scrub pass ended, since 1970; 0 if none has.
    pub(super) scrub_ended_seconds: AtomicU64,
}

impl ChunkShared {
    /// Logs that the disk is ready. Call this only once the process listens.
    pub(super) fn log_ready(&self) {
        self.env.note(Event::Info(format!(
            "{} stores {} parts",
            self.config.server,
            self.store.usage().parts
        )));
    }

    /// Opens the store on the disk of `env`, and starts its tasks. Reports the progress to `disks`.
    pub(super) async fn open(
        disks: &Disks,
        env: Env,
        config: ChunkServerConfig,
        identity: Identity,
        halted: Option<Halted>,
    ) -> Result<Arc<Self>, ChunkServerError> {
        let generation = Generation::load(&env, disks.generation.clone()).await;
        let revocations = Mutex::new(StoredRevocations::load(&env).await);
        let progress = |percent| _ = disks.set(identity.server, DiskPhase::Opening { percent });
        progress(0);
        let store = identity::open_store(&env, &config, &progress).await?;
        let disk = Arc::new(Self {
            env: env.clone(),
            repair_gate: RepairGate::new(config.repair_bytes_per_second, config.repair_share_percent),
            scrub_rate: Rate::new("scrub.rate", config.scrub_bytes_per_second),
            sources: disks.sources.clone(),
            uploads: Uploads::new(store.clone(), &config, disks.count.clone()),
            config,
            identity,
            halted,
            generation,
            revocations,
            store,
            slow_calls: Progress::default(),
            rebuild_reads: Progress::default(),
            rebuilt: Mutex::default(),
            keys: Mutex::default(),
            incarnation: env.rng("chunk server life", env.clock().now().as_nanos()).word(),
            write_error: Mutex::default(),
            is_stalled: AtomicBool::new(false),
            scrubs: AtomicU64::new(0),
            scrubbed_bytes: AtomicU64::new(0),
            scrub_began_seconds: AtomicU64::new(0),
            scrub_ended_seconds: AtomicU64::new(0),
        });
        if disk.config.metadata.is_empty() {
            disk.keys.lock().update(&ServerKeys::default(), Instant::ZERO);
        }
        env.spawn("scrub", scrub::run(disk.clone()));
        env.spawn("compact", maintenance::compact(disk.clone()));
        env.spawn("expire uploads", maintenance::expire_uploads(disk.clone()));
        if let Some(pause) = disk.config.write_check_pause {
            env.spawn("check writes", maintenance::check_writes(disk.clone(), pause));
        }
        Ok(disk)
    }
}
