//! The model of the maintenance loop. Whenever the leader has planned repairs, the model replays the time since its
//! last plan: the rebuilds, the pause, and the next round up to this plan.

use super::super::passes::{FailureHistory, Passes};
use super::super::rebalance::Rebalancing;
use super::super::rules::{View, located, part_bytes};
use super::super::{Checked, ensure, same, same_each};
use super::chunk_server::address;
use super::scan::Scans;
use super::transcript::{Entry, Request, Transcript, rounded};
use mooseng_core::id::{PartId, ServerId, SliceId};
use mooseng_core::time::Instant;
use mooseng_meta_maintenance::collect::GarbageCollector;
use mooseng_meta_maintenance::inventory::is_assigned;
use mooseng_meta_maintenance::registry::{Registry, ServerLiveness};
use mooseng_meta_maintenance::repair::{Order, Reason, RepairRound, SliceCounts};
use mooseng_meta_server::MaintenanceConfig;
use mooseng_meta_state::State;
use mooseng_meta_state::command::{BackupCommand, CommandKind, ModeChange};
use mooseng_net::proto::admin::{RebalanceReport, RebalanceState};
use mooseng_net::proto::chunk::{
    DeletePartsRequest, PartName, PartOutcome, PartSource, RebuildMark, RebuildPartRequest,
};
use mooseng_net::proto::cluster::SlicesStatus;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const BUSY_PAUSE: Duration = Duration::from_millis(10);

/// What the leader should remember. A restart forgets it.
#[derive(Default)]
pub(super) struct LoopModel {
    pub(super) scans: Scans,
    /// The incarnation of the server in which each damage was found.
    pub(super) damage: BTreeMap<(PartId, ServerId), u64>,
    collector: GarbageCollector,
    maintenance_clocks: Option<Registry>,
    backups_seen: BTreeMap<u64, Instant>,
    next_held: Option<SliceId>,
    failures: FailureHistory,
    passes: Passes,
    rebalancing: Rebalancing,
    /// The time and the orders of the last plan, and whether they belong to a rebalance.
    planned: Option<(Instant, Vec<Order>, bool)>,
    /// The slice and the target of each of those orders that was planned in the pause after repeated failures.
    paused: BTreeSet<(SliceId, ServerId)>,
    is_repairing: bool,
    /// The reason and the size of each part that was rebuilt.
    rebuilt: Vec<(Reason, u64)>,
    /// The health of each slice, and the number of rounds without rebuilds for which it has not changed.
    health: (Vec<(SliceId, SliceCounts)>, usize),
    /// Set once the leader has had time to count all slices.
    counts: Option<SliceCounts>,
}

/// One replay. `now` follows the leader from call to call.
pub(super) struct Replay<'a> {
    pub(super) model: &'a mut LoopModel,
    pub(super) transcript: &'a mut Transcript,
    pub(super) config: MaintenanceConfig,
    pub(super) view: View<'a>,
    pub(super) now: Instant,
}

impl LoopModel {
    pub(super) fn check(
        &mut self,
        transcript: &mut Transcript,
        config: MaintenanceConfig,
        round: &RepairRound<'_>,
    ) -> Checked {
        let view = View { state: round.state, registry: round.registry, now: round.now };
        let now = transcript.entries.first().map_or(rounded(round.now), |first| first.start);
        let mut replay = Replay { model: self, transcript, config, view, now };
        replay.finish_last_round()?;
        replay.count_down()?;
        replay.end_backups()?;
        replay.collect()?;
        replay.scan()?;
        ensure!(
            replay.transcript.entries.is_empty(),
            "the model does not expect {:?}",
            replay.transcript.entries[0]
        );
        same("the time of the plan", rounded(round.now), replay.now)?;
        self.count(view, config.slices_max);
        self.check_registry(view)?;
        self.failures.expire(view.now);
        let repairs = self.passes.begin(view, &self.failures, config.repair_slices_max);
        self.is_repairing = !self.passes.is_idle();
        let moves = (!self.is_repairing)
            .then(|| self.rebalancing.begin(view, &self.failures, config.repair_slices_max));
        let (orders, are_moves) = moves.flatten().map_or((repairs, false), |moves| (moves, true));
        if !are_moves {
            self.rebalancing.skip_round();
        }
        let keys = orders.iter().map(|order| (order.slice.slice, order.target));
        self.paused =
            keys.filter(|&(slice, target)| self.failures.is_paused_again(slice, target, view.now)).collect();
        self.health.1 *= usize::from(orders.is_empty());
        same("the batch", round.batch, (self.passes.from, self.passes.next))?;
        same_each("an order", round.orders, &self.planned.insert((rounded(view.now), orders, are_moves)).1)
    }

