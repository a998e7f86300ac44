//! Checks each plan, call and commit of the leader's maintenance against all that came before it.
//!
//! The tasks run concurrently, so the rules say what each action needs, and not which action comes next.

use super::super::passes::FailureHistory;
use super::super::rules::{View, located, part_bytes};
use super::super::{Checked, ensure, same};
use super::chunk_server::{address, part_id};
use mooseng_core::id::{PartId, ServerId, SliceId};
use mooseng_core::time::Instant;
use mooseng_meta_maintenance::inventory::is_assigned;
use mooseng_meta_maintenance::repair::{Order, Reason, RepairRound, SliceCounts};
use mooseng_meta_server::MetaServerConfig;
use mooseng_meta_state::command::{BackupCommand, CommandKind, Reply};
use mooseng_meta_state::{SliceState, State};
use mooseng_net::proto::chunk::{
    DeletePartsRequest, InventoryRequest, PartOutcome, PartSource, RebuildPartRequest, SummarizeRequest,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The simulator keeps packets and syncs in order with a few nanoseconds each.
const SLACK: Duration = Duration::from_micros(100);

#[derive(PartialEq, Debug)]
pub(super) enum Request {
    Summarize(SummarizeRequest),
    Inventory(InventoryRequest),
    Delete(DeletePartsRequest),
    Verify(PartId),
    Rebuild(RebuildPartRequest),
}

/// A call to a chunk server.
#[derive(Debug)]
pub(super) struct Exchange {
    pub(super) server: ServerId,
    pub(super) request: Request,
    pub(super) start: Instant,
    pub(super) end: Instant,
    /// `None` after an error or a timeout.
    pub(super) outcome: Option<PartOutcome>,
}

struct Rebuild {
    part: PartId,
    target: ServerId,
    /// `None` if the target only verifies a stray.
    order: Option<Order>,
    start: Instant,
    end: Instant,
    is_done: bool,
}

/// What the leader has done since its start.
#[derive(Default)]
pub(super) struct Term {
    planned_at: Instant,
    /// When the next plan is due, however slow the rebuilds are.
    plan_due: Option<Instant>,
    unstarted: Vec<Order>,
    /// The targets of the last plan that have a free place, and have got no order yet.
    idle_targets: BTreeSet<ServerId>,
    rebuilds: Vec<Rebuild>,
    /// The servers that have verified each part.
    verified: BTreeSet<(PartId, ServerId)>,
    /// The slices of which a live server has failed to delete a part, and until when the leader waited for it.
    undeleted: BTreeMap<(SliceId, ServerId), Instant>,
    /// The last heartbeat of each server.
    pub(super) heartbeats: BTreeMap<ServerId, Instant>,
    pub(super) lists: u64,
    /// As of the last plan.
    pub(super) counts: SliceCounts,
    /// The reason and the size of each part that was rebuilt.
    pub(super) rebuilt: Vec<(Reason, u64)>,
}

pub(super) struct Audit {
    config: MetaServerConfig,
    pub(super) state: State,
    pub(super) term: Term,
    /// When each slice became garbage, each part was moved off a server, and the last backup began.
    released: BTreeMap<SliceId, Instant>,
    moved: BTreeMap<(PartId, ServerId), Instant>,
    backup_began: Instant,
}

impl Audit {
    pub(super) fn new(config: MetaServerConfig) -> Self {
        let (term, released, moved, backup_began) = Default::default();
        Self { config, state: State::new(Default::default()), term, released, moved, backup_began }
    }

    pub(super) fn on_plan(&mut self, round: &RepairRound<'_>) -> Checked {
        let view @ View { now, .. } = View { state: round.state, registry: round.registry, now: round.now };
        let config = &self.config.maintenance;
        let term = &mut self.term;
        ensure!(term.plan_due.is_none_or(|due| now <= due), "repair has waited for a slow call");
        ensure!(term.idle_targets.is_empty(), "{:?} got none of their orders", term.idle_targets);
        let are_moves = round.orders.iter().any(|order| order.reason == Reason::Rebalance);
        term.rebuilds.retain(|rebuild| rebuild.end + SLACK > now);
        let running = || term.rebuilds.iter().filter(|rebuild| rebuild.order.is_some());
        ensure!(
            !are_moves || running().all(|rebuild| rebuild.end < now + SLACK),
            "a rebalance ignores a rebuild"
        );
        let can_start = |order: &&Order| {
            running().all(|rebuild| rebuild.part.slice != order.slice.slice)
                && running().filter(|rebuild| rebuild.target == order.target).count() < config.rebuilds_max
        };
        term.idle_targets = round.orders.iter().filter(can_start).map(|order| order.target).collect();
        term.planned_at = now;
        term.plan_due = Some(now + config.repair_time * (1 + u32::from(are_moves)) + config.pause + SLACK);
        term.unstarted = round.orders.to_vec();
        term.counts = view.count(None, 10_000).counts;
        if round.batch != (None, None) {
            return Ok(());
        }
        // Failures change the target of a repair, but never put it off.
        let expected =
            view.orders(&FailureHistory::default(), &Vec::from_iter(view.state.data.slices_from(None)));
        let repaired = |orders: &[Order]| {
            BTreeSet::from_iter(
                orders.iter().filter(|order| order.reason == Reason::Missing).map(|order| order.slice.slice),
            )
        };
        same("the slices to repair", repaired(round.orders), repaired(&expected))
    }

    pub(super) fn on_call(&mut self, call: &Exchange) -> Checked {
        match &call.request {
            Request::Inventory(_) => self.term.lists += 1,
            Request::Verify(part) if call.outcome == Some(PartOutcome::Done) => {
                _ = self.term.verified.insert((*part, call.server))
            }
            Request::Summarize(_) | Request::Verify(_) => {}
            Request::Rebuild(request) => self.on_rebuild(call, request)?,
            Request::Delete(request) => {
                ensure!(
                    self.state.backups.may_delete_parts(),
                    "parts are deleted before the restore is confirmed"
                );
                same("the generation", request.generation, self.state.backups.generation())?;
                for part in request.parts.iter().map(|name| part_id(name.slice, name.index)) {
                    match request.mark {
                        Some(_) => self.check_stray(call, part)?,
                        None => self.on_garbage(call, part.slice)?,
                    }
                }
            }
        }
        Ok(())
    }

    /// A rebuild follows an order of the last plan, in time, and within its target's window.
    fn on_rebuild(&mut self, call: &Exchange, request: &RebuildPartRequest) -> Checked {
        let Exchange { server: target, start, end, .. } = *call;
        let part = part_id(request.slice, request.index);
        let is_done = call.outcome == Some(PartOutcome::Done);
        let config = &self.config.maintenance;
        let term = &mut self.term;
        let mut rebuild = Rebuild { part, target, order: None, start, end, is_done };
        if !request.sources.is_empty() {
            let at = term.unstarted.iter().position(|order| is_request_for(order, request));
            let order = term.unstarted.remove(at.ok_or_else(|| format!("{request:?} has no order"))?);
            ensure!(start < term.planned_at + config.repair_time + SLACK, "{order:?} starts after its round");
            let running =
                term.rebuilds.iter().filter(|other| other.order.is_some() && other.end > start + SLACK);
            let mut earlier = running.clone().filter(|other| other.start < term.planned_at);
            ensure!(
                earlier.all(|other| other.part.slice != part.slice),
                "{order:?} overlaps an earlier round's"
            );
            ensure!(
                running.filter(|other| other.target == target).count() < config.rebuilds_max,
                "{target} has too many rebuilds"
            );
            term.idle_targets.remove(&target);
            if is_done && order.source == Some(target) {
                term.rebuilt.push((order.reason, part_bytes(&order.slice)));
            }
            rebuild.order = Some(order);
        }
        term.rebuilds.push(rebuild);
        Ok(())
    }

    /// A stray goes only after other servers have verified all parts, and long after its move.
    fn check_stray(&self, call: &Exchange, part: PartId) -> Checked {
        // The part may have come back during the check. The mark then protects it.
        let Some(info) = self.state.data.slice(part.slice) else { return Ok(()) };
        for (index, _) in located(&info) {
            let other = PartId { index, ..part };
            let mut verified = self.term.verified.range((other, ServerId(0))..=(other, ServerId(u64::MAX)));
            ensure!(
                verified.any(|key| *key != (part, call.server)),
                "{part} is deleted, but {other} is unverified"
            );
        }
        let earliest = self.moved.get(&(part, call.server)).map(|at| *at + self.config.registry.lost_after);
        let is_back = is_assigned(&self.state, part, call.server);
        ensure!(
            is_back || earliest <= Some(call.start + SLACK),
            "{part} is deleted while clients may read it"
        );
        Ok(())
    }

    fn on_garbage(&mut self, call: &Exchange, slice: SliceId) -> Checked {
        match self.state.slice_state(slice) {
            SliceState::Forgotten => {}
            SliceState::Garbage
                if call.start + SLACK >= self.released[&slice] + self.config.maintenance.grace =>
            {
                self.term
                    .undeleted
                    .extend(call.outcome.is_none().then_some(((slice, call.server), call.end)));
            }
            other => return Err(format!("{slice} is deleted too early: it is {other:?}")),
        }
        Ok(())
    }

    fn is_alive(&self, server: ServerId, now: Instant) -> bool {
        let is_recent = |at: &Instant| now + SLACK < *at + self.config.registry.silent_after;
        self.state.disks.get(server).is_some() && self.term.heartbeats.get(&server).is_some_and(is_recent)
    }

    pub(super) fn on_command(
        &mut self,
        now: Instant,
        kind: &CommandKind,
        reply: &Reply,
        state: &State,
    ) -> Checked {
        self.state = state.clone();
        state.data.garbage().for_each(|(slice, _)| _ = self.released.entry(slice).or_insert(now));
        match *kind {
            CommandKind::MovePart { slice, index, source, target: Some(target) } if *reply == Reply::Done => {
                let part = PartId { slice, index };
                let rebuild = self.term.rebuilds.iter().rfind(|rebuild| {
                    (rebuild.part, rebuild.target) == (part, target) && rebuild.is_done && rebuild.end <= now
                });
                let order = &rebuild.ok_or_else(|| format!("{part} moves before {target} has it"))?.order;
                let rebuilt = order
                    .as_ref()
                    .map_or((Reason::Missing, 0), |order| (order.reason, part_bytes(&order.slice)));
                self.term.rebuilt.push(rebuilt);
                if rebuilt.0 != Reason::Missing {
                    self.moved.extend(source.map(|source| ((part, source), now)));
                }
            }
            CommandKind::ForgetSlices { ref slices } => {
                // The next round may begin as the call ends, and skips a server that is no longer alive.
                let has_just_failed = self.term.undeleted.iter().any(|((slice, server), end)| {
                    slices.contains(slice) && now < *end + SLACK && self.is_alive(*server, now)
                });
                ensure!(state.backups.may_delete_parts() && !has_just_failed, "{slices:?} still have parts");
            }
            CommandKind::Backup(BackupCommand::Begin) => self.backup_began = now,
            CommandKind::Backup(BackupCommand::Abort { .. }) if *reply == Reply::Done => {
                ensure!(
                    now >= self.backup_began + self.config.maintenance.image_idle_max,
                    "a backup is aborted early"
                );
            }
            _ => {}
        }
        Ok(())
    }
}

fn is_request_for(order: &Order, request: &RebuildPartRequest) -> bool {
    let source = |&(index, server): &(u8, ServerId)| PartSource {
        index: index.into(),
        address: address(server),
        server: server.0,
        process: server.0,
        capability: 0,
    };
    let rank = match order.reason {
        // An order that keeps failing ranks last.
        _ if request.urgency >= 5_000 => 5_000,
        Reason::Missing => 0,
        Reason::Damaged => 1_000,
        Reason::Draining => 2_000,
        Reason::Crowded => 3_000,
        Reason::Misplaced => 3_500,
        Reason::Rebalance => 4_000,
    };
    let expected = RebuildPartRequest {
        server: order.target.0,
        slice: order.slice.slice.raw(),
        index: order.index.into(),
        class: order.slice.class.to_raw(),
        slice_length: order.slice.length,
        sources: order.from.iter().map(source).collect(),
        urgency: rank + u32::from(order.spare),
        wait_ms_max: 5_000,
        ..Default::default()
    };
    *request == expected
}
