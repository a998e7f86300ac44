//! The number of the last local change of each inode and name.
//!
//! The leader knows the changes that were answered when a request left. So its reply is outdated for an inode with a
//! higher number, even if that change has been answered since.

use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::rules::Prediction;
use mooseng_core::namespace::{Attr, Name, Query};
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug)]
pub(crate) struct LastChange {
    pub(super) number: u64,
    pub(crate) inode: InodeId,
    /// The prediction. `None` for a removed directory.
    pub(crate) attr: Option<Attr>,
    /// The delegated directory that covers the inode.
    pub(crate) directory: InodeId,
}

#[derive(Debug, Default)]
pub(crate) struct DirtyTable {
    inodes: BTreeMap<InodeId, LastChange>,
    names: BTreeMap<(InodeId, Name), u64>,
    /// Changes of a directory that may affect the lookup of any name.
    permissions: BTreeMap<InodeId, u64>,
    /// The mkdir of each new directory.
    made: BTreeMap<InodeId, u64>,
    /// The changes up to this number have left the tables.
    forgotten: u64,
}

impl DirtyTable {
    /// `home` is the directory of the files that the change touches.
    pub(super) fn insert(&mut self, number: u64, home: InodeId, prediction: &Prediction) {
        for attr in &prediction.attrs {
            let inode = attr.inode;
            let directory = if inode.kind() == IdKind::Directory { inode } else { home };
            self.inodes.insert(inode, LastChange { number, inode, attr: Some(*attr), directory });
            if inode == directory && prediction.entries.is_empty() {
                self.permissions.insert(inode, number);
            }
        }
        if let Some(inode) = prediction.removed {
            self.inodes.insert(inode, LastChange { number, inode, attr: None, directory: inode });
            self.permissions.insert(inode, number);
        }
        for (parent, name, child) in &prediction.entries {
            self.names.insert((*parent, name.clone()), number);
            if let Some(made) = child.filter(|child| child.kind() == IdKind::Directory) {
                self.permissions.insert(made, number);
            }
        }
    }

    pub(super) fn insert_mkdir(&mut self, number: u64, directory: InodeId) {
        self.made.insert(directory, number);
    }

    pub(super) fn is_made_after(&self, directory: InodeId, answered: u64) -> bool {
        self.made.get(&directory).is_some_and(|number| *number > answered)
    }

    pub(super) fn last_change(&self, inode: InodeId) -> Option<LastChange> {
        self.inodes.get(&inode).copied()
    }

    /// May a change after number `known` have touched the inode?
    pub(crate) fn has_changed(&self, inode: InodeId, known: u64) -> bool {
        known < self.forgotten || self.inodes.get(&inode).is_some_and(|last| last.number > known)
    }

    /// May such a change affect the query? For a lookup, this ignores the attributes in its answer.
    pub(crate) fn affects(&self, query: &Query, known: u64) -> bool {
        let Query::Lookup { parent, name } = query else { return self.has_changed(query.inode(), known) };
        let numbers = [self.permissions.get(parent), self.names.get(&(*parent, name.clone()))];
        known < self.forgotten || numbers.into_iter().flatten().any(|number| *number > known)
    }

    pub(super) fn remembered(&self, answered: u64) -> u64 {
        answered - self.forgotten
    }

    pub(super) fn forget(&mut self, answered: u64) {
        self.forgotten = answered;
        self.inodes.retain(|_, last| last.number > answered);
        self.names.retain(|_, number| *number > answered);
        self.permissions.retain(|_, number| *number > answered);
        self.made.retain(|_, number| *number > answered);
    }
}
