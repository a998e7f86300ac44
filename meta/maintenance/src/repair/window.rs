//! A sliding window of rebuilds on each target. Pure.
//!
//! A rebuild may outlast its round. It then holds up only its slice and its place in the window, and its result counts
//! in the round in which it ends.

use super::Order;
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::probe;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

#[derive(Default)]
struct TargetQueue {
    waiting: VecDeque<Order>,
    running: usize,
    failed: usize,
}

#[derive(Default, PartialEq, Eq, Debug)]
pub struct RoundResults {
    /// The orders that have ended, and whether each has succeeded.
    pub orders: Vec<Order>,
    pub succeeded: Vec<bool>,
    /// Their number, plus that of the orders that were not started or found their target busy.
    pub selected: usize,
}

#[derive(Default)]
pub struct Window {
    targets: BTreeMap<ServerId, TargetQueue>,
    /// The slice and the index of each running rebuild: of this round, and of earlier ones.
    current: BTreeSet<(SliceId, u8)>,
    earlier: BTreeSet<(SliceId, u8)>,
    results: RoundResults,
}

impl Window {
    pub fn is_empty(&self) -> bool {
        self.current.is_empty() && self.earlier.is_empty()
    }

    /// The orders must be planned on a state that is newer than all results so far.
    pub fn begin_round(&mut self, orders: Vec<Order>) {
        for order in orders {
            let slice = order.slice.slice;
            if self.earlier.range((slice, 0)..=(slice, u8::MAX)).next().is_none() {
                self.targets.entry(order.target).or_default().waiting.push_back(order);
            }
        }
    }

    /// Returns the orders to start now. A target stops after a few failures. Otherwise a dead one would fail all its
    /// slices, and the planner would rank them last.
    pub fn start(&mut self, rebuilds_max: usize) -> Vec<Order> {
        let mut started = Vec::new();
        for target in self.targets.values_mut() {
            if target.failed >= rebuilds_max {
                self.results.selected += std::mem::take(&mut target.waiting).len();
            }
            let count = target.waiting.len().min(rebuilds_max - target.running);
            target.running += count;
            started.extend(target.waiting.drain(..count));
        }
        self.current.extend(started.iter().map(|order| (order.slice.slice, order.index)));
        started
    }

    /// `succeeded` is `None` if the target was too busy to start the rebuild.
    pub fn finish(&mut self, order: Order, succeeded: Option<bool>) {
        let part = (order.slice.slice, order.index);
        let was_running = self.current.remove(&part) || self.earlier.remove(&part);
        assert!(was_running, "{order:?} ends once");
        let target = self.targets.entry(order.target).or_default();
        target.running -= 1;
        target.failed += usize::from(succeeded == Some(false));
        self.results.selected += 1;
        if let Some(succeeded) = succeeded {
            self.results.orders.push(order);
            self.results.succeeded.push(succeeded);
        }
    }

    /// Does an order of this round wait or run?
    pub fn has_work(&self) -> bool {
        !self.current.is_empty() || self.targets.values().any(|target| !target.waiting.is_empty())
    }

    pub fn end_round(&mut self) -> RoundResults {
        if !self.current.is_empty() {
            probe!("a rebuild outlasts its round");
        }
        self.earlier.append(&mut self.current);
        for target in self.targets.values_mut() {
            self.results.selected += std::mem::take(&mut target.waiting).len();
            target.failed = 0;
        }
        self.targets.retain(|_, target| target.running > 0);
        std::mem::take(&mut self.results)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::repair::Reason;
    use mooseng_core::namespace::SliceInfo;

    fn order(number: u64) -> Order {
        let slice =
            SliceInfo::stored(SliceId::from_raw(number).unwrap(), Default::default(), 9, vec![None; 2]);
        Order {
            reason: Reason::Missing,
            spare: 0,
            slice,
            index: 0,
            source: None,
            target: ServerId(1),
            from: Vec::new(),
        }
    }

    #[test]
    fn a_slow_rebuild_holds_only_its_place() {
        let mut window = Window::default();
        window.begin_round((1..=4).map(order).collect());
        assert_eq!(window.start(2), [1, 2].map(order));
        window.finish(order(2), Some(true));
        let results = RoundResults { orders: vec![order(2)], succeeded: vec![true], selected: 3 };
        assert_eq!(window.end_round(), results);
        window.begin_round([1, 3, 4].map(order).into());
        for number in [3, 4] {
            assert_eq!(window.start(2), [order(number)]);
            window.finish(order(number), None);
        }
        assert!(!window.has_work() && !window.is_empty());
        window.finish(order(1), Some(false));
        let results = RoundResults { orders: vec![order(1)], succeeded: vec![false], selected: 3 };
        assert_eq!(window.end_round(), results);
        assert!(window.is_empty());
    }

    #[test]
    fn a_failing_target_stops_until_the_next_round() {
        let mut window = Window::default();
        for _ in 0..2 {
            window.begin_round((1..=3).map(order).collect());
            assert_eq!(window.start(1), [order(1)]);
            window.finish(order(1), Some(false));
            assert!(window.start(1).is_empty() && !window.has_work());
            assert_eq!(window.end_round().selected, 3);
        }
    }
}
