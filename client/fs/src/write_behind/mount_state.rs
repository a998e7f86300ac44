//! The state of write-behind that all groups share: the mode, synchronous requests in flight, and unreported losses.

use super::{Loss, QueueObserver, WriteBehind};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Attr, Name, Op};
use mooseng_core::plant;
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
    /// The files in `strong` volumes with changes that most regions may lack, as of the last one.
    pub(crate) unsafe_files: BTreeMap<InodeId, crate::file::Size>,
    /// The inodes whose next fsync fails, with the number of the loss.
    lost_inodes: BTreeMap<InodeId, u64>,
    /// The directories in which the next change fails.
    lost_directories: BTreeSet<InodeId>,
    /// The names that may have an older file again. Their next change fails if it moves that file.
    lost_names: BTreeSet<(InodeId, Name)>,
    /// The files that have lost data, with the sizes that programs have seen.
    lost_sizes: BTreeMap<InodeId, u64>,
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
        if self.lost_names.len().max(self.lost_sizes.len()) > UNREPORTED_MAX {
            self.lost_names.clear();
            self.lost_sizes.clear();
        }
        self.lost_names.extend(loss.names.iter().cloned());
        self.lost_sizes.extend(&loss.sizes);
        self.losses += 1;
        for inode in loss.inodes.iter().chain(&loss.directories) {
            self.lost_inodes.insert(*inode, self.losses);
        }
        plant!("directory-hides-its-loss", self.lost_directories.extend(&loss.directories), ());
    }

    /// Has a loss after the first `seen` affected the inode?
    pub(crate) fn has_lost_since(&self, inode: InodeId, seen: u64) -> bool {
        self.lost_inodes.get(&inode).is_some_and(|loss| *loss > seen)
    }

    pub(crate) fn take_inode_loss(&mut self, inode: InodeId) -> bool {
        self.lost_inodes.remove(&inode).is_some()
    }

    pub(crate) fn take_directory_loss(&mut self, directory: InodeId) -> bool {
        self.lost_directories.remove(&directory)
    }

    /// Must this change report a loss in one of its directories, or of the name that it moves?
    pub(crate) fn take_name_loss(&mut self, op: &Op) -> bool {
        let mut is_lost = false;
        for (position, (parent, name)) in op.names().into_iter().flatten().enumerate() {
            let is_moved = position == 0 && matches!(op, Op::Rename { .. });
            is_lost |= self.take_directory_loss(parent);
            is_lost |= self.lost_names.remove(&(parent, name.clone())) && is_moved;
        }
        is_lost
    }

    /// Has a loss cut the file short? It then gets no new name, because that would pass it off as complete.
    pub(crate) fn is_incomplete(&self, attr: &Attr) -> bool {
        self.lost_sizes.get(&attr.inode).is_some_and(|size| attr.size < *size)
    }

    pub(crate) fn on_truncated(&mut self, file: InodeId) {
        self.lost_sizes.remove(&file);
    }

    /// The unreported inodes of the losses after the first `seen`.
    pub(crate) fn lost_since(&self, seen: u64) -> Vec<InodeId> {
        self.lost_inodes.iter().filter(|(_, loss)| **loss > seen).map(|(inode, _)| *inode).collect()
    }
}
