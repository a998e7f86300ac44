//! Which group has owned a slot at which indexes of its log, according to the committed moves.

use super::Owners;
use mooseng_core::id::{GroupId, InodeId, Slot};
use std::collections::BTreeMap;
use std::ops::Range;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Tenures {
    pub(super) first: Owners,
    /// All owners of each slot that has moved. The last range is empty while the slot is between two groups.
    moved: BTreeMap<Slot, Vec<(GroupId, Range<u64>)>>,
}

impl Tenures {
    pub(super) fn new(first: Owners) -> Self {
        Self { first, moved: BTreeMap::new() }
    }

    /// Records that `group` has released or acquired a slot for `target` at a log index.
    pub(super) fn record(&mut self, slot: Slot, (group, index): (GroupId, u64), target: GroupId) {
        let owners =
            self.moved.entry(slot).or_insert_with(|| vec![(self.first.of_slot(|| slot), 0..u64::MAX)]);
        let Some((_, last)) = owners.last_mut() else { return };
        if group == target {
            last.start = index;
        } else {
            last.end = index;
            owners.push((target, u64::MAX..u64::MAX));
        }
    }

    /// The group that owns the slot now, or is about to acquire it.
    pub fn owner(&self, slot: impl Fn() -> Slot) -> GroupId {
        let owners = (!self.moved.is_empty()).then(|| self.moved.get(&slot())).flatten();
        owners.and_then(|owners| owners.last()).map_or_else(|| self.first.of_slot(slot), |(group, _)| *group)
    }

    pub fn of_inode(&self, inode: InodeId) -> GroupId {
        self.owner(|| inode.slot())
    }

    /// Did the group own the slot after it had applied this index?
    pub fn owned_at(&self, slot: impl Fn() -> Slot, (group, index): (GroupId, u64)) -> bool {
        match (!self.moved.is_empty()).then(|| self.moved.get(&slot())).flatten() {
            Some(owners) => owners.iter().any(|(owner, indexes)| *owner == group && indexes.contains(&index)),
            None => self.first.of_slot(slot) == group,
        }
    }
}
