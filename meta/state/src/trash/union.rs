//! Moves the trash of a directory to the one that a merge has united it with. All records are in one slot.

use super::RemovedName;
use super::records::bucket;
use crate::{Data, EntryKey, Namespace, State, Trash};
use mooseng_core::id::InodeId;

impl Trash {
    /// The oldest goes first, so the files of a name keep their order. A binary search finds the last cookie.
    fn oldest_of_first_name(&self, directory: InodeId) -> Option<(u64, RemovedName)> {
        let (mut cookie, mut name) = self.removed_in(directory, 0..=u64::MAX).next()?;
        let mut high = *bucket(name.entry.name()).end();
        while cookie < high {
            let middle = (cookie + 1).midpoint(high);
            match self.removed_in(directory, middle..=high).next() {
                Some(older) => (cookie, name) = older,
                None => high = middle - 1,
            }
        }
        Some((cookie, name.clone()))
    }

    fn move_trashed(
        &mut self,
        data: &Data,
        namespace: &Namespace,
        inode: InodeId,
        source: InodeId,
        target: InodeId,
    ) {
        // Another record may become the first, which counts a hidden file.
        let bytes = self.first_trashed(inode).and_then(|(_, first)| first.bytes);
        if bytes.is_some() {
            self.count_hidden(data, namespace, inode, None);
        }
        if let Some(mut trashed) = self.take_trashed(inode, source) {
            if let Some(other) = self.trashed_inodes.get(&(inode, target)) {
                trashed.expiry = trashed.expiry.max(other.expiry);
            }
            if let Some(removed) = &mut trashed.directory {
                removed.inode.record.set_parent(target);
            }
            self.put_trashed(inode, target, trashed);
        }
        if bytes.is_some() {
            self.count_hidden(data, namespace, inode, bytes);
        }
    }
}

impl State {
    /// Moves one removed name. Returns false if there is none.
    pub(crate) fn move_removed_name(&mut self, source: InodeId, target: InodeId) -> bool {
        let Some((cookie, name)) = self.trash.oldest_of_first_name(source) else { return false };
        self.trash.take_removed_name(EntryKey { directory: source, cookie });
        self.trash.move_trashed(&self.data, &self.namespace, name.entry.inode(), source, target);
        self.trash_name(target, name);
        true
    }
}
