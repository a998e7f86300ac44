//! Finds the orphans of volumes that may be collected. Pure.
//!
//! While a region is away, any number of them are pinned. So a round passes only a few, and the next goes on there.

use mooseng_core::id::{InodeId, VolumeId};
use mooseng_meta_state::State;

/// Max pinned orphans that one round visits.
const PINNED_MAX: usize = 256;

#[derive(Default)]
pub(crate) struct OrphanSweep {
    after: Option<InodeId>,
    /// The visits after which it starts again, also if new orphans keep appearing ahead.
    left: usize,
    /// The applied index at which it began, as long as it has found only pinned orphans.
    pinned_at: Option<u64>,
}

impl OrphanSweep {
    /// Are all orphans of this state known to be pinned?
    pub(super) fn is_idle(&self, state: &State, volume: VolumeId) -> bool {
        state.orphans_count(volume) == 0 || (self.left == 0 && self.pinned_at == Some(state.applied()))
    }

    /// The next orphans that are not pinned.
    pub(super) fn next(&mut self, state: &State, volume: VolumeId, count_max: usize) -> Vec<InodeId> {
        if self.is_idle(state, volume) {
            return Vec::new();
        }
        if self.left == 0 {
            *self = Self { after: None, left: state.orphans_count(volume), pinned_at: Some(state.applied()) };
        }
        let orphans = state.namespace.orphans_from(self.after.or(Some(InodeId::unused_in(volume.slot()))));
        let orphans = orphans.take_while(|orphan| orphan.volume() == Some(volume));
        self.visit(orphans.map(|orphan| (orphan, state.is_pinned(orphan))), count_max)
    }

    fn visit(
        &mut self,
        mut orphans: impl Iterator<Item = (InodeId, bool)>,
        count_max: usize,
    ) -> Vec<InodeId> {
        let mut found = Vec::new();
        let mut pinned = 0;
        while self.left > 0 && pinned < PINNED_MAX && found.len() < count_max {
            let Some((orphan, is_pinned)) = orphans.next() else {
                self.left = 0;
                break;
            };
            self.after = Some(orphan);
            self.left -= 1;
            if is_pinned {
                pinned += 1;
            } else {
                self.pinned_at = None;
                found.push(orphan);
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_passes_few_pinned_orphans_and_a_sweep_ends() {
        let inode = |raw| InodeId::from_raw(raw).unwrap();
        let mut sweep = OrphanSweep { after: None, left: 600, pinned_at: Some(1) };
        let mut round = || {
            let first = sweep.after.map_or(1, |after| after.raw() + 1);
            let found = sweep.visit((first..20_000).map(|raw| (inode(raw), raw != 300)), 8);
            (found, sweep.left, sweep.pinned_at)
        };
        assert_eq!(round(), (vec![], 344, Some(1)));
        assert_eq!(round(), (vec![inode(300)], 87, None));
        assert_eq!(round(), (vec![], 0, None));
    }
}
