//! Plans repairs: which parts to rebuild, from which sources, and where. A part needs repair if it is
//! damaged, its server is lost, or it never had a server. Slices with the least remaining redundancy come
//! first. Then parts leave draining servers. Spreading healthy slices across racks, as after a rack outage,
//! comes next, then the return of parts to their pools, and a rebalance last. A part on a server in maintenance is
//! rebuilt only if its slice cannot bear another loss.
//!
//! Pure: it reads the state and the registry and returns orders. The maintenance loop executes them and
//! commits each new location by compare-and-swap, so a stale order is harmless.

mod crowding;
mod drain;
mod failures;
mod misplaced;
mod pass;
mod rebalance;
mod speed;
mod survivors;
mod targets;
#[cfg(test)]
pub(crate) mod tests;
mod window;

pub use crowding::Crowding;
pub use drain::{DrainCounter, StillNeeded, blocked_parts, check_retirement};
pub use failures::Failures;
pub use pass::RepairPass;
pub use rebalance::{RebalancePass, RebalancePlan, awaited_server, plan_rebalance};
pub use speed::RepairSpeed;
pub use survivors::Survivors;
pub use window::{RoundResults, Window};

use crate::batch::{self, Batch, SliceIds};
use crate::registry::{Registry, ServerLiveness};
use mooseng_core::id::{GroupId, PartId, ServerId, SliceId};
use mooseng_core::namespace::SliceInfo;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use mooseng_meta_state::State;
use std::collections::BTreeSet;
use std::sync::Arc;
use targets::{Candidates, Targets};

/// Min free space that a target must report: one segment of the default length. With less, its store may
/// refuse small parts. [`Failures`] covers servers with longer segments.
pub(crate) const FREE_BYTES_MIN: u64 = 32 << 20;

/// Why a part is rebuilt, in order of priority.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub enum Reason {
    /// The slice is missing this part.
    #[default]
    Missing,
    /// Too few parts are fully intact. The rebuild combines their intact leaves, as a client's read does.
    Damaged,
    /// The slice is healthy, but the part is on a draining server.
    Draining,
    /// The slice is healthy, but too many of its parts are in one rack or on one host.
    Crowded,
    /// The slice is healthy, but the part lies outside the pool of its stage.
    Misplaced,
    /// The slice is healthy, but the part is on a fuller server than it need be.
    Rebalance,
}

/// The sort key of an order. The smallest comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Urgency {
    reason: Reason,
    target_keeps_failing: bool,
    slice_has_failed: bool,
    spare: u8,
}

impl Urgency {
    fn has_failed(self) -> bool {
        self.target_keeps_failing || self.slice_has_failed
    }
}

/// An order to rebuild a part on `target` from other parts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Order {
    pub reason: Reason,
    /// How many more parts the slice can lose.
    pub spare: u8,
    pub slice: SliceInfo,
    pub index: u8,
    /// The part's assigned server; `None` if it has none.
    pub source: Option<ServerId>,
    /// Equals `source` if no other server is available.
    pub target: ServerId,
    /// Parts that can be read now, and where.
    pub from: Vec<(u8, ServerId)>,
}

/// The result of scanning one batch of slices.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RepairPlan {
    /// Most at risk first, but slices and targets that failed recently last.
    pub orders: Vec<Order>,
    /// Slices that have too few parts for repair, unless a lost server returns.
    pub lost: Vec<SliceId>,
    /// Where the next scan resumes; `None` restarts at the first slice.
    pub next: Option<SliceId>,
    pub counts: SliceCounts,
}

/// What the leader knew in one round of repair, and what it ordered.
pub struct RepairRound<'a> {
    pub state: &'a State,
    pub registry: &'a Registry,
    pub now: Instant,
    /// The first slice of this batch, and of the next. `None` is the start, or the end, of all slices.
    pub batch: (Option<SliceId>, Option<SliceId>),
    pub slices_max: usize,
    /// Each target starts its orders in this sequence. Slices with a rebuild from an earlier round are skipped.
    pub orders: &'a [Order],
}

/// Receives each round before its rebuilds start.
pub type RepairHook = Arc<dyn Fn(&RepairRound<'_>) + Send + Sync>;

/// Counts of the scanned slices by health.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct SliceCounts {
    pub live: u64,
    /// Readable, but missing parts.
    pub under_replicated: u64,
    /// Under-replicated slices that cannot survive another loss.
    pub at_risk: u64,
    /// Not lost, but unreadable until a silent server returns.
    pub unavailable: u64,
    pub lost: u64,
}

impl SliceCounts {
    pub fn add(&mut self, more: SliceCounts) {
        self.live += more.live;
        self.under_replicated += more.under_replicated;
        self.at_risk += more.at_risk;
        self.unavailable += more.unavailable;
        self.lost += more.lost;
    }
}

