//! The disks of a process, and what they share. Nothing here waits for a disk.

use super::{ChunkServerConfig, ChunkShared};
use crate::bucket::Buckets;
use crate::shares::CallShares;
use mooseng_core::env::Env;
use mooseng_core::id::ServerId;
use mooseng_core::random::Rng;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_net::process::FAULT_BYTES_MAX;
use mooseng_net::proto::cluster::{DiskCondition, DiskState};
use mooseng_net::rpc::{self, Code, Status};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

/// Max stores that scan their unfinished segments at once. Each holds a whole segment in memory.
const SCANS_MAX: usize = 8;
/// A longer scan no longer counts, because its disk may hang.
const SCAN_TIME_MAX: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) enum DiskPhase {
    Opening {
        percent: u32,
    },
    /// The disk hangs before its store is read.
    Stalled,
    Open(Arc<ChunkShared>),
    Failed(String),
}

impl DiskPhase {
    pub(super) fn state(&self) -> DiskState {
        match self {
            Self::Opening { .. } => DiskState::Opening,
            Self::Open(disk) if !disk.is_stalled.load(Ordering::Relaxed) => DiskState::Serving,
            Self::Open(_) | Self::Stalled => DiskState::Stalled,
            Self::Failed(_) => DiskState::Failed,
        }
    }

    pub(super) fn condition(&self) -> DiskCondition {
        let mut condition = DiskCondition { state: self.state().into(), ..DiskCondition::default() };
        match self {
            Self::Opening { percent } => condition.opened_percent = *percent,
            Self::Stalled => {}
            Self::Open(disk) => {
                condition.scrub_began_seconds = disk.scrub_began_seconds.load(Ordering::Relaxed);
                condition.scrub_ended_seconds = disk.scrub_ended_seconds.load(Ordering::Relaxed)
            }
            Self::Failed(why) => condition.fault.push_str(&why[..why.floor_char_boundary(FAULT_BYTES_MAX)]),
        }
        condition
    }
}

pub(super) struct Disks {
    pub(super) env: Env,
    pub(super) config: ChunkServerConfig,
    /// Chosen at random at each start.
    pub(super) incarnation: u64,
    /// The newest generation that any disk has followed.
    pub(super) generation: Arc<AtomicU64>,
    /// Channels to the sources of rebuilds and relays.
    pub(super) sources: rpc::Channels,
    pub(super) relayed_bytes: AtomicUsize,
    pub(super) revoked: rpc::Revoked,
    /// Clients and servers have separate limits.
    pub(super) client_calls: Mutex<CallShares>,
    pub(super) server_calls: Mutex<CallShares>,
    /// The length of `phases`.
    pub(super) count: Arc<AtomicUsize>,
    pub(super) buckets: Buckets,
    phases: Mutex<BTreeMap<ServerId, DiskPhase>>,
    /// When each running scan began.
    scans: Mutex<BTreeMap<ServerId, Instant>>,
}

impl Disks {
    pub(super) fn new(env: Env, config: ChunkServerConfig) -> Self {
        Self {
            incarnation: env.rng("chunk server process", env.clock().now().as_nanos()).word(),
            generation: Arc::default(),
            sources: rpc::Channels::new(env.clone(), config.channel),
            relayed_bytes: AtomicUsize::new(0),
            revoked: config.revoked.clone().unwrap_or_default(),
            client_calls: Mutex::new(CallShares::new(config.rpc.clients)),
            server_calls: Mutex::new(CallShares::new(config.rpc.control)),
            count: Arc::default(),
            buckets: Buckets::default(),
            phases: Mutex::default(),
            scans: Mutex::default(),
            env,
            config,
        }
    }

    /// Returns the earlier phase.
    pub(super) fn set(&self, server: ServerId, phase: DiskPhase) -> Option<DiskPhase> {
        let mut phases = self.phases.lock();
        let earlier = phases.insert(server, phase);
        self.count.store(phases.len(), Ordering::Relaxed);
        earlier
    }

    /// Returns the last phase, so that a large store is not freed under the lock.
    pub(super) fn remove(&self, server: ServerId) -> Option<DiskPhase> {
        let mut phases = self.phases.lock();
        let last = phases.remove(&server);
        self.count.store(phases.len(), Ordering::Relaxed);
        last
    }

    /// May this disk open its store now? A store scans first, and reports progress only after that.
    pub(super) fn begin_scan(&self, server: ServerId) -> bool {
        self.set(server, DiskPhase::Opening { percent: 0 });
        let now = self.env.clock().now();
        let phases = self.phases.lock();
        let mut scans = self.scans.lock();
        scans.retain(|disk, began| {
            now < *began + SCAN_TIME_MAX
                && matches!(phases.get(disk), Some(DiskPhase::Opening { percent: 0 }))
        });
        let is_free = scans.len() < SCANS_MAX;
        if is_free {
            scans.insert(server, now);
        }
        is_free
    }

    pub(super) fn phases(&self) -> BTreeMap<ServerId, DiskPhase> {
        self.phases.lock().clone()
    }

    pub(super) fn state(&self, server: ServerId) -> Option<DiskState> {
        self.phases.lock().get(&server).map(DiskPhase::state)
    }

    pub(super) fn are_several(&self) -> bool {
        self.count.load(Ordering::Relaxed) > 1
    }

    /// Replaces 0 by the number of the only disk.
    pub(super) fn or_only(&self, server: u64) -> u64 {
        if server != 0 || self.are_several() {
            return server;
        }
        self.phases.lock().keys().next().map_or(0, |only| only.0)
    }

    /// Rejects requests for a disk that is elsewhere, such as one of the previous owner of this address.
    pub(super) fn find(&self, server: u64) -> Result<Arc<ChunkShared>, Status> {
        let why = match self.phases.lock().get(&ServerId(server)) {
            Some(DiskPhase::Open(disk)) => return Ok(disk.clone()),
            Some(DiskPhase::Opening { .. }) => "is being opened",
            Some(DiskPhase::Stalled) => "hangs",
            Some(DiskPhase::Failed(_)) => "has failed",
            None => {
                let line = format!("server: this is {}, which has no disk {server}", self.config.server);
                return Err(Status::new(Code::NotHere, line));
            }
        };
        Err(Status::new(Code::Unavailable, format!("disk {server} {why}")))
    }
}
