//! An orphan counts for the quotas of its last directory, until the leader collects it. `du` does not show it.
//!
//! That directory may be removed first. It then keeps its total and its parent, so differences still reach the quotas
//! above. Each total is an upper bound (see `allowance`). So once it is zero, no orphan is left there in any group.

use crate::{Amount, Inode, Quotas, Result, State, fields, hierarchy};
use mooseng_core::id::InodeId;
use mooseng_core::probe;
use mooseng_core::time::WallTime;
use mooseng_meta_store::keyed_records;

/// A removed directory whose total is not zero yet.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RemovedDirectory {
    pub(super) parent: InodeId,
}

fields!(struct RemovedDirectory { parent });
keyed_records! { 173 => RemovedDirectory: InodeId, }

impl Quotas {
    /// Does a new orphan of this directory count? For volumes, see `orphan_limit`.
    pub(crate) fn counts_orphans(&self, directory: InodeId) -> bool {
        self.has_any() && directory.volume().is_none()
    }

    /// The last parent of a removed directory that keeps its total.
    pub(super) fn former_parent(&self, directory: InodeId) -> Option<InodeId> {
        self.removed_directories.get(&directory).map(|removed| removed.parent)
    }
}

impl State {
    /// Checks and counts a file that is about to be created without a name.
    pub(crate) fn count_unnamed(
        &mut self,
        file: &mut Inode,
        directory: InodeId,
        time: WallTime,
    ) -> Result<()> {
        if self.quotas.counts_orphans(directory) {
            let weight = Amount::orphan(file.charged_bytes());
            let gains = [(self.quotas.nearest_place(hierarchy!(self), directory), weight)];
            self.check_gains(&gains, None, time)?;
            self.quotas.add_difference(hierarchy!(self), directory, weight);
            file.set_named_in(Some(directory));
        }
        Ok(())
    }

    /// Call this when an orphan is collected.
    pub(crate) fn uncount_orphan(&mut self, file: InodeId) {
        if let Some(record) = self.namespace.inodes().get(&file)
            && let Some(directory) = record.orphaned_in()
        {
            self.quotas.add_difference(hierarchy!(self), directory, -Amount::orphan(record.charged_bytes()));
            self.namespace.change_inode(&file, |record| record.set_named_in(None));
        }
    }

    /// Call this just before a directory is removed whose parent goes on counting its total.
    pub(crate) fn keep_total(&mut self, directory: InodeId) {
        let Some(parent) = self.namespace.recorded_parent(directory) else { return };
        self.change_inode(directory, |record| record.xattr_kib = 0);
        self.quotas.removed_directories.insert(directory, RemovedDirectory { parent });
        let pending = self.quotas.unpropagated.remove(&directory).map(|pending| pending.0);
        self.quotas.add_unpropagated(hierarchy!(self), directory, pending.unwrap_or_default());
        if self.quotas.total_of(directory).is_zero() {
            self.quotas.removed_directories.remove(&directory);
        } else {
            probe!("a removed directory keeps its total");
        }
    }

    /// The orphans that count and the removed directories that keep a total, each with its last directory.
    pub fn last_directories(&self) -> impl Iterator<Item = (InodeId, InodeId)> + '_ {
        let orphans = self.namespace.orphans_from(None);
        let files =
            orphans.filter_map(|file| Some((file, self.namespace.inodes().get(&file)?.orphaned_in()?)));
        files.chain(
            self.quotas.removed_directories.iter().map(|(directory, removed)| (*directory, removed.parent)),
        )
    }
}
