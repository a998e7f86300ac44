//! The leader's maintenance loop. Each round deletes the parts of garbage slices, scans a chunk server's
//! inventory, and rebuilds lost parts, as planned by [`mooseng_meta_maintenance::collect`] and [`mooseng_meta_maintenance::repair`]. Garbage status
//! and part locations are committed to the log, so overlapping leaders do no harm.

mod adopt;
mod backup;
mod health;
mod rebuild;
mod scan;

pub(super) use scan::page;

use super::chunk_servers::leads;
use super::tables::LeaderTables;
use crate::MetaServer;
use backup::BackupCursor;
use futures::future::{join_all, select};
use health::HealthCursor;
use mooseng_core::env::{Address, sleep};
use mooseng_core::id::{GroupId, PartId, ServerId};
use mooseng_core::time::Instant;
use mooseng_core::{limit, probe};
use mooseng_meta_maintenance::collect::GarbageCollector;
use mooseng_meta_maintenance::inventory::StrayTracker;
use mooseng_meta_maintenance::registry::ServerLiveness;
use mooseng_meta_maintenance::repair::{Failures, RebalancePass, RepairPass, RepairSpeed, SliceCounts};
use mooseng_meta_service::FileServiceHandle;
use mooseng_meta_state::State;
use mooseng_meta_state::command::{CommandKind, ModeChange};
use mooseng_net::convert::PARTS_MAX;
use mooseng_net::proto::chunk::{ChunkClient, DeletePartsRequest, PartName, RebuildMark};
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// The pause between rounds while repairs are waiting.
const BUSY_PAUSE: Duration = Duration::from_millis(10);
/// Max inventory pages of one chunk server in a row. A hostile server's inventory may never end.
const TURN_PAGES_MAX: u32 = 64;

/// The limits of one round.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MaintenanceConfig {
    /// The pause between rounds.
    pub pause: Duration,
    /// Max garbage slices deleted per round.
    pub garbage_max: usize,
    /// How long the parts of garbage slices are kept, for clients that still read with an older map.
    pub grace: Duration,
    /// Max parts listed per round.
    pub inventory_max: u32,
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
}

impl Default for MaintenanceConfig {
    fn default() -> Self {
        Self {
            pause: Duration::from_millis(500),
            garbage_max: 1_024,
            grace: Duration::from_secs(10),
            inventory_max: PARTS_MAX as u32,
            slices_max: 20_000,
            repair_slices_max: 20_000,
            repair_time: Duration::from_secs(2),
            rebuilds_max: 16,
            call_timeout: Duration::from_secs(5),
            rebuild_timeout: Duration::from_secs(60),
            image_idle_max: Duration::from_secs(60),
        }
    }
}

/// This leader's maintenance statistics, for status replies.
#[derive(Clone, Copy, Default)]
pub(super) struct MaintenanceProgress {
    /// The result of the last complete pass over all slices.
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
}

/// The position of the inventory scan.
#[derive(Default)]
struct ScanCursor {
    server: Option<ServerId>,
    /// The scan continues after this part.
    after: Option<PartId>,
    /// When the scan of this server began.
    begun: Instant,
    /// The pages read in this server's turn.
    pages: u32,
    /// The scan of this server has found a stray part.
    has_strays: bool,
    /// `after`, `begun` and `has_strays` of the scans that continue in their server's next turn.
    paused: BTreeMap<ServerId, (Option<PartId>, Instant, bool)>,
    strays: StrayTracker,
}

impl ScanCursor {
    fn go_to(&mut self, server: Option<ServerId>, now: Instant) {
        let paused = server.and_then(|server| self.paused.remove(&server));
        (self.after, self.begun, self.has_strays) = paused.unwrap_or((None, now, false));
        (self.server, self.pages) = (server, 0);
    }

    /// Counts a page of an unfinished scan. If that ends the server's turn, saves the position and returns true.
    fn pause_if_due(&mut self, server: ServerId) -> bool {
        self.pages += 1;
        let is_due = self.pages >= limit!(TURN_PAGES_MAX, 2);
        if is_due {
            self.paused.insert(server, (self.after, self.begun, self.has_strays));
        }
        is_due
    }
}

/// The state carried from one round to the next.
#[derive(Default)]
struct Cursor {
    collector: GarbageCollector,
    backup: BackupCursor,
    scan: ScanCursor,
    health: HealthCursor,
    repair: RepairPass,
    rebalance: RebalancePass,
    failures: Failures,
}

pub(super) async fn run(server: Arc<MetaServer>, group: GroupId) {
    let tables = server.tables(group);
    let (mut cursor, mut pause) = (Cursor::default(), server.config.maintenance.pause);
    for number in 0.. {
        sleep(&server.env, std::mem::replace(&mut pause, server.config.maintenance.pause)).await;
        if !server.is_due(group, number) && !cursor.repair.is_busy() && !cursor.rebalance.is_busy() {
            continue;
        }
        server.close_idle_images(group).await;
        let Ok(handle) = server.replicas.serving(group) else { continue };
        let Ok((view, state)) = handle.copy().await else { continue };
        if !leads(&view) {
            cursor = Cursor::default();
            tables.with_progress(|progress| *progress = MaintenanceProgress::default());
            continue;
        }
        tables
            .with_registry(|registry| registry.lead_group(group, view.answer.term, server.env.clock().now()));
        let round = MaintenanceRound { server: &server, tables, handle, state, term: view.answer.term };
        // The other groups copy the modes of the chunk servers.
        if group == GroupId::ROOT {
            round.count_down().await;
            round.end_abandoned_seals().await;
            round.end_backups().await;
        }
        round.abort_abandoned_backup(&mut cursor.backup).await;
        round.free_held_slices(&mut cursor.backup).await;
        round.collect(&mut cursor.collector).await;
        round.scan_inventory(&mut cursor.scan).await;
        round.count(&mut cursor.health);
        round.forget_stale_damage(&cursor.health);
        let repair = round.repair(&mut cursor.repair, &mut cursor.rebalance, &mut cursor.failures);
        select(pin!(repair), pin!(round.keep_counting(&mut cursor.health))).await;
        if cursor.repair.is_busy() || cursor.rebalance.is_busy() {
            pause = BUSY_PAUSE;
        }
    }
}

