//! Which refusals may come from another group than the one that logs them.

use crate::Model;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Name, Op, Refusal};

impl Model {
    /// Whether the change involves another group now, and `reason` is a reason to refuse it.
    pub fn may_refuse_remotely(
        &self,
        caller: &Caller,
        change: &Op,
        reason: Refusal,
        is_remote: impl Fn(InodeId) -> bool,
    ) -> bool {
        let leads_away = |parent: &InodeId, name: &Name| {
            let child = self.find(*parent).and_then(|parent| self.child(parent, name));
            child.is_some_and(|child| self.nodes[&child].id.is_none_or(&is_remote))
        };
        let spans = match change {
            Op::Link { inode, .. } => is_remote(*inode),
            Op::Unlink { parent, name, .. } | Op::Rmdir { parent, name } => leads_away(parent, name),
            Op::Rename { source_parent, source_name, target_parent, target_name, .. } => {
                is_remote(*source_parent)
                    || leads_away(source_parent, source_name)
                    || leads_away(target_parent, target_name)
                    // A cycle is found on the path between the parents, which may lead through any group.
                    || reason == Refusal::Invalid
            }
            _ => false,
        };
        spans && self.refusals(None, caller, change).contains(&reason)
    }
}
