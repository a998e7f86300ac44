//! The state of write-behind that all groups share: the mode, synchronous requests in flight, and unreported losses.

use super::{Loss, QueueObserver, WriteBehind};
use mooseng_core::id::InodeId;
use std::collections::{BTreeMap, BTreeSet};

/// With more unreported inodes, a new loss replaces the older ones. `syncfs` still reports those.
const UNREPORTED_MAX: usize = 65_536;

/// What a synchronous request closes to local changes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Exclusion {
    Inode(InodeId),
    /// A directory and its files. The cache may not know which file has a name.
    Covered(InodeId),
}

#[derive(Default)]
pub(crate) struct MountState {
    pub(crate) mode: WriteBehind,
    /// The mount has ended its session, and must not open another one.
    pub(crate) is_closed: bool,
    pub(crate) observers: Vec<QueueObserver>,
    exclusions: BTreeMap<Exclusion, usize>,
    pub(crate) losses: u64,
    /// The inodes whose next fsync fails, with the number of the loss.
    lost_inodes: BTreeMap<InodeId, u64>,
    /// The directories in which the next change fails.
    lost_directories: BTreeSet<InodeId>,
}

impl MountState {
    pub(crate) fn exclude(&mut self, exclusion: Exclusion) {
        *self.exclusions.entry(exclusion).or_default() += 1;
    }

    pub(crate) fn end_exclusion(&mut self, exclusion: Exclusion) {
        if let Some(count @ 2..) = self.exclusions.remove(&exclusion) {
            self.exclusions.insert(exclusion, count - 1);
        }
    }

    pub(crate) fn has(&self, exclusion: Exclusion) -> bool {
        self.exclusions.contains_key(&exclusion)
    }

    pub(crate) fn record(&mut self, loss: &Loss) {
        if self.lost_inodes.len().max(self.lost_directories.len()) > UNREPORTED_MAX {
            self.lost_inodes.clear();
            self.lost_directories.clear();
        }
        self.losses += 1;
        for inode in loss.inodes.iter().chain(&loss.directories) {
            self.lost_inodes.insert(*inode, self.losses);
        }
        self.lost_directories.extend(&loss.directories);
    }

    pub(crate) fn take_inode_loss(&mut self, inode: InodeId) -> bool {
        self.lost_inodes.remove(&inode).is_some()
    }

    pub(crate) fn take_directory_loss(&mut self, directory: InodeId) -> bool {
        self.lost_directories.remove(&directory)
    }

    /// The unreported inodes of the losses after the first `seen`.
    pub(crate) fn lost_since(&self, seen: u64) -> Vec<InodeId> {
        self.lost_inodes.iter().filter(|(_, loss)| **loss > seen).map(|(inode, _)| *inode).collect()
    }
}
