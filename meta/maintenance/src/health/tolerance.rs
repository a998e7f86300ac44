//! Tracks which failures the slices survive while all their parts are usable. Pure.
//!
//! Each slice is filed under its class and tolerance when it is placed. One slice that still fits proves that a set is
//! not empty, so a call without changes visits a few slices, however many there are.

use super::HealthView;
use crate::placements::Placements;
use mooseng_core::id::SliceId;
use mooseng_core::namespace::SliceInfo;
use mooseng_meta_state::{Dependence, FailureDomains, SliceSets, State, Tolerance};
use mooseng_net::proto::admin::DataTolerance;
use std::collections::BTreeSet;

/// Each new entry of the sets pays for pruning two.
const PRUNED_SLICES_PER_ENTRY: usize = 128;

/// A storage class in its raw form, and a tolerance.
type Key = (u32, Tolerance);

#[derive(Default)]
pub struct ToleranceTracker {
    term: u64,
    applied: u64,
    domains: FailureDomains,
    placements: Placements,
    /// They also have slices that have since moved or been deleted.
    sets: SliceSets<Key>,
    pruned: Option<(Key, u64)>,
}

impl ToleranceTracker {
    /// Files the new slices, and up to `slices_max` old ones. Returns `None` until it has filed all.
    pub fn advance(&mut self, state: &State, view: &HealthView, slices_max: usize) -> Option<DataTolerance> {
        if self.term != view.registry.term() || self.domains != view.domains {
            *self = Self { term: view.registry.term(), domains: view.domains.clone(), ..Self::default() };
        }
        // In an older copy of the state, the newest slices would look deleted.
        if state.applied() >= self.applied {
            self.applied = state.applied();
            self.update(state, slices_max);
        }
        (!self.placements.is_sweeping()).then(|| self.report())
    }

    fn update(&mut self, state: &State, slices_max: usize) {
        let entries = self.sets.len();
        self.placements.read_changes(state).iter().for_each(|info| self.insert(state, info));
        let pruned_max = (self.sets.len() - entries) * PRUNED_SLICES_PER_ENTRY;
        self.sets.prune(&mut self.pruned, pruned_max, |_, slice| state.data.live().get(&slice).is_none());
        self.placements.continue_sweep(state, slices_max).iter().for_each(|info| self.insert(state, info));
        for key in Vec::from_iter(self.sets.set_keys()) {
            let is_stale = |slice: &SliceId| {
                state.data.slice(*slice).and_then(|info| self.key(state, &info)) != Some(key)
            };
            for slice in Vec::from_iter(self.sets.slices(key, None).take(slices_max).take_while(is_stale)) {
                self.sets.set_slice(key, slice, false);
            }
        }
    }

    fn insert(&mut self, state: &State, info: &SliceInfo) {
        if let Some(key) = self.key(state, info) {
            self.sets.set_slice(key, info.slice, true);
        }
    }

    /// `None` if no file has the slice here, or if it lacks a part and so is a suspect.
    fn key(&self, state: &State, info: &SliceInfo) -> Option<Key> {
        if state.data.is_held(info.slice) || state.is_remote(info.slice) {
            return None;
        }
        Some((info.class.to_raw(), self.domains.of_complete(info.class, &info.parts)?))
    }

    fn report(&self) -> DataTolerance {
        let classes = |kind| {
            let keys = self
                .sets
                .set_keys()
                .filter(|(_, tolerance)| unwanted(&self.domains, *tolerance) == Some(kind));
            let mut classes = Vec::from_iter(keys.map(|(class, _)| class));
            classes.dedup();
            classes
        };
        DataTolerance {
            least: Tolerance::least(self.sets.set_keys().map(|(_, tolerance)| tolerance)).map(Into::into),
            classes_needing_a_host: classes(Dependence::Host),
            classes_needing_a_rack: classes(Dependence::Rack),
        }
    }
}

/// What a complete slice depends on, unless its class has no redundancy.
pub(super) fn unwanted(domains: &FailureDomains, tolerance: Tolerance) -> Option<Dependence> {
    if tolerance.servers == 0 { None } else { domains.dependence(tolerance) }
}

/// The tolerance of two sets of slices together.
pub(super) fn combine(one: &DataTolerance, other: &DataTolerance) -> DataTolerance {
    let union = |one: &[u32], other: &[u32]| Vec::from_iter(BTreeSet::from_iter([one, other].concat()));
    DataTolerance {
        least: Tolerance::least(one.least.into_iter().chain(other.least).map(Tolerance::from))
            .map(Into::into),
        classes_needing_a_host: union(&one.classes_needing_a_host, &other.classes_needing_a_host),
        classes_needing_a_rack: union(&one.classes_needing_a_rack, &other.classes_needing_a_rack),
    }
}

#[cfg(test)]
mod tests;
