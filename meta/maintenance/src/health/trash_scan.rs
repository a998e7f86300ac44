//! Finds the slices that only the trash needs. The state has no index for that, so it counts the references of hidden
//! files. A slice that another slot references counts as needed. Pure.

use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::SliceInfo;
use mooseng_meta_state::State;
use std::collections::BTreeMap;

/// All calls must get the same state.
#[derive(Default)]
pub struct TrashScan {
    file: InodeId,
    /// `None` once the file is finished.
    offset: Option<u64>,
    /// The references to each wanted slice that the scan has not found.
    others: BTreeMap<SliceId, u32>,
}

impl TrashScan {
    /// Visits up to `steps_max` files and extents. Returns whether it has finished.
    pub fn advance(&mut self, state: &State, wanted: impl Fn(&SliceInfo) -> bool, steps_max: usize) -> bool {
        for _ in 0..steps_max {
            let next = self.offset.and_then(|offset| state.extents_in(self.file, offset, u64::MAX).next());
            let Some(extent) = next else {
                let Some((file, is_only_trash)) = state.trashed_after(self.file) else { return true };
                self.file = file;
                self.offset = is_only_trash.then_some(0);
                continue;
            };
            self.offset = Some(extent.end());
            let slice = state.data.stored_id(extent.slice);
            if slice.slot() == self.file.slot()
                && let Some(live) = state.data.live().get(&slice).filter(|live| !live.is_remote())
                && state.data.slice(slice).is_some_and(|info| wanted(&info))
            {
                let others = self.others.entry(slice).or_insert(live.extents);
                *others = others.saturating_sub(1);
            }
        }
        false
    }

    pub fn has_found(&self, slice: SliceId) -> bool {
        self.others.get(&slice) == Some(&0)
    }

    pub fn count(&self) -> u64 {
        self.others.values().filter(|others| **others == 0).count() as u64
    }
}
