//! Plans a rebalance: moves parts from fuller disks to emptier ones of the same kind and with equal labels. Pure.
//!
//! A server's *utilisation* is the size of the parts that the state assigns to it, divided by the size of its disk.
//! It does not depend on free space, which lags behind moves and deletions. A move never leaves its target fuller than
//! its source. So each move lowers the sum of bytes² / disk size over all servers, and no placement ever repeats.

use super::targets::Candidates;
use super::{Failures, Order, Reason, View, part_bytes};
use crate::registry::{Registry, ServerLiveness};
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::namespace::SliceInfo;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use mooseng_meta_state::command::RebalanceChange;
use mooseng_meta_state::{Rebalance, State};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// A target must keep one twentieth of its disk free. Other data may fill it, and heartbeats lag.
const RESERVE_DIVISOR: u64 = 20;

/// The result of scanning one batch of slices.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct RebalancePlan {
    pub orders: Vec<Order>,
    /// A server that takes part, but keeps failing its orders. The others go on, and the rebalance tries it again.
    pub failing_target: Option<ServerId>,
    /// Where the next scan resumes; `None` restarts at the first slice.
    next: Option<SliceId>,
    /// A part of this batch can move, now or after the pause that follows a failure.
    can_move: bool,
    /// All servers are within the threshold.
    is_balanced: bool,
}

/// A server for which a rebalance waits: one that is silent or in maintenance. It may be the emptiest one.
pub fn awaited_server(state: &State, registry: &Registry, now: Instant) -> Option<ServerId> {
    state.disks.all().map(|(server, _)| server).find(|server| {
        let is_silent = registry.liveness(*server, now) == ServerLiveness::Silent;
        is_silent || state.disks.mode(*server).maintenance.is_some()
    })
}

/// Plans moves for up to `slices_max` slices, starting at `from`. `None` if no rebalance runs, or it must wait.
pub fn plan_rebalance(
    state: &State,
    registry: &Registry,
    failures: &Failures,
    now: Instant,
    from: Option<SliceId>,
    slices_max: usize,
) -> Option<RebalancePlan> {
    let rebalance =
        state.disks.running_rebalance().filter(|_| awaited_server(state, registry, now).is_none())?;
    let mut planner = Planner::new(View { state, registry, now }, failures, rebalance);
    if planner.is_balanced() {
        return Some(RebalancePlan { is_balanced: true, ..RebalancePlan::default() });
    }
    let mut slices = state.data.slices_from(from);
    slices.by_ref().take(slices_max).for_each(|info| planner.plan_slice(info));
    let failing_target = planner.loads.keys().copied().find(|server| failures.keeps_failing(*server));
    Some(RebalancePlan { failing_target, next: slices.next().map(|info| info.slice), ..planner.plan })
}

/// A live server that is not draining, after the moves planned so far.
#[derive(Clone, Copy)]
struct Load {
    bytes: u64,
    total: u64,
    /// How many more bytes it may get.
    spare: u64,
    /// In one round, a server only gives or only takes. Then each order helps, even if others fail.
    gives: bool,
    takes: bool,
}

impl Load {
    fn utilisation(&self) -> u128 {
        utilisation(self.bytes, self.total)
    }
}

/// In fixed point, with 48 fractional bits.
fn utilisation(bytes: u64, total: u64) -> u128 {
    (u128::from(bytes) << 48) / u128::from(total)
}

struct Planner<'a> {
    view: View<'a>,
    failures: &'a Failures,
    threshold_percent: u32,
    candidates: Candidates,
    loads: BTreeMap<ServerId, Load>,
    plan: RebalancePlan,
}

impl<'a> Planner<'a> {
    fn new(view: View<'a>, failures: &'a Failures, Rebalance { threshold_percent, .. }: Rebalance) -> Self {
        let (candidates, mut loads) = (view.candidates(), BTreeMap::new());
        for server in candidates.servers.iter().map(|candidate| candidate.server) {
            let (space, bytes) = (view.registry.space(server), view.state.data.part_bytes(server));
            let is_alive = view.liveness(server) == ServerLiveness::Alive;
            if is_alive && space.total > 0 && !view.state.disks.mode(server).is_draining() {
                let reserve = space.total / RESERVE_DIVISOR;
                let (total, spare) = (space.total, space.free.saturating_sub(reserve));
                loads.insert(server, Load { bytes, total, spare, gives: false, takes: false });
            }
        }
        Self { view, failures, threshold_percent, candidates, loads, plan: RebalancePlan::default() }
    }

    fn is_balanced(&self) -> bool {
        let mut ranges = BTreeMap::new();
        for (server, load) in &self.loads {
            let (min, max) = ranges.entry(self.candidates.labels[server]).or_insert((u128::MAX, 0));
            *min = load.utilisation().min(*min);
            *max = load.utilisation().max(*max);
        }
        ranges.into_values().all(|(min, max)| !self.exceeds(max, min))
    }