    fn count(&mut self, view: View<'_>, slices_max: usize) {
        let health =
            view.state.slices_from(None).map(|info| (info.slice, view.count(Some(info.slice), 1).counts));
        let health = Vec::from_iter(health);
        let rounds = if health == self.health.0 { self.health.1 + 1 } else { 0 };
        self.counts =
            (rounds > 2 * health.len().div_ceil(slices_max)).then(|| view.count(None, health.len()).counts);
        self.health = (health, rounds);
    }

    /// The leader may forget the damage of a part that is no longer assigned, and must do so when it counts.
    fn check_registry(&mut self, view @ View { state, registry, .. }: View<'_>) -> Checked {
        self.damage.retain(|&(part, server), _| {
            registry.is_damaged(part, server) || is_assigned(state, part, server)
        });
        let deleted = self.damage.keys().find(|(part, _)| state.slice(part.slice).is_none());
        ensure!(self.counts.is_none() || deleted.is_none(), "the damage of {deleted:?} is never forgotten");
        for info in state.slices_from(None) {
            for key in located(&info).map(|(index, server)| (PartId { slice: info.slice, index }, server)) {
                same(
                    "the damage",
                    (key, registry.is_damaged(key.0, key.1)),
                    (key, self.damage.contains_key(&key)),
                )?;
            }
        }
        view.servers().try_for_each(|server| {
            same(
                "a scan was clean",
                !registry.may_hold_moved_parts(server, 1),
                self.scans.clean.contains(&server),
            )
        })
    }

    pub(super) fn check_slices(&self, status: Option<SlicesStatus>) -> Checked {
        let Some(expected) = self.counts else { return Ok(()) };
        let SlicesStatus { live, under_replicated, at_risk, lost, unavailable, repaired, .. } =
            status.ok_or("the slices are not counted")?;
        same("the counts", SliceCounts { live, under_replicated, at_risk, unavailable, lost }, expected)?;
        let repairs =
            self.rebuilt.iter().filter(|(reason, _)| !matches!(reason, Reason::Draining | Reason::Rebalance));
        same("the repaired parts", repaired, repairs.count() as u64)
    }

    /// Replaces the fields that the loop determines.
    pub(super) fn rebalance_report(&self, mut report: RebalanceReport) -> RebalanceReport {
        if let RebalanceState::Moving | RebalanceState::WaitingForRepairs = report.state() {
            report.set_state(if self.is_repairing {
                RebalanceState::WaitingForRepairs
            } else {
                RebalanceState::Moving
            });
            report.failing_server = self.rebalancing.failing_target.unwrap_or_default().0;
        }
        let moved =
            self.rebuilt.iter().filter(|(reason, _)| *reason == Reason::Rebalance).map(|(_, bytes)| bytes);
        RebalanceReport { parts_moved: moved.clone().count() as u64, bytes_moved: moved.sum(), ..report }
    }
}

