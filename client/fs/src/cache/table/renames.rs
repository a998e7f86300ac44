//! Caches the names that a rename leaves. Otherwise the next change of the new name could not say which inode it has
//! dropped, and would wait for a recall of this session's own lease.

use super::CacheTable;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::rules::Facts;
use mooseng_core::namespace::{Op, RenameMode};

impl CacheTable {
    /// The inode that a rename will move, if the cache shows that the source name goes away. It stays if the target is
    /// another link to the same inode.
    pub(super) fn moved_by(&self, op: &Op) -> Option<InodeId> {
        let Op::Rename { source_parent, source_name, target_parent, target_name, mode, .. } = op else {
            return None;
        };
        // In a volume, another region's change of one parent may overtake its recall.
        if !matches!(mode, RenameMode::Replace | RenameMode::Keep) || source_parent.volume().is_some() {
            return None;
        }
        let moved = self.resolve((*source_parent, source_name))?;
        let replaced = self.entry(*target_parent, target_name)?;
        (replaced != Some(moved)).then_some(moved)
    }

    /// The leases on both parents must have lasted since [`Self::moved_by`].
    pub(super) fn insert_rename(&mut self, op: &Op, moved: InodeId, index: u64) {
        let Op::Rename { source_parent, source_name, target_parent, target_name, .. } = op else { return };
        self.edit(*source_parent, index, |cached| cached.directory().insert(source_name, None));
        self.edit(*target_parent, index, |cached| cached.directory().insert(target_name, Some(moved)));
        self.set_directory(moved, *target_parent);
    }
}
