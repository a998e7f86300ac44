//! Inodes, names and attributes: their records, and the operations that change them.

pub(crate) mod acl;
pub(crate) mod attr;
mod commit;
pub(crate) mod create;
pub(crate) mod entry;
pub(crate) mod flags;
pub(crate) mod inode;
pub(crate) mod inode_table;
mod link;
mod lookup;
pub(crate) mod orphan;
pub(crate) mod plan;
mod rename;
mod set_acl;
pub(crate) mod set_xattr;
mod spread;
pub(crate) mod target;
pub(crate) mod unlink;
mod writes;
pub(crate) mod xattr;

use crate::namespace::inode_table::{InodeTable, OwnerSums};
use crate::subject::subject;
use crate::{BySlot, Counter, EntryRecord, Orphan, StateTable, SymlinkTarget, Xattr};
use mooseng_core::namespace::Acl;
use mooseng_meta_store::tracked::Tracked;

subject! {
    /// Inodes and their names.
    pub struct Namespace {
        slot_tables {
            inodes: InodeTable => pub inodes,
            entries: Tracked<EntryRecord> => pub entries,
            /// The next inode counter of every slot that has allocated an id.
            counters: BySlot<StateTable<Counter>> => pub counters,
            /// Symlink targets.
            targets: Tracked<SymlinkTarget> => pub(crate) targets,
            orphans: BySlot<StateTable<Orphan>> => pub orphans,
            xattrs: Tracked<Xattr> => pub(crate) xattrs,
            /// An access ACL has the mode 0. Its entries for the owner, the mask and the others are the inode's mode, so a
            /// chmod changes no record.
            acls: Tracked<Acl> => pub acls,
        }
        nested_indexes {
            255 => owner_sums in inodes: OwnerSums,
        }
    }
}
