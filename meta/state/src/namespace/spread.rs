//! Chooses the slot of a new inode. An inode never changes its slot, and only whole slots move between groups.
//!
//! A directory takes a slot in its parent's range, so that a move of slots rarely divides a tree. It does not take the
//! parent's own slot, because nothing could then part many directories that grow large.
//!
//! The first files of a directory share its slot. Later ones take other slots of the same group, in runs, so that a
//! create needs no transaction and no slot outgrows a group. The runs follow the directory's version, not its size: an
//! upload directory stays small, although all files begin there.

use crate::{COUNTER_MAX, Layout, Moves, Namespace, Quotas, State};
use mooseng_core::delegation::IdRange;
use mooseng_core::id::{IdKind, InodeId, SLOTS, Slot};
use mooseng_core::{limit, probe};

/// The changes of a directory whose new files share a slot. Once a move has parted a file from its name, its removal
/// needs a transaction. So a run is as long as a group of 4 GiB can bear.
const RUN_CHANGES: u64 = 1 << 20;
/// Odd, so that its multiples reach every slot.
const STRIDE: u64 = 2_531;
/// The last ids of a slot are for its own directories.
const KEPT_IDS: u64 = 1 << 32;
/// Max ids that are tried for a directory in a given range. If the group has the whole range, it takes 64 on average.
pub(super) const NEAR_TRIES_MAX: u32 = 1_024;
/// A slot is crowded with so many inodes, and so many times the mean of its group.
const CROWDED_INODES_MIN: usize = 16_384;
const CROWDED_FACTOR: usize = 4;

impl State {
    /// The slot in whose range new subdirectories belong. `None` if any range will do.
    pub fn home_of_subdirectories(&self, parent: InodeId) -> Option<Slot> {
        let inodes = self.namespace.inodes();
        let own = inodes.summary_of(parent.slot()).records;
        let mean = || inodes.len() / self.layout.slot_table().slots_of(self.layout.group()).count().max(1);
        let is_crowded = own >= limit!(CROWDED_INODES_MIN, 4) && own > CROWDED_FACTOR * mean();
        (!is_crowded && !self.quotas.is_top_directory(&self.namespace, parent)).then(|| parent.slot())
    }

    /// The id of the next file for a directory that has had this many changes.
    pub(super) fn next_file_id(&self, region: u8, parent: InodeId, changes: u64) -> Option<InodeId> {
        let home = parent.slot();
        let run = changes / limit!(RUN_CHANGES, 3);
        if run > 0
            && home.volume().is_none()
            && let Some(slot) = self.layout.slot_of_run(&self.moves, parent, run)
            && let Some(id) = self.next_id(region, IdKind::File, slot)
            && id.counter() < COUNTER_MAX - KEPT_IDS
        {
            probe!("a file takes another slot than its directory");
            return Some(id);
        }
        self.next_id(region, IdKind::File, home)
    }

    /// Reserves the ids of a directory's next files, unless their counter is near its end.
    pub(crate) fn reserve_file_ids(&mut self, region: u8, parent: InodeId, count: u32) -> Option<IdRange> {
        let changes = self.namespace.inodes.get(&parent).map_or(0, |record| record.version());
        let first = self.next_file_id(region, parent, changes)?;
        if !self.has_spare_ids(first.slot()) {
            return None;
        }
        let range = IdRange { first, count };
        self.namespace.reserve_id(range.ids().last()?);
        Some(range)
    }

    pub(crate) fn has_spare_ids(&self, slot: Slot) -> bool {
        self.next_id(0, IdKind::File, slot).is_some_and(|next| next.counter() < COUNTER_MAX - KEPT_IDS)
    }
}

impl Quotas {
    /// Is it the root, or a directory in it without a quota? Their subdirectories begin trees of their own. Within one
    /// group, a quota needs no allowances.
    pub fn is_top_directory(&self, namespace: &Namespace, directory: InodeId) -> bool {
        directory == InodeId::ROOT
            || namespace.recorded_parent(directory) == Some(InodeId::ROOT) && self.get(directory).is_none()
    }
}

impl Layout {
    /// The first of these ids for a directory of this group, if possible in the range of `home`.
    pub fn choose_directory_id(&self, ids: IdRange, home: Option<Slot>) -> Option<InodeId> {
        let is_near = |id: &InodeId| home.is_none_or(|home| id.slot().range() == home.range());
        let is_own = |id: &InodeId| self.owns(*id);
        let near = ids.ids().take(NEAR_TRIES_MAX as usize).filter(is_near).find(is_own);
        near.or_else(|| ids.ids().find(is_own))
    }

    /// Leaves out departing slots: their pause does not hold back the changes of other slots' directories.
    fn slot_of_run(&self, moves: &Moves, parent: InodeId, run: u64) -> Option<Slot> {
        let first = parent.raw().wrapping_add(run << 20).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 52;
        let slots = u64::from(SLOTS);
        let mut candidates =
            (0..slots).filter_map(|step| Slot::new(((first + step * STRIDE) % slots) as u16));
        let departure = moves.departure(self);
        candidates.find(|slot| {
            self.owns_slot(*slot) && departure.is_none_or(|departure| !departure.epochs.contains_key(slot))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::name;
    use crate::fixtures::slots::{begin, groups};
    use crate::{SlotSet, StateConfig};
    use mooseng_core::id::GroupId;

    #[test]
    fn only_a_huge_number_of_changes_leaves_the_slot() {
        let (state, ..) = groups(1);
        let (_, upload) = state.find(InodeId::ROOT, &name("0")).unwrap();
        let slot = |changes| state.next_file_id(0, upload, changes).unwrap().slot();
        assert_eq!([slot(0), slot(RUN_CHANGES - 1)], [upload.slot(); 2]);
        assert_ne!(slot(RUN_CHANGES), upload.slot());
        assert_ne!(slot(2 * RUN_CHANGES), slot(RUN_CHANGES));
    }

    #[test]
    fn runs_use_most_slots_that_the_group_keeps() {
        let [mut state, other] =
            [1, 2].map(|group| State::of_group(StateConfig::default(), GroupId(group), 64));
        let kept = SlotSet::from_iter(state.owned_slots().skip(8));
        let departing = state.owned_slots().take(8).collect();
        begin(&mut state, &other, &departing);
        let used = SlotSet::from_iter(
            (1..200).filter_map(|run| state.layout.slot_of_run(&state.moves, InodeId::ROOT, run)),
        );
        assert!(used.is_subset(&kept) && used.len() > 45, "{used:?}");
    }
}
