//! The two tables of the trash. Their records may be in different groups, and each expires by itself.
//!
//! ```text
//!   removed name    directory, cookie = hash of the name (31 bits), then a number that counts down (32 bits)
//!   trashed inode   inode, directory
//! ```
//!
//! So the files of one name are adjacent, with the newest first.

use crate::namespace::entry;
use crate::{EntryKey, EntryRecord, Inode, Keyed, Xattr, fields};
use mooseng_core::history::name_stem;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Acl;
use mooseng_core::time::WallTime;
use mooseng_meta_store::keyed_records;
use std::ops::RangeInclusive;

const HASH_BITS: u32 = 31;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RemovedName {
    pub entry: EntryRecord,
    /// See [`super::TrashOwner::quota`].
    pub quota: InodeId,
    /// The owner of its inode at the removal.
    pub owner: u32,
    /// The user who has removed it. For a change from another region, this is the owner.
    pub user: u32,
    /// The millisecond of the removal, or a later one: no two names with the same hash share it.
    pub time: WallTime,
    /// The time of the removal itself, from which the retention counts.
    pub removed: WallTime,
    pub expiry: WallTime,
    /// A rename in this region has given the name to another file.
    pub is_replaced: bool,
}

/// Keeps an inode for its removed names in one directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct TrashedInode {
    /// When it last lost a name there.
    pub(super) removed: WallTime,
    pub(super) expiry: WallTime,
    pub(super) quota: InodeId,
    pub(super) owner: u32,
    /// The version at which a regular file lost one of several names, or 0.
    pub(super) version: u64,
    /// The hash of its extended attributes at that version.
    pub(super) xattrs_hash: u32,
    /// The data of a hidden file. Only its first record counts them.
    pub(super) bytes: Option<u64>,
    /// An estimate of the memory that a removed directory, or the attributes and target of that hidden file, take.
    pub(super) extra_memory: u32,
    pub(super) directory: Option<Box<RemovedDirectory>>,
}

/// The records that a directory had in the live tables.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct RemovedDirectory {
    pub(super) inode: Keyed<Inode>,
    pub(super) acls: Vec<Keyed<Acl>>,
    pub(super) xattrs: Vec<Keyed<Xattr>>,
}

fields!(struct RemovedName { entry, owner, user, time, removed, expiry, is_replaced } later { 1 => quota since 1 });
fields!(struct TrashedInode { removed, expiry, owner, version, bytes, extra_memory, xattrs_hash, directory } later {
    1 => quota since 1,
});
fields!(struct RemovedDirectory { inode, acls, xattrs });
keyed_records! {
    213 => RemovedName: EntryKey,
    214 => TrashedInode: (InodeId, InodeId),
}

/// The cookies that a removed name may have.
pub(super) fn bucket(name: &[u8]) -> RangeInclusive<u64> {
    entry::bucket(&name_stem(name), HASH_BITS)
}
