//! Tracks the slices that the registered servers could spread over more racks or hosts. Pure.
//!
//! That depends on the servers' racks, so no index of a slot can list them. The leader checks each slice when it is
//! placed or arrives. It checks all once after its election, and after a change of the registered servers.

use super::Failures;
use super::assigned_parts;
use super::targets::{Candidates, Targets};
use mooseng_core::id::{SliceId, Slot};
use mooseng_core::namespace::SliceInfo;
use mooseng_core::placement::{Candidate, host_of};
use mooseng_core::time::Instant;
use mooseng_meta_state::{SliceChange, SliceSets, State};
use std::collections::BTreeSet;

#[derive(Default)]
pub struct Crowding {
    crowded: SliceSets<()>,
    pruned: Option<((), u64)>,
    /// The last change that was read, and the hash of the registered servers then.
    seen: Option<u64>,
    servers_hash: u128,
    /// The next slice to check in each slot of this sweep, and the slots of the next sweep.
    sweep: Vec<SliceId>,
    unchecked: BTreeSet<Slot>,
}

impl Crowding {
    pub(super) fn slices(&self, from: Option<SliceId>) -> impl Iterator<Item = SliceId> {
        self.crowded.slices((), from)
    }

    /// Checks the slices that were placed since the last call, and up to `slices_max` of the sweep.
    pub fn update(&mut self, state: &State, slices_max: usize) {
        self.crowded.prune(&mut self.pruned, slices_max, |(), slice| state.live.get(&slice).is_none());
        let slices = [self.read_changes(state), self.continue_sweep(state, slices_max)].concat();
        if slices.is_empty() {
            return;
        }
        let failures = Failures::default();
        let targets = Targets::new(all_servers(state), &failures, Instant::ZERO);
        for info in slices {
            let is_crowded = targets.spread(&info, &Vec::from_iter(assigned_parts(&info))).is_some();
            self.crowded.set_slice((), info.slice, is_crowded);
        }
    }

    fn read_changes(&mut self, state: &State) -> Vec<SliceInfo> {
        let changes = state.recent_slices.read(&mut self.seen);
        let servers_hash = state.chunk_servers.sum();
        if std::mem::replace(&mut self.servers_hash, servers_hash) != servers_hash || changes.is_none() {
            self.unchecked.extend(state.slots_with_parts());
        }
        let mut placed = Vec::new();
        for change in changes.into_iter().flatten() {
            match change {
                SliceChange::Placed(slice) => placed.extend(state.slice(slice)),
                SliceChange::Arrived(slot) => _ = self.unchecked.insert(slot),
            }
        }
        placed
    }

    fn continue_sweep(&mut self, state: &State, slices_max: usize) -> Vec<SliceInfo> {
        if self.sweep.is_empty() {
            self.sweep.extend(std::mem::take(&mut self.unchecked).into_iter().map(SliceId::first_in));
        }
        let mut slices = Vec::new();
        while slices.len() < slices_max
            && let Some(from) = self.sweep.pop()
        {
            let mut rest = state.live.iter_from(&from).take_while(|(slice, _)| slice.slot() == from.slot());
            slices
                .extend(rest.by_ref().take(slices_max - slices.len()).map(|(slice, live)| live.info(*slice)));
            self.sweep.extend(rest.next().map(|(slice, _)| *slice));
        }
        slices
    }
}

/// Counts every server as usable, so that liveness and free space do not matter.
fn all_servers(state: &State) -> Candidates {
    let servers = state.chunk_servers().map(|(server, record)| Candidate {
        server,
        rack: (*record.rack).into(),
        host: host_of(&record.address).into(),
        weight: 1,
        usable: true,
    });
    Candidates { servers: servers.collect(), last_resort: BTreeSet::new() }
}
