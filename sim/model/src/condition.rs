//! The condition of a rename or an unlink.

use crate::Model;
use mooseng_core::namespace::{ExpectedEntry, FileKind, Op};

impl Model {
    /// Does the name lead to what the operation expects? `None` if that depends on values which no reply has shown.
    pub(super) fn meets_condition(&self, operation: &Op) -> Option<bool> {
        let (Op::Unlink { parent, name, expected: Some(expected) }
        | Op::Rename { target_parent: parent, target_name: name, expected: Some(expected), .. }) = operation
        else {
            return Some(true);
        };
        let child = self.find(*parent).and_then(|parent| self.child(parent, name));
        let ExpectedEntry::File { inode, size, mtime } = *expected else { return Some(child.is_none()) };
        let Some(node) = child.map(|child| &self.nodes[&child]) else { return Some(false) };
        let comparisons = [
            node.id.map(|id| id == inode),
            (node.kind != FileKind::Directory).then_some(node.size == size),
            node.observed.mtime.map(|known| known == mtime),
        ];
        if comparisons.contains(&Some(false)) {
            return Some(false);
        }
        (!comparisons.contains(&None)).then_some(true)
    }
}
