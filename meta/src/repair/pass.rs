//! Orders repairs across the whole cluster, although the planner sees only one batch of slices at a time.
//!
//! A pass visits all slices. It executes the orders that reach its threshold of urgency, and defers the others. The
//! most urgent deferred order sets the threshold of the next pass. So the memory needed does not depend on the
//! number of repairs. Pure.

use super::{Failures, Order, RepairPlan, Urgency};
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::plant;
use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub struct RepairPass {
    /// The first slice of the current batch.
    from: Option<SliceId>,
    threshold: Urgency,
    deferred: Option<Urgency>,
    lost: BTreeSet<ServerId>,
    is_busy: bool,
}

impl RepairPass {
    /// Returns the first slice of the batch to plan. A newly lost server restarts the pass, because visited slices may
    /// be at risk now.
    pub fn begin_batch(&mut self, lost: BTreeSet<ServerId>) -> Option<SliceId> {
        if plant!("repair-pass-ignores-new-losses", !lost.is_subset(&self.lost), false) {
            *self = Self { is_busy: true, ..Self::default() };
        }
        self.lost = lost;
        self.from
    }

    /// Takes the orders to execute now. If the batch holds all slices, the plan's order is enough.
    pub fn select(&mut self, plan: &mut RepairPlan, failures: &Failures) -> Vec<Order> {
        let mut orders = std::mem::take(&mut plan.orders);
        if plant!("repair-ranks-only-within-a-batch", self.from.or(plan.next).is_some(), false) {
            let urgent = orders.partition_point(|order| failures.urgency(order) <= self.threshold);
            let first_deferred = orders.get(urgent).map(|order| failures.urgency(order));
            self.deferred = self.deferred.into_iter().chain(first_deferred).min();
            orders.truncate(urgent);
        }
        orders
    }

    /// Moves on to the batch at `next`, unless the round ended before it had started all `selected` orders. A batch in
    /// which everything fails does not hold up the others.
    pub fn end_batch(&mut self, next: Option<SliceId>, selected: usize, succeeded: &[bool]) {
        let has_progressed = succeeded.contains(&true);
        self.is_busy |= has_progressed;
        if has_progressed && succeeded.len() < selected {
            return;
        }
        self.from = next;
        if next.is_none() {
            let deferred = self.deferred.take();
            self.is_busy = deferred.is_some_and(|urgency| !urgency.has_failed());
            self.threshold = deferred.unwrap_or_default();
        }
    }

    /// Should the next round follow without the usual pause?
    pub fn is_busy(&self) -> bool {
        self.is_busy
    }
}
