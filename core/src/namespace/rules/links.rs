//! The rule for link counts. Servers, mounts and merges all derive them from the names that change.

use crate::fields;
use crate::id::{IdKind, InodeId};

/// An empty directory has `.` and the entry in its parent.
pub const DIRECTORY_LINKS_MIN: u16 = 2;

/// An inode gains or loses a name in a directory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NameChange {
    pub directory: InodeId,
    pub inode: InodeId,
    pub is_added: bool,
}

fields!(struct NameChange { directory, inode, is_added });

impl NameChange {
    pub fn added(directory: InodeId, inode: InodeId) -> Self {
        Self { directory, inode, is_added: true }
    }

    pub fn removed(directory: InodeId, inode: InodeId) -> Self {
        Self { directory, inode, is_added: false }
    }

    /// The inode whose link count changes. A file counts its names, and a directory the `..` of its subdirectories.
    pub fn counted_in(self) -> InodeId {
        if self.inode.kind() == IdKind::Directory { self.directory } else { self.inode }
    }

    /// What a sum gains if the name counts as `weight`.
    pub fn gain<T: std::ops::Neg<Output = T>>(self, weight: T) -> T {
        if self.is_added { weight } else { -weight }
    }
}

pub fn links_gained(changes: &[NameChange], inode: InodeId) -> i32 {
    changes.iter().filter(|change| change.counted_in() == inode).map(|change| change.gain(1)).sum()
}
