//! Chooses the group and the id of a new directory. `apply` accepts any unused id, so this policy may change freely.

use crate::state::State;
use mooseng_core::id::{GroupId, IdKind, InodeId, SLOTS, Slot};
use std::collections::BTreeMap;

/// Max ids tried in one slot. A group with a single slot needs 4,096 tries on average.
const TRIES_MAX: u64 = 32 * SLOTS as u64;

/// What the cluster knows of a group's capacity.
#[derive(Clone, Copy, Debug)]
pub struct GroupLoad {
    pub group: GroupId,
    /// Its free capacity, in any unit.
    pub free: u32,
    /// It has far more than its share of records or requests.
    pub is_overfull: bool,
}

/// The group for a new directory in `parent`. `draw` is a random number.
///
/// A directory stays with its parent, so that a subtree needs no transactions. The top two levels, and the new
/// directories of an overfull group, go to any group that is not overfull, in proportion to its free capacity.
pub fn place(state: &State, parent: InodeId, groups: &[GroupLoad], draw: u64) -> GroupId {
    let own = state.group();
    let is_near_root = state.recorded_parent(parent) == Some(InodeId::ROOT);
    if !is_near_root && !groups.iter().any(|load| load.group == own && load.is_overfull) {
        return own;
    }
    let candidates = || groups.iter().filter(|load| !load.is_overfull);
    let total: u64 = candidates().map(|load| u64::from(load.free)).sum();
    let (point, mut end) = (draw % total.max(1), 0);
    let chosen = candidates().find(|load| {
        end += u64::from(load.free);
        point < end
    });
    chosen.map_or(own, |load| load.group)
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

    pub(super) fn choose(&mut self, state: &State) -> Option<InodeId> {
        let slots = (1..=SLOTS).filter_map(|step| Slot::new((self.last_slot + step) % SLOTS));
        let id = slots.filter(|slot| state.owns_slot(*slot)).find_map(|slot| {
            let next = state.next_id(self.region, IdKind::Directory, slot)?.counter();
            let first = self.chosen.get(&slot).map_or(next, |chosen| next.max(chosen + 1));
            let counters = first..first + TRIES_MAX;
            let mut ids =
                counters.map_while(|counter| InodeId::new(self.region, IdKind::Directory, slot, counter));
            ids.find(|id| state.owns(*id))
        })?;
        self.last_slot = id.birth_slot().get();
        self.chosen.insert(id.birth_slot(), id.counter());
        Some(id)
    }
}
