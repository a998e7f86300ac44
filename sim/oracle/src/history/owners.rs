//! Which group owns a slot at first. Independent of the servers' slot table, which is under test.

use mooseng_core::id::{GroupId, InodeId, SLOTS, Slot};

/// The slots of a new cluster are dealt to its groups in turn, starting with the slot of the root directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Owners {
    /// The number of groups beside the root group.
    others: u64,
    /// How many of them are added later, without slots.
    added: u64,
}

impl Owners {
    pub fn new(groups: u32) -> Self {
        Self { others: u64::from(groups.saturating_sub(1)), added: 0 }
    }

    #[must_use]
    pub fn with_added(self, added: u32) -> Self {
        Self { added: added.into(), ..self }
    }

    pub fn is_single(self) -> bool {
        self.others == 0
    }

    pub fn groups(self) -> impl Iterator<Item = GroupId> {
        (0..=self.others).map(|turn| GroupId(GroupId::ROOT.0 + turn))
    }

    pub fn of_inode(self, inode: InodeId) -> GroupId {
        self.of_slot(|| inode.slot())
    }

    /// Takes a closure, because a directory's slot costs a hash that one group does not need.
    pub(super) fn of_slot(self, slot: impl FnOnce() -> Slot) -> GroupId {
        if self.is_single() {
            return GroupId::ROOT;
        }
        let slot = slot();
        if slot.volume().is_some() {
            return GroupId::ROOT;
        }
        let turn = (slot.get() + SLOTS - InodeId::ROOT.slot().get()) % SLOTS;
        GroupId(GroupId::ROOT.0 + u64::from(turn) % (self.others - self.added + 1))
    }
}
