//! Tracks the slices that the registered servers could spread over more racks or hosts, and the misplaced ones. Pure.
//!
//! That depends on the servers' racks, so no index of a slot can list them. The leader checks each slice when it is
//! placed or arrives. It checks all once after its election, and after a change of the disks or classes.

use super::misplaced::Misplaced;
use super::targets::{Candidates, Targets};
use super::{Failures, assigned_parts};
use crate::placements::Placements;
use mooseng_core::class::Classes;
use mooseng_core::id::SliceId;
use mooseng_core::time::Instant;
use mooseng_meta_state::{SliceSets, State};
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Default)]
pub struct Crowding {
    crowded: SliceSets<()>,
    pruned: Option<((), u64)>,
    placements: Placements,
    /// The hash of the registered servers at the last update.
    servers_hash: u128,
    classes: Arc<Classes>,
    pub(super) misplaced: Misplaced,
}

impl Crowding {
    pub(super) fn slices(&self, from: Option<SliceId>) -> impl Iterator<Item = SliceId> {
        self.crowded.slices((), from)
    }

    /// The size of the parts outside their pools, by the raw class of their files.
    pub fn misplaced_bytes(&self) -> &BTreeMap<u32, u64> {
        &self.misplaced.bytes
    }

    /// Checks the slices that were placed since the last call, and up to `slices_max` of the sweep.
    pub fn update(&mut self, state: &State, classes: &Arc<Classes>, slices_max: usize) {
        self.crowded.prune(&mut self.pruned, slices_max, |(), slice| state.data.live().get(&slice).is_none());
        self.misplaced.count(state, classes, slices_max);
        let servers_hash = state.disks.chunk_servers().sum();
        if std::mem::replace(&mut self.servers_hash, servers_hash) != servers_hash || self.classes != *classes
        {
            self.classes = classes.clone();
            self.placements.sweep_again(state);
        }
        let slices =
            [self.placements.read_changes(state), self.placements.continue_sweep(state, slices_max)].concat();
        if slices.is_empty() {
            return;
        }
        let failures = Failures::default();
        let targets = Targets::new(all_servers(state, classes), &failures, Instant::ZERO);
        for info in slices {
            self.misplaced.check(state, classes, &info);
            let is_crowded = targets.spread(&info, &Vec::from_iter(assigned_parts(&info))).is_some();
            self.crowded.set_slice((), info.slice, is_crowded);
        }
    }
}

/// Counts every server as usable, so that liveness and free space do not matter.
fn all_servers(state: &State, classes: &Arc<Classes>) -> Candidates {
    let mut all = Candidates { classes: classes.clone(), ..Candidates::default() };
    state.disks.all().for_each(|(server, record)| all.add(server, record, 1));
    all
}
