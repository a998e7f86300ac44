//! Chooses the group and the id of a new directory. `apply` accepts any unused id, so this policy may change freely.

use mooseng_core::delegation::IdRange;
use mooseng_core::id::{GroupId, IdKind, InodeId, SLOTS, Slot};
use mooseng_meta_state::State;
use std::collections::BTreeMap;

/// Max ids tried in one slot. A group with a single slot needs 4,096 tries on average.
const TRIES_MAX: u32 = 32 * SLOTS as u32;

/// The number of records in each group.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GroupSizes {
    pub records: BTreeMap<GroupId, usize>,
    /// A smaller excess over the mean is not worth the loss of locality.
    pub excess_min: usize,
    /// A group whose changes cost more than those of the others. It gets no directories.
    pub avoided: Option<GroupId>,
}

impl GroupSizes {
    /// The groups with over 1.25 times the mean.
    pub fn overfull(&self) -> Vec<GroupId> {
        let takers = self.records.keys().filter(|group| Some(**group) != self.avoided).count();
        let mean = self.records.values().sum::<usize>() / takers.max(1);
        let limit = mean.saturating_add(self.excess_min.max(mean / 4));
        self.records.iter().filter(|(_, records)| **records > limit).map(|(group, _)| *group).collect()
    }
}

/// The group for a new directory in `parent`. `drawn` lists groups in a random order.
///
/// A directory stays with its parent, so that a subtree needs no transactions. The top two levels, and the new
/// directories of an overfull group, go to the first group that is not overfull.
pub fn place(
    state: &State,
    parent: InodeId,
    sizes: &GroupSizes,
    drawn: impl IntoIterator<Item = GroupId>,
) -> GroupId {
    let (own, mut overfull) = (state.layout.group(), sizes.overfull());
    overfull.extend(sizes.avoided);
    if !state.quotas.is_top_directory(&state.namespace, parent) && !overfull.contains(&own) {
        return own;
    }
    drawn.into_iter().find(|group| !overfull.contains(group)).unwrap_or(own)
}

/// Finds ids that hash to the group's own slots.
///
/// It takes the counters of those slots in turn. With the parent's counter, the files that are being created in a
/// busy directory would always use the id first.
pub(super) struct Allocator {
    region: u8,
    last_slot: u16,
    /// The last counter chosen in each slot, which the log may not have reserved yet.
    chosen: BTreeMap<Slot, u64>,
}

impl Allocator {
    pub(super) fn new(region: u8) -> Self {
        Self { region, last_slot: 0, chosen: BTreeMap::new() }
    }

    /// Prefers the range of `home`.
    pub(super) fn choose(&mut self, state: &State, home: Option<Slot>) -> Option<InodeId> {
        let slots = (1..=SLOTS).filter_map(|step| Slot::new((self.last_slot + step) % SLOTS));
        let id = slots.filter(|slot| state.layout.owns_slot(*slot)).find_map(|slot| {
            let next = state.next_id(self.region, IdKind::Directory, slot)?.counter();
            let first = self.chosen.get(&slot).map_or(next, |chosen| next.max(chosen + 1));
            let first = InodeId::new(self.region, IdKind::Directory, slot, first)?;
            state.layout.choose_directory_id(IdRange { first, count: TRIES_MAX }, home)
        })?;
        self.last_slot = id.birth_slot().get();
        self.chosen.insert(id.birth_slot(), id.counter());
        Some(id)
    }
}