impl Replay<'_> {
    fn finish_last_round(&mut self) -> Checked {
        let Some((start, orders, are_moves)) = self.model.planned.take() else { return Ok(()) };
        self.now = start;
        let targets = BTreeSet::from_iter(orders.iter().map(|order| order.target));
        let results = self.concurrently(targets, |replay, target| replay.work_off(&orders, target))?.concat();
        self.model.failures.record(&results, self.now);
        let results = Vec::from_iter(results.iter().map(|(_, succeeded)| *succeeded));
        let is_urgent = orders.iter().any(|order| {
            order.reason == Reason::Missing && !self.model.paused.contains(&(order.slice.slice, order.target))
        });
        if !is_urgent || !self.model.passes.wait(orders.len(), &results, self.config.rebuilds_max) {
            self.model.passes.end(orders.len(), if are_moves { &[] } else { &results });
        }
        if are_moves && let Some(finish) = self.model.rebalancing.end(orders.len(), &results) {
            self.commit(CommandKind::Rebalance(finish))?;
        }
        let is_busy = self.model.passes.is_busy() || self.model.rebalancing.is_busy;
        self.now = self.now + if is_busy { BUSY_PAUSE } else { self.config.pause };
        Ok(())
    }

    /// A target has `rebuilds_max` workers. They stop when the time is up, or after as many failures.
    fn work_off(&mut self, orders: &[Order], target: ServerId) -> Checked<Vec<(Order, bool)>> {
        let (workers, end) = (self.config.rebuilds_max, self.now + self.config.repair_time);
        let (mut free_at, mut failed_at, mut results) = (vec![self.now; workers], Vec::new(), Vec::new());
        for order in orders.iter().filter(|order| order.target == target) {
            self.now = free_at[0];
            // A failure at this very time may or may not have been counted.
            let has_stopped =
                |time: &Instant| *time < self.now || (*time == self.now && !self.has_started(order));
            if self.now >= end || failed_at.get(workers - 1).is_some_and(has_stopped) {
                break;
            }
            let succeeded = self.rebuild(order)?;
            results.extend(succeeded.map(|succeeded| (order.clone(), succeeded)));
            failed_at.extend((succeeded == Some(false)).then_some(self.now));
            failed_at.sort();
            free_at[0] = self.now;
            free_at.sort();
        }
        self.now = free_at[workers - 1];
        Ok(results)
    }

    pub(super) fn has_started(&self, order: &Order) -> bool {
        self.transcript.find(self.now, &rebuild_request(order, self.model)).is_some()
    }

    /// The log gets a new location only after the target has the part. Only then is the damage gone.
    /// A busy target yields no result.
    pub(super) fn rebuild(&mut self, order: &Order) -> Checked<Option<bool>> {
        let (slice, index, source, target) =
            (order.slice.slice, order.index, order.source, Some(order.target));
        let request = rebuild_request(order, self.model);
        let entry = self.call(request)?;
        let is_rebuilt = entry.is_done();
        if is_rebuilt
            && (source == target || self.commit(CommandKind::MovePart { slice, index, source, target })?)
        {
            self.model.rebuilt.push((order.reason, part_bytes(&order.slice)));
            for server in source.into_iter().chain(target) {
                self.model.damage.remove(&(PartId { slice, index }, server));
            }
        }
        Ok((entry.outcome != Some(PartOutcome::Busy)).then_some(is_rebuilt))
    }

    fn count_down(&mut self) -> Checked {
        let clocks =
            self.model.maintenance_clocks.get_or_insert_with(|| Registry::new(*self.view.registry.config()));
        clocks.observe_maintenance(self.view.state, self.now);
        // The leader rounds the rest down, so a nanosecond matters.
        let [exact, late] =
            [0, 1].map(|nanos| clocks.countdowns(self.view.state, self.now + Duration::from_nanos(nanos)));
        for (server, left) in late {
            let command = |left| CommandKind::ServerMode { server, change: ModeChange::CountDown(left) };
            if self.commit(command(left)).is_err()
                && let Some((_, left)) = exact.iter().find(|(other, _)| *other == server)
            {
                self.commit(command(*left))?;
            }
        }
        Ok(())
    }

    /// No image is ever open, so each running backup is abandoned. Held slices are checked in batches.
    fn end_backups(&mut self) -> Checked {
        if let Some(index) = self.view.state.running_backup()
            && self.now.since(*self.model.backups_seen.entry(index).or_insert(self.now))
                >= self.config.image_idle_max
        {
            self.commit(CommandKind::Backup(BackupCommand::Abort { index }))?;
        }
        let mut held = self.view.state.held_from(self.model.next_held);
        let unneeded = held.by_ref().take(self.config.slices_max).filter(|(_, is_needed)| !is_needed);
        let slices = Vec::from_iter(unneeded.take(self.config.garbage_max).map(|(slice, _)| slice));
        self.model.next_held = held.next().map(|(slice, _)| slice);
        if !slices.is_empty() {
            self.commit(CommandKind::Backup(BackupCommand::Free { slices }))?;
        }
        Ok(())
    }

    /// A slice is forgotten once all its live servers have deleted their parts.
    fn collect(&mut self) -> Checked {
        let garbage =
            self.model.collector.round(self.view.state, self.now, self.config.grace, self.config.garbage_max);
        let mut slices = garbage.slices;
        self.concurrently(garbage.parts, |replay, (server, parts)| {
            if replay.is_alive(server)
                && !replay.delete(server, parts.iter().map(|part| part_name(*part, 0)), None)?
            {
                slices.retain(|slice| parts.iter().all(|part| part.slice != *slice));
            }
            Ok(())
        })?;
        if !slices.is_empty() {
            self.commit(CommandKind::ForgetSlices { slices })?;
        }
        Ok(())
    }

    pub(super) fn delete(
        &mut self,
        server: ServerId,
        parts: impl Iterator<Item = PartName>,
        mark: Option<RebuildMark>,
    ) -> Checked<bool> {
        let (parts, generation) = (parts.collect(), self.view.state.generation());
        let request = DeletePartsRequest { server: server.0, parts, mark, generation };
        Ok(request.parts.is_empty() || self.call(Request::Delete(request))?.is_done())
    }

    pub(super) fn commit(&mut self, command: CommandKind) -> Checked<bool> {
        Ok(self.call(Request::Commit(command))?.is_done())
    }

    /// The leader must make this request now, and wait for its reply.
    pub(super) fn call(&mut self, request: Request) -> Checked<Entry> {
        self.transcript.take(self.now, &request).inspect(|entry| self.now = entry.end)
    }

    /// All tasks start now, and the leader waits for the slowest.
    pub(super) fn concurrently<T, R>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        mut task: impl FnMut(&mut Self, T) -> Checked<R>,
    ) -> Checked<Vec<R>> {
        let (start, mut results) = (self.now, Vec::new());
        for item in items {
            let end = std::mem::replace(&mut self.now, start);
            results.push(task(self, item)?);
            self.now = self.now.max(end);
        }
        Ok(results)
    }

    pub(super) fn is_alive(&self, server: ServerId) -> bool {
        self.liveness(self.view.state, server, self.now) == ServerLiveness::Alive
    }

    /// The liveness now, by the heartbeats up to `heard`.
    pub(super) fn liveness(&self, state: &State, server: ServerId, heard: Instant) -> ServerLiveness {
        let (registry, last) = (self.view.registry, self.transcript.heartbeat(server, heard));
        let silence = self.now.since(last.map_or(rounded(registry.started()), |(at, _)| at));
        match last {
            _ if state.chunk_server(server).is_none() || silence >= registry.config().lost_after => {
                ServerLiveness::Lost
            }
            Some(_) if silence < registry.config().silent_after => ServerLiveness::Alive,
            _ => ServerLiveness::Silent,
        }
    }
}

fn rebuild_request(order: &Order, model: &LoopModel) -> Request {
    let Order { reason, spare, slice, index, target, from, .. } = order;
    let level = if model.paused.contains(&(slice.slice, *target)) { 5 } else { *reason as u32 };
    let (urgency, wait_ms_max) =
        if from.is_empty() { (0, 0) } else { (1_000 * level + u32::from(*spare), 5_000) };
    let source = |&(index, server): &(u8, ServerId)| PartSource {
        index: index.into(),
        address: address(server),
        server: server.0,
        capability: 0,
    };
    Request::Rebuild(RebuildPartRequest {
        server: target.0,
        slice: slice.slice.raw(),
        index: (*index).into(),
        class: slice.class.to_raw(),
        slice_length: slice.length,
        sources: from.iter().map(source).collect(),
        urgency,
        wait_ms_max,
        ..Default::default()
    })
}

pub(super) fn part_name(part: PartId, incarnation: u64) -> PartName {
    PartName { slice: part.slice.raw(), index: part.index.into(), incarnation }
}
