//! What the rules of quotas read of the layers below: the directories, and where this group's part of the tree ends.

use crate::{Layout, Moves, Namespace, Transactions};
use mooseng_core::id::InodeId;

#[derive(Clone, Copy)]
pub(crate) struct Hierarchy<'a> {
    pub(crate) namespace: &'a Namespace,
    pub(crate) layout: &'a Layout,
    pub(crate) moves: &'a Moves,
    pub(crate) transactions: &'a Transactions,
}

/// Borrows the [`Hierarchy`] of a state. Unlike a method, this leaves its quotas free to change.
macro_rules! hierarchy {
    ($state:expr) => {
        $crate::Hierarchy {
            namespace: &$state.namespace,
            layout: &$state.layout,
            moves: &$state.moves,
            transactions: &$state.transactions,
        }
    };
}

pub(crate) use hierarchy;

impl Hierarchy<'_> {
    /// Is this directory another group's, in a slot that is being handed over, or about to get another parent?
    pub(crate) fn is_border(self, directory: InodeId) -> bool {
        let slot = directory.slot();
        !self.layout.owns_slot(slot)
            || self.moves.is_frozen(self.layout, slot)
            || self.transactions.is_wholly_locked(directory)
    }
}
