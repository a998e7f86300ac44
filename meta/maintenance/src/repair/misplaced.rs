//! Tracks the slices with parts outside the pool of their stage, and adds up those parts. Pure.

use super::part_bytes;
use crate::batch::SliceIds;
use mooseng_core::class::Classes;
use mooseng_core::id::SliceId;
use mooseng_core::label::Label;
use mooseng_core::namespace::SliceInfo;
use mooseng_meta_state::{SliceSets, State};
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Misplaced {
    by_pool: SliceSets<Label>,
    /// The next slice of the count that is under way, and its sums.
    next: Option<(Label, SliceId)>,
    counted: BTreeMap<u32, u64>,
    /// The result of the last complete count, by the class of the files.
    pub(super) bytes: BTreeMap<u32, u64>,
}

/// The pool of a slice, and the size of its parts on other disks. `None` if it has no such part.
fn outside(state: &State, classes: &Classes, info: &SliceInfo) -> Option<(Label, u64)> {
    let label = classes.pool_of(info.format)?;
    let disks = info.parts.iter().filter_map(|server| state.disks.get((*server)?));
    let parts = disks.filter(|disk| !disk.is_in(Some(label))).count() as u64;
    (parts > 0).then(|| (label, parts * part_bytes(info)))
}

impl Misplaced {
    pub(super) fn check(&mut self, state: &State, classes: &Classes, info: &SliceInfo) {
        if let Some((label, _)) = outside(state, classes, info) {
            self.by_pool.set_slice(label, info.slice, true);
        }
    }

    /// One list for each wanted pool.
    pub(super) fn slices(
        &self,
        from: Option<SliceId>,
        is_wanted: impl Fn(Label) -> bool,
    ) -> Vec<SliceIds<'_>> {
        let wanted = self.by_pool.set_keys().filter(|label| is_wanted(*label));
        wanted.map(|label| Box::new(self.by_pool.slices(label, from)) as SliceIds<'_>).collect()
    }

    /// Counts up to `slices_max` more slices, and forgets those that are no longer misplaced.
    pub(super) fn count(&mut self, state: &State, classes: &Classes, slices_max: usize) {
        let sets = self.by_pool.clone();
        let (first, from) = self.next.unzip();
        let mut rest = sets.set_keys().filter(|label| Some(*label) >= first).flat_map(|label| {
            sets.slices(label, if Some(label) == first { from } else { None })
                .map(move |slice| (label, slice))
        });
        for (label, slice) in rest.by_ref().take(slices_max) {
            if let Some(info) = state.data.slice(slice)
                && let Some((pool, bytes)) = outside(state, classes, &info)
                && pool == label
            {
                *self.counted.entry(info.format.class.to_raw()).or_default() += bytes;
            } else {
                self.by_pool.set_slice(label, slice, false);
            }
        }
        self.next = rest.next();
        if self.next.is_none() {
            self.bytes = std::mem::take(&mut self.counted);
        }
    }
}
