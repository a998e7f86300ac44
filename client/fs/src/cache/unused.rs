//! The inodes that are no longer cached, but may still be leased. Polls offer them to the leader, which recalls them.
//!
//! An offer ends no lease by itself, so it may be late, repeated or wrong.

use mooseng_core::id::InodeId;
use mooseng_core::lease::UNUSED_MAX;
use std::collections::BTreeSet;

#[derive(Debug, Default)]
pub(super) struct UnusedLeases {
    waiting: BTreeSet<InodeId>,
    /// Sent with a poll that has no reply yet.
    offered: BTreeSet<InodeId>,
    /// The last reply was to an offer.
    has_just_offered: bool,
}

impl UnusedLeases {
    pub(super) fn count(&self) -> usize {
        self.waiting.len() + self.offered.len()
    }

    pub(super) fn insert(&mut self, inode: InodeId) {
        self.waiting.insert(inode);
    }

    pub(super) fn remove(&mut self, inode: InodeId) {
        self.waiting.remove(&inode);
        self.offered.remove(&inode);
    }

    /// The inodes for the next poll. The leader answers an offer at once, so only full ones follow each other.
    pub(super) fn offer(&mut self, is_ready: impl Fn(InodeId) -> bool) -> Vec<InodeId> {
        if !self.has_just_offered || self.waiting.len() >= UNUSED_MAX {
            let count = UNUSED_MAX - self.offered.len();
            self.offered.extend(self.waiting.extract_if(.., |inode| is_ready(*inode)).take(count));
        }
        self.offered.iter().copied().collect()
    }

    pub(super) fn on_reply(&mut self) {
        self.has_just_offered = !self.offered.is_empty();
        self.offered.clear();
    }
}