/// The slices from `from` on that may need a repair or a move.
pub fn suspects<'a>(view: View<'a>, crowding: &'a Crowding, from: Option<SliceId>) -> SliceIds<'a> {
    let View { state, registry, now } = view;
    let is_leaving =
        |server| view.liveness(server) == ServerLiveness::Lost || state.disks.mode(server).is_draining();
    let mut lists = vec![batch::suspects(state, registry, from, is_leaving), Box::new(crowding.slices(from))];
    // A full pool may have millions of parts elsewhere, which would only slow the pass down.
    lists
        .extend(crowding.misplaced.slices(from, |label| registry.pool_has_space(state, Some(label), 1, now)));
    batch::union(lists)
}

pub fn plan(view: View<'_>, failures: &Failures, batch: &Batch) -> RepairPlan {
    let mut plan = scan(view, &Targets::new(view.candidates(), failures, view.now), batch);
    plan.orders.sort_by_cached_key(|order| (failures.urgency(order), order.slice.slice, order.index));
    plan
}

/// Counts up to `slices_max` slices that may lack parts. It plans no orders, which are most of the cost of [`plan`].
pub fn count(view: View<'_>, from: Option<SliceId>, slices_max: usize) -> RepairPlan {
    let View { state, registry, now } = view;
    let suspects =
        batch::suspects(state, registry, from, |server| view.liveness(server) != ServerLiveness::Alive);
    let batch = Batch::new(state, suspects, slices_max);
    let mut plan = scan(view, &Targets::new(Candidates::default(), &Failures::default(), now), &batch);
    // The last batch stands for all slices.
    plan.counts.live = if batch.next.is_none() { state.stored_slices() } else { 0 };
    plan
}

fn scan(view: View<'_>, targets: &Targets<'_>, batch: &Batch) -> RepairPlan {
    let mut plan = RepairPlan { next: batch.next, ..RepairPlan::default() };
    batch.slices.iter().for_each(|info| plan_slice(&mut plan, info, view, targets));
    plan
}

/// The servers that are lost or retired.
pub fn lost_servers(state: &State, registry: &Registry, now: Instant) -> BTreeSet<ServerId> {
    let servers = state.disks.all().map(|(server, _)| server);
    let lost = servers.filter(|server| registry.liveness(*server, now) == ServerLiveness::Lost);
    lost.chain(state.disks.modes().filter(|(_, mode)| mode.is_retired).map(|(server, _)| server)).collect()
}

/// Records that a part is damaged or missing on its assigned server.
pub fn note_damaged(state: &State, registry: &mut Registry, now: Instant, part: PartId, server: ServerId) {
    let is_lost = state.data.slice(part.slice).is_some_and(|info| {
        let healthy = View { state, registry, now }.healthy(&info);
        let others = healthy.iter().filter(|(index, _)| *index != part.index);
        others.count() < usize::from(info.class.data())
    });
    if is_lost {
        registry.mark_unrepairable(part, server);
    } else {
        registry.mark_damaged(part, server);
    }
}

/// Removes lost servers from a slice's part locations.
pub fn forget_lost(state: &State, registry: &Registry, now: Instant, info: &mut SliceInfo) {
    let view = View { state, registry, now };
    for server in &mut info.parts {
        *server = server.filter(|server| view.may_return(*server));
    }
}

/// The leader's view of chunk servers and their parts.
#[derive(Clone, Copy)]
pub struct View<'a> {
    pub state: &'a State,
    pub registry: &'a Registry,
    pub now: Instant,
}

impl View<'_> {
    /// A server that is not registered any more is lost. A group other than the root may not have copied it yet.
    fn liveness(&self, server: ServerId) -> ServerLiveness {
        match self.state.disks.get(server) {
            Some(_) => self.registry.liveness(server, self.now),
            None if server.is_bucket() => ServerLiveness::Alive,
            None if self.state.layout.group() == GroupId::ROOT
                || self.state.disks.mode(server).is_retired =>
            {
                ServerLiveness::Lost
            }
            None => self.registry.liveness(server, self.now).max(ServerLiveness::Silent),
        }
    }

    /// Would the server be lost if it were not in maintenance?
    fn is_away(&self, server: ServerId) -> bool {
        let is_maintained = self.state.disks.mode(server).maintenance.is_some();
        is_maintained && self.liveness(server) == ServerLiveness::Lost
    }

    /// Is the server not lost, or away for maintenance?
    fn may_return(&self, server: ServerId) -> bool {
        self.liveness(server) != ServerLiveness::Lost || self.is_away(server)
    }

    fn candidates(&self) -> Candidates {
        let mut all = Candidates { classes: self.registry.classes.clone(), ..Candidates::default() };
        for (server, record) in self.state.disks.all() {
            let space = self.registry.space(server);
            if self.liveness(server) != ServerLiveness::Alive || space.free < FREE_BYTES_MIN {
                all.unusable.insert(server);
            } else if self.state.disks.mode(server).is_draining() {
                all.unusable.insert(server);
                all.last_resort.insert(server);
            }
            if !self.registry.has_spare_space(server) {
                all.nearly_full.insert(server);
            }
            if self.state.disks.mode(server).is_draining() {
                all.draining.insert(server);
            }
            all.add(server, record, space.total);
        }
        all
    }

    /// Those of these parts whose servers are alive.
    fn readable(&self, parts: &[(u8, ServerId)]) -> Vec<(u8, ServerId)> {
        parts.iter().copied().filter(|(_, server)| self.liveness(*server) == ServerLiveness::Alive).collect()
    }

    /// The parts of a slice that are neither on a lost server nor known to be damaged.
    fn healthy(&self, info: &SliceInfo) -> Vec<(u8, ServerId)> {
        let healthy = assigned_parts(info).filter(|(index, server)| {
            let part = PartId { slice: info.slice, index: *index };
            self.liveness(*server) != ServerLiveness::Lost && !self.registry.is_damaged(part, *server)
        });
        healthy.collect()
    }
}

