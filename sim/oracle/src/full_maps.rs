//! Tracks which changes hit the map memory limit. A helper for the `space` and `progress` oracles.
//!
//! Only the leader knows how well its extents pack, so it reports the memory in use. The limit is checked here.

use crate::history::{History, Operation, RequestId};
use crate::{Fact, Observation};
use mooseng_core::event::Event;
use mooseng_core::namespace::Op;
use mooseng_core::time::Instant;
use std::collections::BTreeMap;

pub(super) struct FullMaps {
    /// How many extents the files of a group may have.
    extents_max: u64,
    /// For each operation that hit the limit, when it last did.
    denied: BTreeMap<usize, Instant>,
}

impl FullMaps {
    pub(super) fn new(extents_max: u64) -> Self {
        Self { extents_max, denied: BTreeMap::new() }
    }

    pub(super) fn observe(&mut self, seen: &Observation<'_>) {
        let Fact::Event { event: &Event::MapsFull { session, sequence, extents }, .. } = seen.fact else {
            return;
        };
        let Some(operation) = seen.history.of_request(RequestId { session, sequence }) else { return };
        let added = extents_added(operation);
        // Up to an eighth is reserved for small changes.
        if added > 0 && extents + added > self.extents_max - self.extents_max / 8 {
            self.denied.insert(operation.number, seen.at);
        }
    }

    /// When the operation last hit the limit.
    pub(super) fn denied_last(&self, operation: &Operation) -> Option<Instant> {
        self.denied.get(&operation.number).copied()
    }

    /// When the limit last delayed the operation, or a change that kept it out of the session's window.
    pub(super) fn delayed_last(
        &self,
        operation: &Operation,
        history: &History,
        window: u64,
    ) -> Option<Instant> {
        let blockers = self
            .denied
            .iter()
            .filter(|(number, _)| blocks(&history.operations()[**number], operation, history, window));
        blockers.map(|(_, at)| *at).chain(self.denied_last(operation)).max()
    }
}

/// Did `waiter` need the end of `blocker` to get a sequence number? A change in the history keeps its number through
/// all retries in one group, unlike that of a mount.
pub(super) fn blocks(blocker: &Operation, waiter: &Operation, history: &History, window: u64) -> bool {
    let is_outside = history.requests_of(blocker).any(|RequestId { session, sequence }| {
        let last = RequestId { session, sequence: sequence + window - 1 };
        if waiter.request.is_some() {
            history.requests_of(waiter).any(|request| request.session == session && request > last)
        } else {
            waiter.change().is_some() && waiter.client == blocker.client && history.of_request(last).is_some()
        }
    });
    let precedes = |first: &Operation, second: &Operation| first.ended().is_some_and(|at| at < second.called);
    is_outside && !precedes(blocker, waiter) && !precedes(waiter, blocker)
}

/// The most extents that a change can add to files: each new one may split another.
pub(super) fn extents_added(operation: &Operation) -> u64 {
    match operation.change() {
        Some(Op::Commit { extents, .. } | Op::Compact { extents, .. }) => 2 * extents.len() as u64,
        Some(Op::Punch { .. }) => 1,
        // The most that one call copies.
        Some(Op::CopyRange { .. }) => 1_025,
        _ => 0,
    }
}
