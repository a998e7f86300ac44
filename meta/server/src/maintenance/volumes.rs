//! Has the lost slices of volumes fetched from other regions.

use super::MaintenanceRound;
use mooseng_core::id::{InodeId, SliceId, VolumeId};
use mooseng_meta_service::volumes::{LostRange, VolumeCall};
use mooseng_meta_state::State;
use std::collections::{BTreeMap, BTreeSet};

/// Max slices in one search, and max ranges that one round passes on.
const SLICES_MAX: usize = 65_536;
const RANGES_MAX: usize = 32;

/// Finds the files of lost slices. The state has no index for that, so each round scans some extents.
#[derive(Default)]
pub(super) struct LostSearch {
    slices: BTreeSet<SliceId>,
    /// The file and the offset at which the scan continues.
    cursor: Option<(InodeId, u64)>,
}

impl LostSearch {
    pub(super) fn add(&mut self, lost: &[SliceId]) {
        let free = SLICES_MAX - self.slices.len();
        self.slices.extend(lost.iter().filter(|slice| slice.slot().volume().is_some()).take(free));
    }

    fn advance(&mut self, state: &State, extents_max: usize) -> BTreeMap<VolumeId, Vec<LostRange>> {
        let mut found = BTreeMap::<VolumeId, Vec<LostRange>>::new();
        let Some((first, last)) = self.slices.first().zip(self.slices.last()) else { return found };
        let (start, offset) = self.cursor.take().unwrap_or((InodeId::unused_in(first.slot()), 0));
        let end = last.slot();
        let mut ranges = 0;
        for (count, (file, extent)) in
            state.extents_from(start, offset).take_while(|(file, _)| file.slot() <= end).enumerate()
        {
            if count >= extents_max || ranges >= RANGES_MAX {
                self.cursor = Some((file, extent.offset));
                return found;
            }
            if let Some(volume) = file.volume()
                && self.slices.contains(&state.data.stored_id(extent.slice))
                && !mooseng_meta_state::undo::is_undo_file(file)
            {
                found.entry(volume).or_default().push(LostRange {
                    file,
                    offset: extent.offset,
                    slice: extent.slice,
                });
                ranges += 1;
            }
        }
        // The next count names those again that are still lost.
        self.slices.clear();
        found
    }
}

impl MaintenanceRound<'_> {
    pub(super) async fn repair_across_regions(&self, search: &mut LostSearch) {
        for (volume, ranges) in search.advance(&self.state, self.config.slices_max) {
            // If the call fails, a later round repeats it.
            let _ = self.handle.call_volume(volume, |reply| VolumeCall::Repair { ranges, reply }).await;
        }
    }
}
