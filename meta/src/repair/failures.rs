//! Tracks recently failed repairs, so that the planner tries other targets and other slices first. Not
//! replicated: a new leader starts with none.
//!
//! Pure: the time is an argument.

use super::{Order, Reason};
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a failure is remembered.
const AGE_MAX: Duration = Duration::from_secs(300);
/// Max failures remembered; the oldest are forgotten first.
const FAILURES_MAX: usize = 65_536;
/// A target that fails this many times in a row is avoided for every slice.
const IN_A_ROW_MAX: u32 = 3;

#[derive(Clone, Debug, Default)]
pub struct Failures {
    /// When a target last failed to rebuild a part of a slice.
    slices: BTreeMap<(SliceId, ServerId), Instant>,
    /// How many times in a row a target has failed, and when it last did.
    targets: BTreeMap<ServerId, (u32, Instant)>,
}

impl Failures {
    /// Records the result of each order.
    pub fn record(&mut self, orders: &[Order], succeeded: &[bool], now: Instant) {
        assert_eq!(orders.len(), succeeded.len(), "every order has a result");
        let with_result =
            |result: bool| orders.iter().zip(succeeded).filter(move |(_, succeeded)| **succeeded == result);
        for (order, _) in with_result(false) {
            self.slices.insert((order.slice.slice, order.target), now);
            // The sources may be too damaged, which is not the target's fault.
            if order.reason == Reason::Damaged {
                continue;
            }
            let (in_a_row, last) = self.targets.entry(order.target).or_insert((0, now));
            (*in_a_row, *last) = (in_a_row.saturating_add(1), now);
        }
        // One success shows that a target works, even if other orders failed.
        for (order, _) in with_result(true) {
            self.targets.remove(&order.target);
        }
        while self.slices.len() > FAILURES_MAX {
            let oldest = self.slices.iter().min_by_key(|(_, at)| **at).map(|(key, _)| *key);
            oldest.map(|key| self.slices.remove(&key));
        }
    }

    /// Forgets failures that are too old.
    pub fn expire(&mut self, now: Instant) {
        self.slices.retain(|_, at| now.since(*at) < AGE_MAX);
        self.targets.retain(|_, (_, last)| now.since(*last) < AGE_MAX);
    }

    /// Should another target be tried for this slice, if there is one?
    pub(super) fn avoid(&self, slice: SliceId, target: ServerId) -> bool {
        self.keeps_failing(target) || self.slices.contains_key(&(slice, target))
    }

    /// A sort key for orders: those without a failure first, those whose target keeps failing last.
    pub(super) fn rank(&self, order: &Order) -> (bool, bool) {
        let slice = order.slice.slice;
        let mut of_slice = self.slices.range((slice, ServerId(0))..=(slice, ServerId(u64::MAX)));
        (self.keeps_failing(order.target), of_slice.next().is_some())
    }

    fn keeps_failing(&self, target: ServerId) -> bool {
        self.targets.get(&target).is_some_and(|(in_a_row, _)| *in_a_row >= IN_A_ROW_MAX)
    }
}
