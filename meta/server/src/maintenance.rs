//! The leader's maintenance loop. Each round counts the slices that lack parts, and starts the tasks that have work:
//! repair, garbage, strays, trash, and one for each inventory. None waits for another. Garbage status and part locations are
//! committed to the log, so overlapping leaders do no harm.

mod adopt;
mod backup;
mod buckets;
mod garbage;
mod health;
mod inventory;
mod leadership;
mod rebuild;
mod repair;
mod stages;
mod strays;
mod trash;
mod volumes;

pub(super) use inventory::listed_parts;
pub(super) use stages::StageTable;
pub(crate) use trash::FindEmptyTrash;

use super::chunk_servers::leads;
use super::tables::LeaderTables;
use crate::MetaServer;
use health::HealthCursor;
use leadership::Leadership;
use mooseng_core::env::{Address, sleep};
use mooseng_core::id::{GroupId, PartId, ServerId};
use mooseng_core::time::Instant;
use mooseng_meta_maintenance::registry::ServerLiveness;
use mooseng_meta_maintenance::repair::{RepairSpeed, SliceCounts};
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_state::State;
use mooseng_meta_state::command::{CommandKind, ModeChange};
use mooseng_net::convert::PARTS_MAX;
use mooseng_net::proto::chunk::{ChunkClient, DeletePartsRequest, PartName, RebuildMark, ReportBadRequest};
use std::sync::Arc;
use std::time::Duration;

/// The pause between the rounds of a task that has more work.
const BUSY_PAUSE: Duration = Duration::from_millis(10);
/// A batch of more slices than this would delay the group's task, so it runs on another thread.
const INLINE_SLICES_MAX: usize = 1_000;
/// The size of a slice's record, which determines the cost of a batch.
const SLICE_BYTES: usize = 40;
/// A call for a bucket makes several requests to its object store.
const BUCKET_TIMEOUT_FACTOR: u32 = 4;

/// The limits of one round.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MaintenanceConfig {
    /// The pause between rounds.
    pub pause: Duration,
    /// Max garbage slices or strays deleted per round.
    pub garbage_max: usize,
    /// How long the parts of garbage slices are kept, for clients that still read with an older map.
    pub grace: Duration,
    /// Max parts listed per call.
    pub inventory_max: u32,
    /// An export may keep this much on a disk without committing it, even if less is free. A mount buffers as much.
    pub uncommitted_bytes_free: u64,
    /// Max time between two listings of a bucket.
    pub listing_rest_max: Duration,
    /// Max slices counted or compared with an inventory per round.
    pub slices_max: usize,
    /// Max slices whose repair is planned per round.
    pub repair_slices_max: usize,
    /// How long a round starts new rebuilds, and how many run at once on each chunk server.
    pub repair_time: Duration,
    pub rebuilds_max: usize,
    /// Timeout of all calls to chunk servers except rebuilds.
    pub call_timeout: Duration,
    pub rebuild_timeout: Duration,
    /// How long an image stays open without a read, and a backup runs without an open image.
    pub image_idle_max: Duration,
    /// The time from one barrier of snapshots to the next, at least.
    pub barrier_spacing: Duration,
}

impl Default for MaintenanceConfig {
    fn default() -> Self {
        Self {
            pause: Duration::from_millis(500),
            garbage_max: 1_024,
            grace: Duration::from_secs(10),
            inventory_max: PARTS_MAX as u32,
            uncommitted_bytes_free: 256 << 20,
            listing_rest_max: Duration::from_secs(7 * 24 * 3_600),
            slices_max: 20_000,
            repair_slices_max: 20_000,
            repair_time: Duration::from_secs(2),
            rebuilds_max: 16,
            call_timeout: Duration::from_secs(5),
            rebuild_timeout: Duration::from_secs(60),
            image_idle_max: Duration::from_secs(60),
            barrier_spacing: Duration::from_secs(5),
        }
    }
}

/// This leader's maintenance statistics, for status replies.
#[derive(Clone, Copy, Default)]
pub(super) struct MaintenanceProgress {
    /// The result of the last complete pass over the suspects.
    pub(super) counts: Option<SliceCounts>,
    /// The number of parts rebuilt, without those that a drain or a rebalance has moved.
    pub(super) repaired: u64,
    pub(super) speed: RepairSpeed,
    /// Repairs or drains are under way, so a rebalance would wait.
    pub(super) is_repairing: bool,
    /// The parts that rebalances have moved, and their size.
    pub(super) rebalanced_parts: u64,
    pub(super) rebalanced_bytes: u64,
    /// The server that keeps failing the moves of the rebalance.
    pub(super) failing_target: Option<ServerId>,
    /// All workers should ask the group for jobs until then.
    pub(super) backlog_until: Instant,
}

/// What the loop carries from one round of a term to the next.
struct Cursor {
    leadership: Arc<Leadership>,
    health: HealthCursor,
    lost: volumes::LostSearch,
    /// The running backup, and since when this leader has had no open image of it.
    unattended: Option<(u64, Instant)>,
}