pub(super) fn name(part: PartId, incarnation: u64) -> PartName {
    PartName { slice: part.slice.raw(), index: u32::from(part.index), incarnation }
}

/// One round of maintenance, on a copy of the state.
struct MaintenanceRound<'a> {
    server: &'a MetaServer,
    tables: &'a LeaderTables,
    handle: FileServiceHandle,
    state: State,
    term: u64,
}

impl MaintenanceRound<'_> {
    fn now(&self) -> Instant {
        self.server.env.clock().now()
    }

    fn is_alive(&self, server: ServerId) -> bool {
        self.state.chunk_server(server).is_some()
            && self.tables.with_registry(|registry| registry.liveness(server, self.now()))
                == ServerLiveness::Alive
    }

    fn client(&self, server: ServerId) -> Option<ChunkClient> {
        let record = self.state.chunk_server(server)?;
        Some(ChunkClient::new(
            self.server.channels.to_server(&Address::new(record.address.to_string()), server),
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
            let _ = self
                .handle
                .propose(CommandKind::ServerMode { server, change: ModeChange::CountDown(left) })
                .await;
        }
    }

    /// Returns servers to service whose retirement was refused, timed out, or began under another leader.
    async fn end_abandoned_seals(&self) {
        let Some(_idle) = self.tables.changing_modes.try_lock() else { return };
        let change = ModeChange::Unseal { map_index: self.state.applied() };
        let sealed = self.state.server_modes().filter(|(_, mode)| mode.sealed != 0);
        for server in sealed.map(|(server, _)| server).collect::<Vec<_>>() {
            // If the proposal fails, the next round repeats it.
            let _ = self.handle.propose(CommandKind::ServerMode { server, change }).await;
        }
    }

    /// Deletes garbage slices. A slice is forgotten once all its live servers have deleted their parts. The
    /// inventory scan cleans up the other servers when they return, because any part of a forgotten slice is
    /// garbage.
    async fn collect(&self, collector: &mut GarbageCollector) {
        let config = &self.server.config.maintenance;
        let round = collector.round(&self.state, self.now(), config.grace, config.garbage_max);
        if round.slices.is_empty() {
            return;
        }
        let targets = round.parts.iter().filter(|(server, _)| self.is_alive(**server));
        let failed = join_all(targets.map(|(server, parts)| self.delete(*server, parts))).await;
        let failed: Vec<ServerId> = failed.into_iter().flatten().collect();
        if !failed.is_empty() {
            probe!("a chunk server fails to delete parts");
        }
        let slices = round.deleted(&failed);
        if !slices.is_empty() {
            // If the proposal fails, a later round finds the slices again.
            let _ = self.handle.propose(CommandKind::ForgetSlices { slices }).await;
        }
    }

    /// Deletes parts on a server. Returns the server if that fails.
    async fn delete(&self, server: ServerId, parts: &[PartId]) -> Option<ServerId> {
        let parts = parts.iter().map(|part| name(*part, 0)).collect();
        (!self.delete_named(server, parts, None).await).then_some(server)
    }

    async fn delete_named(&self, server: ServerId, parts: Vec<PartName>, mark: Option<RebuildMark>) -> bool {
        let Some(client) = self.client(server) else { return false };
        let deadline = self.now() + self.server.config.maintenance.call_timeout;
        let request =
            DeletePartsRequest { server: server.0, parts, mark, generation: self.state.generation() };
        client.delete(&request, deadline).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_scan_pauses_and_continues_in_the_next_turn() {
        let (mut scan, server) = (ScanCursor::default(), ServerId(1));
        let begun = Instant::default() + Duration::from_secs(1);
        let later = begun + Duration::from_secs(1);
        scan.go_to(Some(server), begun);
        assert_eq!((1..=TURN_PAGES_MAX).find(|_| scan.pause_if_due(server)), Some(TURN_PAGES_MAX));
        scan.go_to(Some(ServerId(2)), later);
        assert_eq!(scan.begun, later);
        scan.go_to(Some(server), later);
        assert_eq!((scan.begun, scan.pages, scan.paused.len()), (begun, 0, 0));
    }

    #[test]
    fn a_paused_scan_continues_after_its_last_part() {
        use mooseng_core::id::{SliceId, Slot};
        let last = PartId { slice: SliceId::new(0, Slot::new(1).unwrap(), 7).unwrap(), index: 1 };
        let (mut scan, server, now) = (ScanCursor::default(), ServerId(1), Instant::default());
        scan.go_to(Some(server), now);
        (scan.after, scan.has_strays) = (Some(last), true);
        assert!((0..TURN_PAGES_MAX).any(|_| scan.pause_if_due(server)));
        scan.go_to(Some(ServerId(2)), now);
        assert_eq!((scan.after, scan.has_strays), (None, false));
        scan.go_to(Some(server), now);
        assert_eq!((scan.after, scan.has_strays), (Some(last), true));
    }
}
