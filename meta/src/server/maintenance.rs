//! The leader's maintenance loop. Each round deletes the parts of garbage slices, scans a chunk server's
//! inventory, and rebuilds lost parts, as planned by [`crate::collect`] and [`crate::repair`]. Garbage status
//! and part locations are committed to the log, so overlapping leaders do no harm.

mod scan;

use super::MetaServer;
use super::chunk_servers::leads;
use crate::collect::GarbageCollector;
use crate::command::{CommandKind, Reply};
use crate::files::FileServiceHandle;
use crate::inventory::{self, StrayTracker};
use crate::registry::ServerLiveness;
use crate::repair::{self, Failures, Order, RepairLimits, SliceCounts};
use crate::state::State;
use futures::future::{join_all, select};
use mooseng_core::env::{Address, Clock, Env, sleep};
use mooseng_core::event::Event;
use mooseng_core::id::{PartId, ServerId, SliceId};
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use mooseng_net::convert::PARTS_MAX;
use mooseng_net::proto::chunk::{
    ChunkClient, DeletePartsRequest, PartName, PartOutcome, PartSource, RebuildMark, RebuildPartRequest,
};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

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
    /// Max slices checked and parts rebuilt per round.
    pub repair: RepairLimits,
    /// Timeout of all calls to chunk servers except rebuilds.
    pub call_timeout: Duration,
    pub rebuild_timeout: Duration,
}

impl Default for MaintenanceConfig {
    fn default() -> Self {
        Self {
            pause: Duration::from_millis(500),
            garbage_max: 1_024,
            grace: Duration::from_secs(10),
            inventory_max: PARTS_MAX as u32,
            repair: RepairLimits { slices_max: 20_000, orders_max: 32 },
            call_timeout: Duration::from_secs(5),
            rebuild_timeout: Duration::from_secs(60),
        }
    }
}

/// This leader's maintenance statistics, for status replies.
#[derive(Clone, Copy, Default)]
pub(super) struct MaintenanceProgress {
    /// The result of the last complete pass over all slices.
    pub(super) counts: Option<SliceCounts>,
    /// The number of parts rebuilt.
    pub(super) repaired: u64,
}

/// The position of the inventory scan.
#[derive(Default)]
struct ScanCursor {
    server: Option<ServerId>,
    /// The scan continues after this part.
    after: Option<PartId>,
    /// When the scan of this server began.
    begun: Instant,
    strays: StrayTracker,
}

impl ScanCursor {
    fn go_to(&mut self, server: Option<ServerId>, now: Instant) {
        (self.server, self.after, self.begun) = (server, None, now);
    }
}

/// The state carried from one round to the next.
#[derive(Default)]
struct Cursor {
    collector: GarbageCollector,
    scan: ScanCursor,
    repair: Option<SliceId>,
    failures: Failures,
    /// The counts of the current pass so far.
    counts: SliceCounts,
    /// The number of unreadable slices in the last round, to log only changes.
    lost: usize,
}

pub(super) async fn run<E: Env>(server: Arc<MetaServer<E>>) {
    let mut cursor = Cursor::default();
    loop {
        sleep(&server.env, server.config.maintenance.pause).await;
        let Ok(handle) = server.group() else { continue };
        let Ok((view, state)) = handle.copy().await else { continue };
        if !leads(&view) {
            cursor = Cursor::default();
            server.with_progress(|progress| *progress = MaintenanceProgress::default());
            continue;
        }
        server.with_registry(|registry| registry.lead(view.answer.term, server.env.clock().now()));
        let round = MaintenanceRound { server: &server, handle, state, term: view.answer.term };
        round.collect(&mut cursor.collector).await;
        round.scan_inventory(&mut cursor.scan).await;
        round.repair(&mut cursor).await;
    }
}

fn name(part: PartId, incarnation: u64) -> PartName {
    PartName { slice: part.slice.raw(), index: u32::from(part.index), incarnation }
}

/// One round of maintenance, on a copy of the state.
struct MaintenanceRound<'a, E: Env> {
    server: &'a MetaServer<E>,
    handle: FileServiceHandle,
    state: State,
    term: u64,
}

