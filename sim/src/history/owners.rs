//! Which group must answer a call. Independent of the servers' slot table, which is under test.

use super::CallInput;
use mooseng_core::id::{GroupId, InodeId, SLOTS, Slot};
use mooseng_core::namespace::Op;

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

    /// The group whose log index is in the reply. The group of the new name decides a rename.
    pub fn of_call(self, input: &CallInput) -> GroupId {
        self.of_slot(|| match input {
            CallInput::Change(Op::Rename { target_parent, .. }) => target_parent.slot(),
            CallInput::Change(change) => change.slot(),
            CallInput::Query(query) => query.slot(),
        })
    }

    /// Takes a closure, because a directory's slot costs a hash that one group does not need.
    fn of_slot(self, slot: impl FnOnce() -> Slot) -> GroupId {
        if self.is_single() {
            return GroupId::ROOT;
        }
        let turn = (slot().get() + SLOTS - InodeId::ROOT.slot().get()) % SLOTS;
        GroupId(GroupId::ROOT.0 + u64::from(turn) % (self.others - self.added + 1))
    }
}
