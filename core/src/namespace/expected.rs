//! The condition of a rename or an unlink, with which a client replaces or removes only what it has seen.

use super::Attr;
use crate::id::InodeId;
use crate::time::WallTime;

/// What a name must lead to when the change takes effect.
///
/// `apply` checks it after the operation's own rule, and refuses a mismatch with [`super::Refusal::Conflict`]. A mount
/// never queues such a change. A `convergent` volume refuses it with [`super::Refusal::Unsupported`], because it could
/// succeed in two regions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ExpectedEntry {
    Free,
    /// This inode, not written since. A change of its owner, mode or extended attributes does not count.
    File {
        inode: InodeId,
        size: u64,
        mtime: WallTime,
    },
}

impl From<&Attr> for ExpectedEntry {
    fn from(attr: &Attr) -> Self {
        Self::File { inode: attr.inode, size: attr.size, mtime: attr.mtime }
    }
}
