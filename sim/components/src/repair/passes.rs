//! The models of what repair remembers between rounds: recent failures, and its pass over all slices.

use super::rules::View;
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::time::Instant;
use mooseng_meta_maintenance::repair::{Order, Reason};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const REMEMBERED: Duration = Duration::from_secs(300);
const PAUSE_SECONDS_MAX: u64 = 256;
const FAILURES_IN_A_ROW: usize = 3;

/// The times at which each target has failed: for one slice, and under `None` for any since its last success.
#[derive(Default)]
pub(super) struct FailureHistory(BTreeMap<(ServerId, Option<SliceId>), Vec<Instant>>);

impl FailureHistory {
    pub(super) fn record(&mut self, results: &[(Order, bool)], now: Instant) {
        for (order, succeeded) in results {
            let (overall, of_slice) = ((order.target, None), (order.target, Some(order.slice.slice)));
            if *succeeded {
                self.0.remove(&overall);
            } else if results.iter().any(|(other, succeeded)| *succeeded && other.target == order.target) {
                self.0.insert(of_slice, vec![now]);
            } else {
                self.0.entry(of_slice).or_default().push(now);
                self.0.entry(overall).or_default().extend((order.reason != Reason::Damaged).then_some(now));
            }
        }
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, times| times.last().is_some_and(|last| now < *last + REMEMBERED));
    }

    pub(super) fn keeps_failing(&self, target: ServerId) -> bool {
        self.0.get(&(target, None)).is_some_and(|times| times.len() >= FAILURES_IN_A_ROW)
    }

    pub(super) fn is_suspect(&self, slice: SliceId, target: ServerId) -> bool {
        self.relevant(slice, target).next().is_some()
    }

    pub(super) fn is_paused(&self, slice: SliceId, target: ServerId, now: Instant) -> bool {
        self.relevant(slice, target).any(|times| now < last_pause(times).0)
    }

    /// Is the slice itself in its second or a later pause?
    pub(super) fn is_paused_again(&self, slice: SliceId, target: ServerId, now: Instant) -> bool {
        let pause = self.0.get(&(target, Some(slice))).map(|times| last_pause(times));
        pause.is_some_and(|(end, seconds)| now < end && seconds > 1)
    }

    /// 0 for an order without failures, more if its slice has failed, and most if its target keeps failing.
    pub(super) fn rank(&self, order: &Order) -> u8 {
        let has_failed = self.0.keys().any(|(_, slice)| *slice == Some(order.slice.slice));
        2 * u8::from(self.keeps_failing(order.target)) + u8::from(has_failed)
    }

    fn relevant(&self, slice: SliceId, target: ServerId) -> impl Iterator<Item = &Vec<Instant>> {
        let overall = self.0.get(&(target, None)).filter(|_| self.keeps_failing(target));
        overall.into_iter().chain(self.0.get(&(target, Some(slice))))
    }
}

/// The end and the seconds of the last pause. Each failure outside a pause starts one of twice the length.
fn last_pause(failures: &[Instant]) -> (Instant, u64) {
    let (mut end, mut seconds) = (Instant::ZERO, 0_u64);
    for &time in failures {
        if time >= end {
            seconds = (2 * seconds).clamp(1, PAUSE_SECONDS_MAX);
            end = time + Duration::from_secs(seconds);
        }
    }
    (end, seconds)
}

/// What happened in one pass.
#[derive(Default)]
struct Pass {
    /// The least urgent reason and number of spare parts for which it executes orders.
    threshold: (Reason, u8),
    is_retry: bool,
    has_waited: bool,
    planned: usize,
    /// The urgency of each deferred order, and its rank by failures.
    deferred: Vec<((Reason, u8), u8)>,
    results: Vec<bool>,
}

#[derive(Default)]
pub(super) struct Passes {
    pub(super) from: Option<SliceId>,
    pub(super) next: Option<SliceId>,
    /// The failures in the rounds for which this batch has waited.
    failed_while_waiting: usize,
    current: Pass,
    /// The last complete pass since the last loss of a server.
    previous: Option<Pass>,
    has_seen_loss: bool,
    lost: BTreeSet<ServerId>,
}

impl Passes {
    /// Returns the orders to execute in this round.
    pub(super) fn begin(
        &mut self,
        view: View<'_>,
        failures: &FailureHistory,
        slices_max: usize,
    ) -> Vec<Order> {
        let lost = view.lost_servers();
        if lost.iter().any(|server| !self.lost.contains(server)) {
            *self = Self { has_seen_loss: true, ..Self::default() };
        }
        let (slices, next) = view.batch(self.from, slices_max);
        (self.lost, self.next) = (lost, next);
        let (mut orders, pass) = (view.orders(failures, &slices), &mut self.current);
        pass.planned += orders.len();
        if (self.from, next) != (None, None) {
            let deferred = orders.extract_if(.., |order| (order.reason, order.spare) > pass.threshold);
            pass.deferred.extend(deferred.map(|order| ((order.reason, order.spare), failures.rank(&order))));
        }
        orders
    }

    pub(super) fn end(&mut self, selected: usize, results: &[bool]) {
        self.failed_while_waiting = 0;
        self.current.results.extend(results);
        if repeats_batch(selected, results) {
            return;
        }
        self.from = self.next;
        if self.from.is_none() {
            let ended = self.previous.insert(std::mem::take(&mut self.current));
            if ended.results.contains(&false) && !ended.is_retry {
                (self.current.threshold, self.current.is_retry) = (ended.threshold, true);
            } else if let Some((urgency, _)) = ended.deferred.iter().min() {
                self.current.threshold = *urgency;
            }
        }
    }

    /// Gives a batch with busy orders and no success another round, unless too many orders have failed meanwhile.
    pub(super) fn wait(&mut self, selected: usize, results: &[bool], failures_max: usize) -> bool {
        if results.contains(&true) || results.len() == selected {
            return false;
        }
        self.failed_while_waiting += results.len();
        let waits = self.failed_while_waiting < failures_max;
        if waits {
            self.current.has_waited = true;
            self.current.results.extend(results);
        }
        waits
    }

    pub(super) fn is_idle(&self) -> bool {
        self.previous.as_ref().is_some_and(|previous| previous.planned + self.current.planned == 0)
    }

    /// Repair hurries after a loss, after a success, after busy targets, and to reach orders that it has never tried.
    pub(super) fn is_busy(&self) -> bool {
        let has_untried = |pass: &Pass| pass.deferred.iter().any(|(_, rank)| *rank == 0);
        self.previous.as_ref().map_or(self.has_seen_loss, has_untried)
            || self.current.results.contains(&true)
            || self.current.has_waited
    }
}

/// A batch gets another round if it has made progress, but has orders left.
pub(super) fn repeats_batch(selected: usize, results: &[bool]) -> bool {
    results.contains(&true) && results.len() < selected
}
