//! Orders repairs across all slices of a group, although the planner sees only one batch of slices at a time.
//!
//! A pass visits all suspects. It executes the orders that reach its threshold of urgency, and defers the others. The
//! most urgent deferred order sets the threshold of the next pass. So the memory needed does not depend on the
//! number of repairs. Pure.

use super::{Failures, Order, Reason, RepairPlan};
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::plant;
use std::collections::BTreeSet;

/// An order's reason, and how many more parts its slice can lose. Smaller is more urgent.
type Level = (Reason, u8);

#[derive(Debug, Default)]
pub struct RepairPass {
    /// The first slice of the current batch.
    from: Option<SliceId>,
    /// The rebuilds that have failed in this batch since its last success.
    failures_in_a_row: usize,
    threshold: Level,
    /// The most urgent order that this pass has deferred, and whether any of them has never been tried.
    deferred: Option<Level>,
    has_untried: bool,
    has_failures: bool,
    is_repeat: bool,
    lost: BTreeSet<ServerId>,
    is_busy: bool,
    /// Whether this pass has planned an order, and whether the one before was complete and planned none.
    has_orders: bool,
    was_idle: bool,
}

impl RepairPass {
    /// Returns the first slice of the batch to plan. A newly lost server restarts the pass, because visited slices may
    /// be at risk now.
    pub fn begin_batch(&mut self, lost: BTreeSet<ServerId>) -> Option<SliceId> {
        if !lost.is_subset(&self.lost) {
            *self = Self { is_busy: true, ..Self::default() };
        }
        self.lost =
            plant!("repair-pass-forgets-known-losses", lost, self.lost.union(&lost).copied().collect());
        self.from
    }

    /// Takes the orders to execute now. If the batch holds all suspects, the plan's order is enough.
    pub fn select(&mut self, plan: &mut RepairPlan, failures: &Failures) -> Vec<Order> {
        let orders = std::mem::take(&mut plan.orders);
        self.has_orders |= !orders.is_empty();
        if self.from.or(plan.next).is_none() {
            return orders;
        }
        let level = |order: &Order| (order.reason, order.spare);
        let (urgent, deferred): (Vec<_>, Vec<_>) =
            orders.into_iter().partition(|order| level(order) <= self.threshold);
        self.deferred = deferred.iter().map(level).chain(self.deferred).min();
        self.has_untried |= deferred.iter().any(|order| !failures.urgency(order).has_failed());
        urgent
    }

    /// Moves on to the batch at `next`, unless the round ended before it had started all `selected` orders. A batch in
    /// which everything fails does not hold up the others, but its pass is repeated once before the threshold rises.
    pub fn end_batch(&mut self, next: Option<SliceId>, selected: usize, succeeded: &[bool]) {
        let has_progressed = succeeded.contains(&true);
        self.failures_in_a_row = 0;
        self.is_busy |= has_progressed;
        self.has_failures |= succeeded.contains(&false);
        if has_progressed && succeeded.len() < selected {
            return;
        }
        self.from = next;
        if next.is_none() {
            let is_repeat =
                self.has_failures && plant!("failing-repair-holds-up-the-rest", !self.is_repeat, true);
            let threshold = if is_repeat { self.threshold } else { self.deferred.unwrap_or_default() };
            let lost = std::mem::take(&mut self.lost);
            let (is_busy, was_idle) = (self.has_untried, !self.has_orders);
            *self = Self { threshold, is_repeat, is_busy, was_idle, lost, ..Self::default() };
        }
    }

    /// Keeps the batch after a round with busy targets and no success. If it returns false, call [`Self::end_batch`].
    /// It gives up at `failures_max` failures, because failing orders use up the rate and so keep their targets busy.
    pub fn repeat_batch(&mut self, selected: usize, succeeded: &[bool], failures_max: usize) -> bool {
        let failures = self.failures_in_a_row + succeeded.len();
        let repeats = !succeeded.contains(&true) && succeeded.len() < selected && failures < failures_max;
        if repeats {
            (self.failures_in_a_row, self.is_busy) = (failures, true);
            self.has_failures |= !succeeded.is_empty();
        }
        repeats
    }

    /// Has no slice needed a repair or a move, for a whole pass and since?
    pub fn is_idle(&self) -> bool {
        self.was_idle && !self.has_orders
    }

    /// Should the next round follow without the usual pause?
    pub fn is_busy(&self) -> bool {
        self.is_busy
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::Slot;

    /// Whether a pass leaves a batch of three orders after a round with these results.
    fn moves_on(succeeded: &[bool]) -> bool {
        let next = SliceId::new(0, Slot::new(1).unwrap(), 7).unwrap();
        let mut pass = RepairPass::default();
        pass.end_batch(Some(next), 3, succeeded);
        pass.begin_batch(BTreeSet::new()) == Some(next)
    }

    #[test]
    fn a_batch_with_busy_orders_is_repeated_until_too_many_fail() {
        let mut pass = RepairPass::default();
        assert!(!pass.repeat_batch(1, &[false], 2));
        assert!(!pass.repeat_batch(3, &[true], 2));
        assert!(pass.repeat_batch(3, &[false], 2));
        assert!(pass.is_busy());
        assert!(pass.repeat_batch(3, &[], 2));
        assert!(!pass.repeat_batch(3, &[false], 2));
        pass.end_batch(None, 3, &[true]);
        assert!(pass.repeat_batch(2, &[false], 2));
    }

    #[test]
    fn an_unfinished_batch_is_repeated_only_after_progress() {
        assert!(moves_on(&[true, false, true]));
        assert!(!moves_on(&[true, false]));
        assert!(moves_on(&[false, false]));
        assert!(moves_on(&[]));
    }
}
