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
pub(crate) mod orphan;
pub(crate) mod plan;
mod rename;
mod set_acl;
pub(crate) mod set_xattr;
mod spread;
pub(crate) mod target;
pub(crate) mod unlink;
pub(crate) mod xattr;
