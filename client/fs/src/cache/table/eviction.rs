//! Evicts inodes from a full table, and finds the leases that the table no longer needs.

use super::CacheTable;
use mooseng_core::id::InodeId;
use mooseng_core::{plant, probe};

impl CacheTable {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The inodes that are cached, delegated, or on their way back to the leader. One may count several times.
    pub fn entries(&self) -> usize {
        let open = self.delegated.len() + self.read_leases.len() + self.recalled.len();
        self.slots.len() + open + self.unused.count()
    }

    /// Second-chance eviction: evicts the oldest inode, but skips it once if it had a hit.
    pub fn evict_one(&mut self) {
        while let Some((_, inode)) = self.oldest.pop_first() {
            let Some(slot) = self.slots.get_mut(&inode) else { continue };
            if !std::mem::take(&mut slot.used) {
                probe!("cache full");
                return self.evict(inode);
            }
            self.stamp += 1;
            slot.stamp = self.stamp;
            self.oldest.insert(self.stamp, inode);
        }
    }

    pub(super) fn evict(&mut self, inode: InodeId) {
        self.remove(inode);
        plant!("evicted-inode-keeps-its-lease", self.offer_if_unused(inode), ());
    }

    /// An open file needs its lease also without cached attributes.
    pub(super) fn offer_if_unused(&mut self, inode: InodeId) {
        let is_open = self.delegated.contains_key(&inode) || self.read_leases.contains_key(&inode);
        if !is_open && !self.slots.contains_key(&inode) {
            self.unused.insert(inode);
        }
    }

    /// The leases that the next poll offers back. The reply to a change in flight may still fill an entry.
    pub fn offer_unused(&mut self) -> Vec<InodeId> {
        // The leader answers claims, and a request for an epoch, without reading the rest of the poll.
        if self.claims.is_some() || self.leases.epoch == 0 {
            return Vec::new();
        }
        self.unused.offer(|inode| !self.leases.is_changing(inode))
    }
}