impl<E: Env> MaintenanceRound<'_, E> {
    fn now(&self) -> Instant {
        self.server.env.clock().now()
    }

    fn is_alive(&self, server: ServerId) -> bool {
        self.state.chunk_server(server).is_some()
            && self.server.with_registry(|registry| registry.liveness(server, self.now()))
                == ServerLiveness::Alive
    }

    fn client(&self, server: ServerId) -> Option<ChunkClient<E>> {
        let record = self.state.chunk_server(server)?;
        Some(ChunkClient::new(self.server.channels.to(&Address::new(record.address.to_string()))))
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
        client.delete(&DeletePartsRequest { server: server.0, parts, mark }, deadline).await.is_ok()
    }

    async fn repair(&self, cursor: &mut Cursor) {
        let registry = self.server.with_registry(|registry| registry.clone());
        let (limits, now) = (self.server.config.maintenance.repair, self.now());
        cursor.failures.expire(now);
        let plan = repair::plan(&self.state, &registry, &cursor.failures, now, cursor.repair, limits);
        cursor.repair = plan.next;
        cursor.counts.add(plan.counts);
        if plan.next.is_none() {
            let counts = std::mem::take(&mut cursor.counts);
            self.server.with_progress(|progress| progress.counts = Some(counts));
            // Drop the damage reports for parts that are no longer assigned to their server.
            let is_stale = |part, server| !inventory::is_assigned(&self.state, part, server);
            self.server.with_registry(|registry| registry.forget(is_stale));
        }
        let count = plan.lost.len();
        if count != cursor.lost
            && let Some(slice) = plan.lost.first()
        {
            probe!("a slice has too few parts to be read");
            let text = format!("{count} slices have too few parts to be read, {slice} among them");
            self.server.env.note(Event::Note(text));
        }
        cursor.lost = count;
        let rebuilds = join_all(plan.orders.iter().map(|order| self.rebuild(order)));
        let (rebuilt, _) = select(pin!(rebuilds), pin!(self.keep_counting())).await.factor_first();
        cursor.failures.record(&plan.orders, &rebuilt, self.now());
    }

    /// Keeps the number of unavailable slices current. A rebuild may wait a minute for a server that has just failed.
    async fn keep_counting<T>(&self) -> T {
        let config = &self.server.config.maintenance;
        let (mut from, mut unavailable) = (None, 0);
        loop {
            sleep(&self.server.env, config.pause).await;
            let registry = self.server.with_registry(|registry| registry.clone());
            let plan =
                repair::plan(&self.state, &registry, &Failures::default(), self.now(), from, config.repair);
            (from, unavailable) = (plan.next, unavailable + plan.counts.unavailable);
            if from.is_none() {
                let unavailable = std::mem::take(&mut unavailable);
                self.server.with_progress(|progress| {
                    progress.counts = progress.counts.map(|counts| SliceCounts { unavailable, ..counts });
                });
            }
        }
    }

    /// Rebuilds a part on the target server, then commits its location. Returns whether the rebuild
    /// succeeded.
    async fn rebuild(&self, order: &Order) -> bool {
        let Some(client) = self.client(order.target) else { return false };
        let address =
            |server: ServerId| self.state.chunk_server(server).map(|record| record.address.to_string());
        let source = |(index, server): &(u8, ServerId)| {
            address(*server).map(|address| PartSource { index: u32::from(*index), address })
        };
        let request = RebuildPartRequest {
            server: order.target.0,
            slice: order.slice.slice.raw(),
            index: u32::from(order.index),
            class: order.slice.class.to_raw(),
            slice_length: order.slice.length,
            sources: order.from.iter().filter_map(source).collect(),
        };
        let deadline = self.now() + self.server.config.maintenance.rebuild_timeout;
        let reply = client.rebuild(&request, deadline).await;
        let rebuilt = reply.is_ok_and(|reply| reply.outcome == PartOutcome::Done as i32);
        if !plant!("part-moved-before-rebuild", rebuilt, true) {
            probe!("a part could not be rebuilt");
            return false;
        }
        let (slice, index, source) = (order.slice.slice, order.index, order.source);
        let moved = CommandKind::MovePart { slice, index, source, target: Some(order.target) };
        let stays = source == Some(order.target);
        if stays || matches!(self.handle.propose(moved).await, Ok((Reply::Done, _))) {
            self.server.with_progress(|progress| progress.repaired += 1);
            let part = PartId { slice, index };
            self.server.with_registry(|registry| {
                registry.clear_damage(part, order.target);
                source.into_iter().for_each(|source| registry.clear_damage(part, source));
            });
        }
        true
    }
}