pub(super) async fn run(server: Arc<MetaServer>, group: GroupId) {
    let tables = server.tables(group);
    let mut cursor: Option<Cursor> = None;
    for number in 0.. {
        sleep(&server.env, server.config.maintenance.pause).await;
        if !server.is_due(group, number) {
            continue;
        }
        server.backups.close_idle_images(group).await;
        tables.volume_images.lock().close_idle(&server.env);
        let Ok(handle) = server.replicas.serving(group) else { continue };
        let Ok((view, state)) = handle.copy().await else { continue };
        let term = view.answer.term;
        if cursor.take_if(|cursor| !leads(&view) || cursor.leadership.term != term).is_some() {
            tables.with_progress(|progress| *progress = MaintenanceProgress::default());
            *tables.stages.lock() = StageTable::default();
            *tables.tolerance.lock() = Default::default();
        }
        if !leads(&view) {
            continue;
        }
        tables.with_registry(|registry| registry.lead_group(group, term, server.now()));
        let Cursor { leadership, health, lost, unattended } = cursor.get_or_insert_with(|| Cursor {
            leadership: Arc::new(Leadership::new(server.clone(), group, term, handle)),
            health: HealthCursor::default(),
            lost: volumes::LostSearch::default(),
            unattended: None,
        });
        let round = leadership.round_on(Arc::new(state));
        round.forget_stale_damage(health);
        round.start_inventories();
        round.start_listings();
        round.start_repair();
        server.history.maintain_snapshots(round.handle, &round.state, term);
        if round.state.backups.may_delete_parts() {
            round.start_garbage();
            round.start_strays();
        }
        if group == GroupId::ROOT {
            round.limit_trash();
        }
        round.start_stages(&view);
        round.start_purge(view);
        round.count(health, lost).await;
        round.repair_across_regions(lost).await;
        // The other groups copy the modes of the chunk servers.
        if group == GroupId::ROOT {
            round.count_down().await;
            round.end_abandoned_seals().await;
            round.release_points().await;
            round.end_backups().await;
        }
        round.abort_abandoned_backup(unattended).await;
    }
}

pub(super) fn name(part: PartId) -> PartName {
    PartName { slice: part.slice.raw(), index: u32::from(part.index), incarnation: 0 }
}

/// Has a server read a part, and compare its checksums.
pub(super) fn verify_request(part: PartId, server: ServerId) -> ReportBadRequest {
    let index = part.index.into();
    ReportBadRequest { server: server.0, slice: part.slice.raw(), index, leaf: 0, capability: 0 }
}

/// One round of maintenance, on a copy of the state.
struct MaintenanceRound<'a> {
    server: &'a MetaServer,
    config: &'a MaintenanceConfig,
    tables: &'a LeaderTables,
    handle: &'a FileServiceHandle,
    leadership: &'a Arc<Leadership>,
    state: Arc<State>,
}

impl MaintenanceRound<'_> {
    fn now(&self) -> Instant {
        self.server.now()
    }

    /// Runs a job that visits one batch of slices.
    async fn compute<T: Send + 'static>(&self, job: impl FnOnce(&State) -> T + Send + 'static) -> T {
        let slices = self.state.data.live().len().min(self.config.slices_max);
        if slices <= INLINE_SLICES_MAX {
            return job(&self.state);
        }
        let state = self.state.clone();
        self.server.env.compute(slices * SLICE_BYTES, move || job(&state)).await
    }

    fn server_of_bucket(&self, bucket: ServerId) -> Option<(ServerId, Address)> {
        self.tables.with_registry(|registry| registry.buckets.server_of(bucket, self.now()))
    }

    fn is_alive(&self, server: ServerId) -> bool {
        if server.is_bucket() {
            return self.server_of_bucket(server).is_some();
        }
        self.state.disks.get(server).is_some()
            && self.tables.with_registry(|registry| registry.liveness(server, self.now()))
                == ServerLiveness::Alive
    }

    fn client(&self, server: ServerId) -> Option<ChunkClient> {
        if server.is_bucket() {
            let (process, address) = self.server_of_bucket(server)?;
            return Some(ChunkClient::new(self.server.channels.to_server(&address, process)));
        }
        let record = self.state.disks.get(server)?;
        Some(ChunkClient::new(
            self.server.channels.to_server(&Address::new(record.address.to_string()), record.process),
        ))
    }

    /// Records in the log how much is left of each maintenance period.
    async fn count_down(&self) {
        let countdowns = self.tables.with_registry(|registry| {
            registry.observe_maintenance(&self.state, self.now());
            registry.countdowns(&self.state, self.now())
        });
        for (server, left) in countdowns {
            // If the proposal fails, the next round repeats it.
            let change = ModeChange::CountDown(left);
            let _ = self.handle.propose(CommandKind::ServerMode { server, change }).await;
        }
    }

    /// Returns servers to service whose retirement was refused, timed out, or began under another leader.
    async fn end_abandoned_seals(&self) {
        let Some(_idle) = self.tables.changing_modes.try_lock() else { return };
        let change = ModeChange::Unseal { map_index: self.state.applied() };
        let sealed = self.state.disks.modes().filter(|(_, mode)| mode.sealed != 0);
        for server in sealed.map(|(server, _)| server).collect::<Vec<_>>() {
            // If the proposal fails, the next round repeats it.
            let _ = self.handle.propose(CommandKind::ServerMode { server, change }).await;
        }
    }

    /// Deletes parts on a server. Returns whether it has replied.
    async fn delete(&self, server: ServerId, parts: &[PartId], mark: Option<RebuildMark>) -> bool {
        if !self.state.backups.may_delete_parts() {
            return false;
        }
        let Some(client) = self.client(server) else { return false };
        let parts = parts.iter().map(|part| name(*part)).collect();
        let request =
            DeletePartsRequest { server: server.0, parts, mark, generation: self.state.backups.generation() };
        client.delete(&request, self.deadline(server)).await.is_ok()
    }

    fn deadline(&self, server: ServerId) -> Instant {
        let factor = if server.is_bucket() { BUCKET_TIMEOUT_FACTOR } else { 1 };
        self.now() + self.config.call_timeout * factor
    }
}
