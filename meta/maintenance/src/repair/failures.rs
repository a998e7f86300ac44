//! Tracks recently failed repairs, so that the planner tries other targets and other slices first. Not
//! replicated: a new leader starts with none.
//!
//! Pure: the time is an argument.

use super::{Order, Reason, Urgency};
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::time::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a failure is remembered.
const AGE_MAX: Duration = Duration::from_secs(300);
/// The wait before an optional rebuild is tried again. It doubles each time, up to 256 s.
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const DOUBLINGS_MAX: u32 = 8;
/// Max failures remembered; the oldest are forgotten first.
const FAILURES_MAX: usize = 65_536;
/// A target that fails this many times in a row is avoided for every slice.
const IN_A_ROW_MAX: u32 = 3;

#[derive(Clone, Copy, Debug, Default)]
struct Failure {
    /// How many pauses have begun, and when the last one did.
    pauses: u32,
    paused_at: Instant,
    /// When the last rebuild failed.
    at: Instant,
}

impl Failure {
    /// A failure during a pause does not prolong it: required rebuilds do not wait, and can fail every few
    /// milliseconds. So a pause is at most [`BACKOFF_MIN`] longer than the failures before it have lasted.
    fn repeat(&mut self, now: Instant) {
        if self.pauses == 0 || !self.is_backing_off(now) {
            (self.pauses, self.paused_at) = (self.pauses.saturating_add(1), now);
        }
        self.at = now;
    }

    fn is_backing_off(&self, now: Instant) -> bool {
        let wait = BACKOFF_MIN * (1 << self.pauses.saturating_sub(1).min(DOUBLINGS_MAX));
        now.since(self.paused_at) < wait
    }
}

#[derive(Clone, Debug, Default)]
pub struct Failures {
    /// The failures of a target to rebuild a part of a slice.
    slices: BTreeMap<(SliceId, ServerId), Failure>,
    /// How many orders in a row a target has failed.
    targets: BTreeMap<ServerId, (u32, Failure)>,
}

impl Failures {
    /// Records the result of each order.
    pub fn record(&mut self, orders: &[Order], succeeded: &[bool], now: Instant) {
        assert_eq!(orders.len(), succeeded.len(), "every order has a result");
        let with_result =
            |result: bool| orders.iter().zip(succeeded).filter(move |(_, succeeded)| **succeeded == result);
        let working: BTreeSet<ServerId> = with_result(true).map(|(order, _)| order.target).collect();
        for (order, _) in with_result(false) {
            let failure = self.slices.entry((order.slice.slice, order.target)).or_default();
            // A target that has done other orders may only have had too many, so the pause does not grow.
            if working.contains(&order.target) {
                failure.pauses = 0;
            }
            failure.repeat(now);
            // The sources may be too damaged, which is not the target's fault.
            if order.reason == Reason::Damaged {
                continue;
            }
            let (in_a_row, failure) = self.targets.entry(order.target).or_default();
            *in_a_row = in_a_row.saturating_add(1);
            failure.repeat(now);
        }
        // One success shows that a target works, even if other orders failed.
        self.targets.retain(|target, _| !working.contains(target));
        // A round's failures have the same time, so each scan forgets a whole round.
        while self.slices.len() > FAILURES_MAX {
            let oldest = self.slices.values().map(|failure| failure.at).min();
            self.slices.retain(|_, failure| Some(failure.at) != oldest);
        }
    }

    /// Forgets failures that are too old.
    pub fn expire(&mut self, now: Instant) {
        self.slices.retain(|_, failure| now.since(failure.at) < AGE_MAX);
        self.targets.retain(|_, (_, failure)| now.since(failure.at) < AGE_MAX);
    }

    /// Should another target be tried for this slice, if there is one?
    pub(super) fn avoid(&self, slice: SliceId, target: ServerId) -> bool {
        self.keeps_failing(target) || self.slices.contains_key(&(slice, target))
    }

    /// Must a move or a salvage wait before it tries this target again? Unlike a repair, it can afford to.
    pub(super) fn is_backing_off(&self, slice: SliceId, target: ServerId, now: Instant) -> bool {
        let of_target = self.targets.get(&target).filter(|_| self.keeps_failing(target));
        let mut failures =
            of_target.map(|(_, failure)| failure).into_iter().chain(self.slices.get(&(slice, target)));
        failures.any(|failure| failure.is_backing_off(now))
    }

    /// Ranks an order. Those without a failure come first, those whose target keeps failing last.
    pub(super) fn urgency(&self, order: &Order) -> Urgency {
        let slice = order.slice.slice;
        let mut of_slice = self.slices.range((slice, ServerId(0))..=(slice, ServerId(u64::MAX)));
        Urgency {
            reason: order.reason,
            target_keeps_failing: self.keeps_failing(order.target),
            slice_has_failed: of_slice.next().is_some(),
            spare: order.spare,
        }
    }

    /// Ranks an order among those of all groups at its target. The smallest is first; the values are protocol.
    /// An order that keeps failing is last during its pauses, because it could use up the whole rate.
    pub fn urgency_at_target(&self, order: &Order, now: Instant) -> u32 {
        let base: u32 = match order.reason {
            _ if self.ranks_last(order, now) => 5_000,
            Reason::Missing => 0,
            Reason::Damaged => 1_000,
            Reason::Draining => 2_000,
            Reason::Crowded => 3_000,
            Reason::Misplaced => 3_500,
            Reason::Rebalance => 4_000,
        };
        base + u32::from(order.spare)
    }

    /// Should a pass wait for this order if its target is busy? A less urgent one could wait behind other groups' work
    /// for minutes or hours, and must not hold up the other batches.
    pub fn holds_batch(&self, order: &Order, now: Instant) -> bool {
        order.reason == Reason::Missing && !self.ranks_last(order, now)
    }

    fn ranks_last(&self, order: &Order, now: Instant) -> bool {
        let failure = self.slices.get(&(order.slice.slice, order.target));
        failure.is_some_and(|failure| failure.pauses > 1 && failure.is_backing_off(now))
    }

    pub(super) fn keeps_failing(&self, target: ServerId) -> bool {
        self.targets.get(&target).is_some_and(|(in_a_row, _)| *in_a_row >= IN_A_ROW_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::extent::SliceInfo;

    #[test]
    fn an_order_that_ranks_last_does_not_hold_its_batch() {
        let (slice, parts) = (SliceId::from_raw(1).unwrap(), vec![None, Some(ServerId(1))]);
        let slice = SliceInfo::stored(slice, "copies=2".parse().unwrap(), 9, parts);
        let (reason, target, from) = (Reason::Missing, ServerId(2), vec![(1, ServerId(1))]);
        let orders = [Order { reason, spare: 0, slice, index: 0, source: None, target, from }];
        let at = |seconds| Instant::ZERO + Duration::from_secs(seconds);
        let mut failures = Failures::default();
        failures.record(&orders, &[false], at(0));
        assert!(failures.holds_batch(&orders[0], at(0)));
        failures.record(&orders, &[false], at(1));
        assert!(!failures.holds_batch(&orders[0], at(2)));
        assert!(failures.holds_batch(&orders[0], at(3)));
    }
}
