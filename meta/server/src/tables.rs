//! What a server keeps in memory for one group, beside the group's own task. Only a leader uses it.

use super::groups::AllowanceClaims;
use super::maintenance::{MaintenanceProgress, StageTable};
use crate::MetaServerConfig;
use crate::backup::images::ImageTable;
use crate::snapshots::SweepProgress;
use crate::volumes::VolumeImages;
use mooseng_core::extent::EXTENT_BYTES;
use mooseng_core::id::SessionId;
use mooseng_core::sync::Mutex;
use mooseng_meta_maintenance::compaction::{CompactionConfig, Planner};
use mooseng_meta_maintenance::disk_lists::ListedDisks;
use mooseng_meta_maintenance::health::{HealthCounter, ToleranceTracker};
use mooseng_meta_maintenance::registry::Registry;
use mooseng_meta_maintenance::workers::WorkerTable;
use mooseng_meta_state::owner_quota::CapReporter;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Default)]
pub(super) struct LeaderTables {
    registry: Mutex<Registry>,
    progress: Mutex<MaintenanceProgress>,
    /// The lists that the root group's leader sends, or that another leader has received.
    /// Locked after the registry, never before it.
    pub(super) disks: Mutex<ListedDisks>,
    /// As in `LeaderReport`.
    pub(super) misplaced: Mutex<BTreeMap<u32, u64>>,
    /// Only the root group uses it.
    pub(super) workers: Mutex<WorkerTable>,
    pub(super) stages: Mutex<StageTable>,
    pub(super) images: Mutex<ImageTable>,
    pub(super) volume_images: Mutex<VolumeImages>,
    pub(super) planner: Arc<Mutex<Planner>>,
    pub(super) health: Arc<Mutex<HealthCounter>>,
    pub(super) tolerance: Arc<Mutex<ToleranceTracker>>,
    /// The root group's leader holds this while it relies on a seal, and another while it copies the chunk servers.
    pub(super) changing_modes: futures::lock::Mutex<()>,
    /// The task that drives a move out of this group holds this.
    pub(super) moving_slots: futures::lock::Mutex<()>,
    pub(super) searching_deadlocks: futures::lock::Mutex<()>,
    /// The root group's leader holds this while the barrier of a backup or a restore point runs.
    pub(super) barrier_turn: Arc<futures::lock::Mutex<()>>,
    /// A cache of the sessions that this group has registered. The root group does not use it.
    pub(super) registered: Mutex<BTreeSet<SessionId>>,
    pub(super) claims: Mutex<AllowanceClaims>,
    pub(super) cap_reporter: Mutex<CapReporter>,
    pub(super) sweep: Mutex<SweepProgress>,
}

impl LeaderTables {
    pub(super) fn new(config: &MetaServerConfig) -> Self {
        let inline_bytes_urgent = config.files.inline_bytes_max / 2;
        let extents_urgent = config.files.extent_bytes_max / EXTENT_BYTES / 2;
        let planner =
            Planner::new(CompactionConfig { inline_bytes_urgent, extents_urgent, ..config.compaction });
        Self {
            registry: Mutex::new(Registry::new(config.registry)),
            planner: Arc::new(Mutex::new(planner)),
            ..Self::default()
        }
    }

    pub(super) fn with_progress<T>(&self, access: impl FnOnce(&mut MaintenanceProgress) -> T) -> T {
        access(&mut self.progress.lock())
    }

    pub(super) fn with_registry<T>(&self, access: impl FnOnce(&mut Registry) -> T) -> T {
        access(&mut self.registry.lock())
    }
}
