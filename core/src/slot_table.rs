//! Which group owns each slot. The table does not know where a group's servers are.

use crate::id::{GroupId, InodeId, SLOTS, SLOTS_WITH_VOLUMES, Slot};
use crate::random::mix;
use std::collections::BTreeMap;

/// The bits of a [position](Ownership::position) that hold the log index.
const INDEX_BITS: u32 = 48;

/// One line of a [`SlotTable`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Ownership {
    pub group: GroupId,
    /// Counts the slot's owners, from 1.
    pub epoch: u64,
}

impl Ownership {
    /// Every slot of a new cluster with one group.
    pub const SOLE: Self = Self { group: GroupId::ROOT, epoch: 1 };
    /// A slot of this epoch cannot move again.
    pub const EPOCH_MAX: u64 = 1 << (u64::BITS - INDEX_BITS);

    /// How often the slot has moved.
    pub fn moves(self) -> u64 {
        self.epoch.saturating_sub(1)
    }

    /// Orders an index of this owner's log after those of all earlier owners. For the first owner, it is the index.
    pub fn position(self, index: u64) -> u64 {
        self.moves() << INDEX_BITS | index
    }

    /// The log index of a position, unless that belongs to another owner.
    pub fn index_at(self, position: u64) -> Option<u64> {
        (position >> INDEX_BITS == self.moves()).then_some(position & ((1 << INDEX_BITS) - 1))
    }
}

/// The owner of every slot. The default is the table of a cluster with one group.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct SlotTable {
    /// One line per slot up to the last volume that has moved, or none if all are [`Ownership::SOLE`].
    lines: Vec<Ownership>,
    /// The sum of their moves.
    moves: u64,
}

impl SlotTable {
    /// Deals the slots in turn to the groups 1 to `groups`. The root group gets the root directory's slot.
    pub fn initial(groups: u16) -> Self {
        if groups <= 1 {
            return Self::default();
        }
        let first = InodeId::ROOT.slot().get();
        let line = |slot: u16| {
            let turn = (slot + SLOTS - first) % SLOTS;
            Ownership { group: GroupId(GroupId::ROOT.0 + u64::from(turn % groups)), epoch: 1 }
        };
        Self { lines: (0..SLOTS).map(line).collect(), moves: 0 }
    }

    /// Returns `None` unless there is one line per hashed slot. Lines of volumes may follow.
    pub fn from_lines(lines: Vec<Ownership>) -> Option<Self> {
        let moves = lines.iter().map(|line| line.moves()).fold(0, u64::saturating_add);
        let lengths = usize::from(SLOTS)..=usize::from(SLOTS_WITH_VOLUMES);
        lengths.contains(&lines.len()).then_some(Self { lines, moves })
    }

    /// Whether the root group has always owned every slot.
    pub fn is_single(&self) -> bool {
        self.lines.is_empty()
    }

    pub fn line(&self, slot: Slot) -> Ownership {
        self.lines.get(usize::from(slot.get())).copied().unwrap_or(Ownership::SOLE)
    }

    pub fn owner(&self, slot: Slot) -> GroupId {
        self.line(slot).group
    }

    pub fn epoch(&self, slot: Slot) -> u64 {
        self.line(slot).epoch
    }

    /// The owner of the inode's slot. With one group, this does not hash a directory's id.
    pub fn owner_of(&self, inode: InodeId) -> GroupId {
        self.line_of(inode).group
    }

    pub fn line_of(&self, inode: InodeId) -> Ownership {
        if self.is_single() { Ownership::SOLE } else { self.line(inode.slot()) }
    }

    /// The slots of a group, in order. A volume's slot counts only once it has moved.
    pub fn slots_of(&self, group: GroupId) -> impl Iterator<Item = Slot> {
        (0..SLOTS.max(self.lines.len() as u16)).filter_map(Slot::new).filter(move |slot| {
            let line = self.line(*slot);
            line.group == group && (slot.get() < SLOTS || line.moves() > 0)
        })
    }

    /// How often the slots have moved, in all.
    pub fn moves(&self) -> u64 {
        self.moves
    }

    /// The number of hashed slots of each group that has any.
    pub fn counts(&self) -> BTreeMap<GroupId, u32> {
        let mut counts = BTreeMap::new();
        let hashed = self.lines.get(..usize::from(SLOTS)).unwrap_or_default();
        for run in hashed.chunk_by(|line, next| line.group == next.group) {
            *counts.entry(run[0].group).or_default() += run.len() as u32;
        }
        if self.is_single() {
            counts.insert(GroupId::ROOT, SLOTS.into());
        }
        counts
    }

    /// The lines of the slots that have moved. Takes constant time if there are none.
    pub fn moved(&self) -> impl Iterator<Item = (Slot, Ownership)> {
        let scanned = if self.moves == 0 { 0 } else { self.lines.len() };
        let lines = (0..).zip(&self.lines[..scanned]).filter(|(_, line)| line.moves() > 0);
        lines.filter_map(|(slot, line)| Some((Slot::new(slot)?, *line)))
    }

    /// A hash of the slots that have moved to a group, with their epochs. It is 0 if there are none.
    pub fn gains_hash(&self, group: GroupId) -> u64 {
        let gains = self.moved().filter(|(_, line)| line.group == group);
        gains.fold(0, |hash, (slot, line)| hash ^ mix(line.position(slot.get().into())))
    }

    /// Replaces the slot's line if `line` has a greater epoch. Returns whether it did.
    pub fn update(&mut self, slot: Slot, line: Ownership) -> bool {
        let newer = line.epoch > self.epoch(slot);
        if newer {
            self.moves = self.moves.saturating_add(line.moves() - self.line(slot).moves());
            let length = self.lines.len().max(usize::from(SLOTS.max(slot.get() + 1)));
            self.lines.resize(length, Ownership::SOLE);
            self.lines[usize::from(slot.get())] = line;
        }
        newer
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_dealt_evenly_and_the_root_directory_is_in_the_root_group() {
        for groups in [1, 2, 3, 7, 1000] {
            let table = SlotTable::initial(groups);
            let mut owned = vec![0; usize::from(groups)];
            (0..SLOTS).filter_map(Slot::new).for_each(|slot| owned[table.owner(slot).0 as usize - 1] += 1);
            assert!(owned.iter().all(|&count| count == SLOTS / groups || count == SLOTS / groups + 1));
            assert_eq!((table.owner_of(InodeId::ROOT), table.is_single()), (GroupId::ROOT, groups == 1));
        }
    }

    #[test]
    fn the_first_move_is_listed() {
        let mut table = SlotTable::initial(3);
        assert_eq!(table.moved().count(), 0);
        let slot = Slot::new(SLOTS - 1).unwrap();
        let line = Ownership { group: GroupId(2), epoch: 2 };
        assert!(table.update(slot, line));
        assert_eq!(Vec::from_iter(table.moved()), [(slot, line)]);
    }

    #[test]
    fn only_a_greater_epoch_changes_a_line() {
        let (mut table, slot) = (SlotTable::default(), Slot::new(9).unwrap());
        let line = |group, epoch| Ownership { group: GroupId(group), epoch };
        assert!(!table.update(slot, line(2, 1)) && table.is_single());
        assert!(table.update(slot, line(2, 3)) && !table.update(slot, line(4, 2)));
        assert_eq!((table.line(slot), table.line(Slot::default())), (line(2, 3), line(1, 1)));
    }
}
