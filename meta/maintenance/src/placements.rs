//! Hands a reader each slice once, and again whenever one of its parts moves. Pure.

use mooseng_core::id::{SliceId, Slot};
use mooseng_core::namespace::SliceInfo;
use mooseng_meta_state::{SliceChange, State};
use std::collections::BTreeSet;

#[derive(Default)]
pub(crate) struct Placements {
    /// The last change that was read.
    seen: Option<u64>,
    /// The next slice to check in each slot of this sweep, and the slots of the next sweep.
    sweep: Vec<SliceId>,
    unchecked: BTreeSet<Slot>,
}

impl Placements {
    pub(crate) fn is_sweeping(&self) -> bool {
        !self.sweep.is_empty() || !self.unchecked.is_empty()
    }

    pub(crate) fn sweep_again(&mut self, state: &State) {
        self.unchecked.extend(state.data.slots_with_parts());
    }

    /// The slices that were placed since the last call. The sweep brings those that the state no longer lists.
    pub(crate) fn read_changes(&mut self, state: &State) -> Vec<SliceInfo> {
        let changes = state.data.recent_slices().read(&mut self.seen);
        if changes.is_none() {
            self.sweep_again(state);
        }
        let mut placed = Vec::new();
        for change in changes.into_iter().flatten() {
            match change {
                SliceChange::Placed(slice) => placed.extend(state.data.slice(slice)),
                SliceChange::Arrived(slot) => _ = self.unchecked.insert(slot),
            }
        }
        placed
    }

    pub(crate) fn continue_sweep(&mut self, state: &State, slices_max: usize) -> Vec<SliceInfo> {
        if self.sweep.is_empty() {
            self.sweep.extend(std::mem::take(&mut self.unchecked).into_iter().map(SliceId::first_in));
        }
        let mut slices = Vec::new();
        while slices.len() < slices_max
            && let Some(from) = self.sweep.pop()
        {
            let mut rest =
                state.data.live().iter_from(&from).take_while(|(slice, _)| slice.slot() == from.slot());
            slices
                .extend(rest.by_ref().take(slices_max - slices.len()).map(|(slice, live)| live.info(*slice)));
            self.sweep.extend(rest.next().map(|(slice, _)| *slice));
        }
        slices
    }
}