    /// Is the first utilisation above the second by more than the threshold?
    fn exceeds(&self, fuller: u128, emptier: u128) -> bool {
        fuller * 100 > emptier * u128::from(100 + self.threshold_percent)
    }

    /// Orders at most one part to move, from the fullest server that can give it. The slice must be complete, and all
    /// its servers must stay.
    fn plan_slice(&mut self, info: SliceInfo) {
        let from = self.view.healthy(&info);
        let bytes = part_bytes(&info);
        let loaded =
            from.iter().filter_map(|&(index, server)| Some((index, server, *self.loads.get(&server)?)));
        let mut sources: Vec<(u8, ServerId, Load)> = loaded.collect();
        if sources.len() < info.parts.len() || bytes == 0 {
            return;
        }
        sources.sort_by_key(|(.., load)| Reverse(load.utilisation()));
        for (index, source, load) in sources.into_iter().filter(|(.., load)| !load.takes) {
            let mut targets = self.targets(&info, (source, load), bytes);
            self.plan.can_move |= !targets.is_empty();
            targets.retain(|(_, target)| !self.failures.is_backing_off(info.slice, *target, self.view.now));
            let Some((_, target)) = targets.into_iter().min() else { continue };
            probe!("a part moves to an emptier server");
            self.account(source, target, bytes);
            let (reason, spare, source) = (Reason::Rebalance, info.class.parity(), Some(source));
            return self.plan.orders.push(Order { reason, spare, slice: info, index, source, target, from });
        }
    }

    /// The servers to which a part of this size should and may move, each after its utilisation.
    fn targets(
        &self,
        info: &SliceInfo,
        (source, own): (ServerId, Load),
        bytes: u64,
    ) -> Vec<(u128, ServerId)> {
        let fuller = own.utilisation();
        let afterwards = utilisation(own.bytes.saturating_sub(bytes), own.total);
        let targets =
            self.candidates.servers.iter().filter(|target| self.candidates.is_usable(target)).filter_map(
                |target| {
                    let load =
                        self.loads.get(&target.server).filter(|load| !load.gives && load.spare >= bytes)?;
                    let emptier = load.utilisation();
                    let is_allowed = self.exceeds(fuller, emptier)
                        && self.candidates.labels[&target.server] == self.candidates.labels[&source]
                        && utilisation(load.bytes + bytes, load.total) <= afterwards
                        && !info.parts.contains(&Some(target.server))
                        && self.candidates.keeps_spread(info, source, target);
                    is_allowed.then_some((emptier, target.server))
                },
            );
        targets.collect()
    }

    fn account(&mut self, source: ServerId, target: ServerId, bytes: u64) {
        self.loads.entry(source).and_modify(|load| {
            (load.bytes, load.gives) = (load.bytes.saturating_sub(bytes), true);
        });
        self.loads.entry(target).and_modify(|load| {
            (load.bytes, load.spare, load.takes) = (load.bytes + bytes, load.spare - bytes, true);
        });
    }
}

/// Walks over all slices in batches, and decides when the rebalance is over. Repair has a walk of its own, so a
/// rebalance of several days delays no repair by more than the moves of each round.
#[derive(Debug, Default)]
pub struct RebalancePass {
    /// The log index at which the rebalance started.
    started: u64,
    /// The first slice of the current batch.
    from: Option<SliceId>,
    /// This pass has found a part that can move, or has been interrupted.
    needs_another: bool,
    is_busy: bool,
}

impl RebalancePass {
    /// Returns the first slice of the batch to plan.
    pub fn begin_batch(&mut self, rebalance: Rebalance) -> Option<SliceId> {
        if self.started != rebalance.started {
            *self = Self { started: rebalance.started, ..Self::default() };
        }
        self.from
    }

    /// Records a round without a plan. Parts of the visited slices may be able to move afterwards.
    pub fn interrupt(&mut self) {
        self.needs_another |= self.from.is_some();
        self.is_busy = false;
    }

    /// Moves on to the next batch, unless the round ended before it had started all `selected` orders. Returns the
    /// command that ends the rebalance, if the servers are balanced or a whole pass has found nothing to move.
    pub fn end_batch(
        &mut self,
        plan: &RebalancePlan,
        selected: usize,
        succeeded: &[bool],
    ) -> Option<RebalanceChange> {
        self.is_busy = succeeded.contains(&true);
        self.needs_another |= plan.can_move;
        if self.is_busy && succeeded.len() < selected {
            return None;
        }
        self.from = plan.next;
        let is_last = plan.next.is_none();
        let is_blocked = is_last && !std::mem::take(&mut self.needs_another);
        let finish = RebalanceChange::Finish { started: self.started, is_balanced: plan.is_balanced };
        (plan.is_balanced || is_blocked && plant!("rebalance-never-ends", true, false)).then_some(finish)
    }

    /// Should the next round follow without the usual pause?
    pub fn is_busy(&self) -> bool {
        self.is_busy
    }
}