/// The size of each part of a slice, as [`State::part_bytes`] counts it.
pub fn part_bytes(info: &SliceInfo) -> u64 {
    info.length.div_ceil(info.class.data().into()).into()
}

/// The index and server of each part that has a server.
pub(crate) fn assigned_parts(info: &SliceInfo) -> impl Iterator<Item = (u8, ServerId)> {
    (0..).zip(&info.parts).filter_map(|(index, server)| Some((index, (*server)?)))
}

/// The index and server of each part to rebuild, and the servers in maintenance whose parts are left alone.
fn missing_parts(
    info: &SliceInfo,
    healthy: &[(u8, ServerId)],
    view: View<'_>,
) -> (Vec<(u8, Option<ServerId>)>, Vec<ServerId>) {
    let missing = (0..).zip(info.parts.iter().copied()).filter(|(index, server)| {
        let is_healthy = healthy.iter().any(|(other, _)| other == index);
        !is_healthy && (server.is_some() || plant!("deficit-never-repaired", true, false))
    });
    let (mut away, mut missing): (Vec<_>, Vec<_>) = missing.partition(|&(index, server)| {
        let part = PartId { slice: info.slice, index };
        server.is_some_and(|server| view.is_away(server) && !view.registry.is_damaged(part, server))
    });
    // One rebuilt part is enough to bear another loss.
    if missing.is_empty() && !away.is_empty() && healthy.len() == usize::from(info.class.data()) {
        probe!("a slice cannot wait for the end of maintenance");
        missing.extend(away.pop());
    }
    (missing, away.into_iter().filter_map(|(_, server)| server).collect())
}

fn plan_slice(plan: &mut RepairPlan, info: &SliceInfo, view: View<'_>, targets: &Targets<'_>) {
    let healthy = view.healthy(info);
    let (missing, away) = missing_parts(info, &healthy, view);
    plan.counts.live += 1;
    let data = info.class.data();
    let from = view.readable(&healthy);
    let is_lost = healthy.len() + away.len() < usize::from(data);
    let is_unavailable = from.len() < usize::from(data) && !is_lost;
    let is_unavailable = is_unavailable && !view.registry.awaits_first_heartbeats(view.now);
    plan.counts.unavailable += u64::from(is_unavailable);
    if missing.is_empty() {
        if let Some(order) = drain::order(info, &from, view.state, targets) {
            plan.orders.push(order);
        } else if from.len() == info.parts.len()
            && let Some((reason, (index, source, target))) = targets.improve(info, &from)
        {
            let (spare, slice) = (info.class.parity(), info.clone());
            plan.orders.push(Order { reason, spare, slice, index, source: Some(source), target, from });
        }
        return;
    }
    if healthy.len() < usize::from(data) {
        plan.counts.lost += u64::from(is_lost);
        plan.lost.extend(is_lost.then_some(info.slice));
        plan.orders.extend(salvage(info, view, targets));
        return;
    }
    plan.counts.under_replicated += 1;
    plan.counts.at_risk += u64::from(healthy.len() == usize::from(data));
    if from.len() < usize::from(data) {
        return;
    }
    let spare = healthy.len() as u8 - data;
    let mut taken: Vec<ServerId> = healthy.iter().map(|(_, server)| *server).chain(away).collect();
    let former: Vec<ServerId> = missing.iter().filter_map(|(_, server)| *server).collect();
    for (index, source) in missing {
        if let Some(target) = targets.pick(info, source, &taken, &former) {
            taken.push(target);
            let (reason, slice, from) = (Reason::Missing, info.clone(), from.clone());
            plan.orders.push(Order { reason, spare, slice, index, source, target, from });
        }
    }
}

/// Orders a damaged part to be rebuilt from all reachable parts, on a server without a part of the slice.
/// Rebuilding in place would delete the damaged part.
fn salvage(info: &SliceInfo, view: View<'_>, targets: &Targets<'_>) -> Option<Order> {
    let from: Vec<_> =
        assigned_parts(info).filter(|(_, server)| view.liveness(*server) == ServerLiveness::Alive).collect();
    // Without a spare part, every part would have to be intact.
    if from.len() <= usize::from(info.class.data()) {
        return None;
    }
    let is_damaged = |index, server| view.registry.is_damaged(PartId { slice: info.slice, index }, server);
    let (index, source) = from.iter().copied().find(|(index, server)| is_damaged(*index, *server))?;
    let target = targets.pick_other(info, source, |_| true)?;
    let (reason, slice, source) = (Reason::Damaged, info.clone(), Some(source));
    Some(Order { reason, spare: 0, slice, index, source, target, from })
}
