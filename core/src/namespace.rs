//! Namespace operations, queries and their results. Shared by the metadata server, the client and the
//! simulator's model.

mod access_time;
mod acl;
mod caller;
mod expected;
mod lock;
mod name;
mod page;
mod permission;
mod quota;
pub mod rules;
mod shape;
mod xattr;

pub use access_time::{ACCESS_TIMES_MAX, AccessTime};
pub use acl::{ACL_ENTRIES_MAX, Acl, AclKind, AclSummary};
pub use caller::{Access, CALLER_GROUPS_MAX, Caller, SET_GID, SET_UID, without_set_id};
pub use expected::ExpectedEntry;
pub use lock::{
    FILE_LOCKS_MAX, FileLock, HeldRange, LockKind, LockOwner, LockRange, SESSION_LOCKS_MAX, held_in,
    set_range,
};
pub use name::{NAME_BYTES_MAX, Name, TARGET_BYTES_MAX, Target, parse_path_text, path_text};
pub use page::{DirEntry, DirPage};
pub use permission::{InodeFlags, Permissions};
pub use quota::{Limit, LimitUse, Quota, QuotaLimits, Totals};
pub use shape::{ContentChange, Shape, Subject};
pub use xattr::{
    XATTR_BYTES_MAX, XATTR_NAME_BYTES_MAX, XATTR_VALUE_BYTES_MAX, XattrMode, XattrName, XattrNamespace,
};

use crate::class::FileClass;
use crate::delegation::{BatchAnswer, LocalBatch};
use crate::history::{Retention, View};
use crate::id::{InodeId, SessionId, SliceId, Slot};
use crate::time::WallTime;
use bytes::Bytes;

pub use crate::extent::{FileExtent, InlinePlace, NewSlice, SliceInfo};

/// Max hard links per inode. Same as ext4, so tools cope with it.
pub const LINKS_MAX: u32 = 65_000;

/// An inode's file type.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum FileKind {
    Regular,
    Directory,
    Symlink,
    Fifo,
    Socket,
    CharDevice,
    BlockDevice,
}

/// An inode's attributes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Attr {
    pub inode: InodeId,
    pub kind: FileKind,
    /// Permission bits and set-id bits, 12 in all.
    pub mode: u16,
    pub links: u32,
    pub uid: u32,
    pub gid: u32,
    pub size: u64,
    pub atime: WallTime,
    pub mtime: WallTime,
    pub ctime: WallTime,
    /// Increases with every change of the inode. Used to validate caches.
    pub version: u64,
    /// Storage class of the data. For a directory, the class that new files inherit.
    pub class: FileClass,
    /// Allocated 512-byte blocks, excluding holes.
    pub blocks: u64,
    /// Device number, or 0 for other file types.
    pub rdev: u32,
    pub flags: InodeFlags,
    pub acls: AclSummary,
    /// False if the inode has never had an extended attribute other than an ACL.
    pub may_have_xattrs: bool,
    /// Rises when a merge or a resync replaces the contents of a file in a volume. Earlier handles are then stale.
    /// A directory has the count with which new files begin.
    pub replacements: u32,
}

/// Attributes to set. `None` leaves one unchanged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct AttrChange {
    pub mode: Option<u16>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    pub size: Option<u64>,
    pub atime: Option<NewTime>,
    pub mtime: Option<NewTime>,
    /// The request came through a handle open for writing. Permissions were checked at open, so setting the
    /// size or the current time needs no further check.
    pub by_handle: bool,
}

/// The new value of a timestamp.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum NewTime {
    /// The server's time when the change takes effect.
    Now,
    At(WallTime),
}

/// How a rename treats an existing target.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum RenameMode {
    /// Replace it, like rename(2).
    Replace,
    /// Refuse if it exists (RENAME_NOREPLACE).
    Keep,
    /// Swap source and target (RENAME_EXCHANGE).
    Exchange,
    /// Like `Replace`, and leaves a whiteout under the old name (RENAME_WHITEOUT): a character device with number 0
    /// and mode 0 that belongs to the caller. With it, overlayfs hides a name of a lower layer.
    Whiteout,
    /// Like `Keep`, and leaves a whiteout.
    KeepWhiteout,
}

impl RenameMode {
    pub fn leaves_whiteout(self) -> bool {
        matches!(self, Self::Whiteout | Self::KeepWhiteout)
    }
}

/// Conditions and side effects of a commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CommitTerms {
    /// The commit is refused with [`Refusal::Conflict`] unless the file has the contents and size of this version.
    pub version: Option<u64>,
    /// The log index at which the file was delegated to the client before it wrote the data, or 0 if it was
    /// not. If the client has held its lease since then, no other client has changed the file, and the leader
    /// drops the `version` condition.
    pub delegated_since: u64,
    /// The extents are appended: the first one is moved to the end of the file, as it is when the
    /// commit takes effect, and the others by the same distance.
    pub append: bool,
    /// Clears the set-user-id and set-group-id bits: an unprivileged process wrote the bytes.
    pub clear_set_id: bool,
    /// The commit is refused with [`Refusal::Exists`] if it would replace data. An append never does.
    pub keeps_data: bool,
    /// The data include mapped pages, which also have bytes that their program has not changed.
    pub has_pages: bool,
}

/// A namespace mutation. New inodes belong to `uid` and `gid`, or to the directory's group if it has the
/// set-gid bit. Only root may create inodes for another user. `umasked` has the permission bits that the caller's
/// umask removed from `mode`; they count again if the directory has a default ACL.
///
/// `Node` refers to an inode: by number in requests, and by path in the simulator's plans.
#[derive(Clone, PartialEq, Eq, Debug, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Op<Node = InodeId> {
    Mkdir {
        parent: Node,
        name: Name,
        mode: u16,
        umasked: u16,
        uid: u32,
        gid: u32,
    },
    Create {
        parent: Node,
        name: Name,
        mode: u16,
        umasked: u16,
        uid: u32,
        gid: u32,
    },
    /// Creates a regular file without a name (O_TMPFILE). It inherits from `parent`, which does not change. Unlike other
    /// orphans, it may be linked.
    CreateUnnamed {
        parent: Node,
        mode: u16,
        umasked: u16,
        uid: u32,
        gid: u32,
    },
    Unlink {
        parent: Node,
        name: Name,
        expected: Option<ExpectedEntry>,
    },
    Rmdir {
        parent: Node,
        name: Name,
    },
    Rename {
        source_parent: Node,
        source_name: Name,
        target_parent: Node,
        target_name: Name,
        mode: RenameMode,
        /// What the target name must lead to.
        expected: Option<ExpectedEntry>,
    },
    Link {
        inode: Node,
        parent: Node,
        name: Name,
    },
    SetAttr {
        inode: Node,
        change: AttrChange,
    },
    /// Allocates slice ids for writing this file. They are pending and owned by the session.
    GrantSlices {
        inode: Node,
        count: u32,
    },
    /// Releases pending slices that will never be committed. All must be in one slot.
    AbandonSlices {
        slices: Vec<SliceId>,
    },
    /// Writes extents into a file, extending it if needed. Later extents overwrite earlier ones. Every slice
    /// must be pending for this session, be in the file's slot, and appear in an extent.
    Commit {
        inode: Node,
        slices: Vec<NewSlice>,
        extents: Vec<FileExtent>,
        mtime: WallTime,
        terms: CommitTerms,
    },
    /// Moves data to new slices. `replaced` lists the copied extents, and `extents` covers exactly the same
    /// ranges; both are sorted. Writers always win: ranges written, truncated or punched since the copy are
    /// skipped. Size, times and version do not change.
    Compact {
        inode: Node,
        replaced: Vec<FileExtent>,
        slices: Vec<NewSlice>,
        extents: Vec<FileExtent>,
    },
    /// Replaces inline slices with one stored slice that contains their bytes. Their extents are redirected,
    /// so no file changes. All must be in one slot; deleted ones are skipped.
    StoreInline {
        slice: NewSlice,
        places: Vec<InlinePlace>,
    },
    /// Stores a slice in another format. `slice` has the same plain bytes and slot, and all its parts. No extent
    /// changes. If `old` has ended or was rewritten meanwhile, `slice` becomes garbage.
    Rewrite {
        /// The ID under which the bytes are stored now.
        old: SliceId,
        slice: NewSlice,
    },
    /// Punches a hole, which reads as zeros. The size does not change.
    Punch {
        inode: Node,
        offset: u64,
        length: u64,
    },
    /// Extends a file to at least `size` bytes, like fallocate(2). It clears set-id bits even if the file is long enough.
    Lengthen {
        inode: Node,
        size: u64,
    },
    /// Copies a range by reference, so that both files share slices. Overwrites the target range, preserves
    /// holes and extends the file if needed.
    ///
    /// Fails with [`Refusal::Unsupported`] if the source is unlinked, does not satisfy the target's class, or
    /// has inline slices that cannot be shared. Fails with [`Refusal::Conflict`] if the source is too short
    /// or has too many extents.
    CopyRange {
        source: Node,
        /// Only the live view is supported if either file is in a volume.
        source_view: View,
        source_offset: u64,
        inode: Node,
        offset: u64,
        length: u64,
    },
    /// Sets the storage class of future writes or, for a directory, of new files.
    SetClass {
        inode: Node,
        class: FileClass,
    },
    Symlink {
        parent: Node,
        name: Name,
        target: Target,
        uid: u32,
        gid: u32,
    },
    /// Creates a regular file, FIFO, socket or device.
    Mknod {
        parent: Node,
        name: Name,
        kind: FileKind,
        mode: u16,
        umasked: u16,
        /// Device number, or 0 for other file types.
        rdev: u32,
        uid: u32,
        gid: u32,
    },
    /// Sets an extended attribute or an ACL. An ACL ignores `mode`, as on Linux.
    SetXattr {
        inode: Node,
        name: XattrName,
        value: Bytes,
        mode: XattrMode,
    },
    RemoveXattr {
        inode: Node,
        name: XattrName,
    },
    /// Locks a range of a regular file, replacing the owner's existing locks in it. Fails immediately with
    /// [`Refusal::Locked`] on a conflict.
    Lock {
        inode: Node,
        lock: FileLock,
    },
    /// Releases the owner's locks in a range, if any.
    Unlock {
        inode: Node,
        owner: LockOwner,
        range: LockRange,
    },
    /// Reports up to [`ACCESS_TIMES_MAX`] access times. Skips inodes that were deleted or whose atime was set
    /// since the read. Changes neither ctime nor version.
    SetAccessTimes {
        times: Vec<AccessTime>,
    },
    /// Replaces the flags of a regular file or a directory, like chattr(1). Only root may change them.
    SetFlags {
        inode: Node,
        flags: InodeFlags,
    },
    /// Replaces the quota of a directory, or removes it if there is no limit. Only root may.
    SetQuota {
        directory: Node,
        limits: QuotaLimits,
    },
    /// Sets how long a directory keeps removed names in its trash. New subdirectories inherit that. Only root may.
    SetRetention {
        directory: Node,
        retention: Retention,
    },
    /// Purges a part of the trash of a live or removed directory. Only root may. The part is either one page of its
    /// listing, with the cookies above `after` and up to `last`, or some `inodes` of one slot.
    PurgeTrash {
        directory: Node,
        after: u64,
        last: u64,
        inodes: Vec<InodeId>,
    },
    /// Commits local changes, and obtains or returns delegations. The methods of `Op` do not show the inodes in it.
    Batch(Box<LocalBatch>),
}

impl<Node> Op<Node> {
    /// Replaces each reference to an inode, in the order of the fields.
    pub fn map<Other>(self, mut node: impl FnMut(Node) -> Other) -> Op<Other> {
        match self {
            Op::Mkdir { parent, name, mode, umasked, uid, gid } => {
                Op::Mkdir { parent: node(parent), name, mode, umasked, uid, gid }
            }
            Op::Create { parent, name, mode, umasked, uid, gid } => {
                Op::Create { parent: node(parent), name, mode, umasked, uid, gid }
            }
            Op::CreateUnnamed { parent, mode, umasked, uid, gid } => {
                Op::CreateUnnamed { parent: node(parent), mode, umasked, uid, gid }
            }
            Op::Unlink { parent, name, expected } => Op::Unlink { parent: node(parent), name, expected },
            Op::Rmdir { parent, name } => Op::Rmdir { parent: node(parent), name },
            Op::Rename { source_parent, source_name, target_parent, target_name, mode, expected } => {
                Op::Rename {
                    source_parent: node(source_parent),
                    source_name,
                    target_parent: node(target_parent),
                    target_name,
                    mode,
                    expected,
                }
            }
            Op::Link { inode, parent, name } => Op::Link { inode: node(inode), parent: node(parent), name },
            Op::SetAttr { inode, change } => Op::SetAttr { inode: node(inode), change },
            Op::GrantSlices { inode, count } => Op::GrantSlices { inode: node(inode), count },
            Op::AbandonSlices { slices } => Op::AbandonSlices { slices },
            Op::Commit { inode, slices, extents, mtime, terms } => {
                Op::Commit { inode: node(inode), slices, extents, mtime, terms }
            }
            Op::Compact { inode, replaced, slices, extents } => {
                Op::Compact { inode: node(inode), replaced, slices, extents }
            }
            Op::StoreInline { slice, places } => Op::StoreInline { slice, places },
            Op::Rewrite { old, slice } => Op::Rewrite { old, slice },
            Op::Punch { inode, offset, length } => Op::Punch { inode: node(inode), offset, length },
            Op::Lengthen { inode, size } => Op::Lengthen { inode: node(inode), size },
            Op::CopyRange { source, source_view, source_offset, inode, offset, length } => Op::CopyRange {
                source: node(source),
                source_view,
                source_offset,
                inode: node(inode),
                offset,
                length,
            },
            Op::SetClass { inode, class } => Op::SetClass { inode: node(inode), class },
            Op::Symlink { parent, name, target, uid, gid } => {
                Op::Symlink { parent: node(parent), name, target, uid, gid }
            }
            Op::Mknod { parent, name, kind, mode, umasked, rdev, uid, gid } => {
                Op::Mknod { parent: node(parent), name, kind, mode, umasked, rdev, uid, gid }
            }
            Op::SetXattr { inode, name, value, mode } => {
                Op::SetXattr { inode: node(inode), name, value, mode }
            }
            Op::RemoveXattr { inode, name } => Op::RemoveXattr { inode: node(inode), name },
            Op::Lock { inode, lock } => Op::Lock { inode: node(inode), lock },
            Op::Unlock { inode, owner, range } => Op::Unlock { inode: node(inode), owner, range },
            Op::SetAccessTimes { times } => Op::SetAccessTimes { times },
            Op::SetFlags { inode, flags } => Op::SetFlags { inode: node(inode), flags },
            Op::SetQuota { directory, limits } => Op::SetQuota { directory: node(directory), limits },
            Op::SetRetention { directory, retention } => {
                Op::SetRetention { directory: node(directory), retention }
            }
            Op::PurgeTrash { directory, after, last, inodes } => {
                Op::PurgeTrash { directory: node(directory), after, last, inodes }
            }
            Op::Batch(batch) => Op::Batch(batch),
        }
    }
}

/// Max open inodes per session.
pub const OPENS_MAX: usize = 65_536;

/// A read-only request. `Node` refers to an inode, as in [`Op`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Query<Node = InodeId> {
    Lookup {
        parent: Node,
        name: Name,
    },
    GetAttr {
        inode: Node,
    },
    /// Lists up to `limit` entries after `cookie` (0 starts a listing). An entry that exists throughout the
    /// listing appears exactly once, despite concurrent changes. The client adds `.` and `..`.
    ReadDir {
        directory: Node,
        cookie: u64,
        limit: u32,
    },
    /// The extents and slices of a file range.
    Map {
        inode: Node,
        offset: u64,
        length: u64,
    },
    /// The target of a symbolic link.
    ReadLink {
        inode: Node,
    },
    /// The parent of a directory (`..`). The root is its own parent.
    Parent {
        directory: Node,
    },
    /// Checks the caller's permissions, like access(2). Returns the attributes.
    Access {
        inode: Node,
        access: Access,
    },
    /// The value of an extended attribute.
    GetXattr {
        inode: Node,
        name: XattrName,
    },
    /// The names of the extended attributes visible to the caller.
    ListXattr {
        inode: Node,
    },
    /// The first lock that would conflict if `session` requested `lock` (F_GETLK).
    GetLock {
        inode: Node,
        session: SessionId,
        lock: FileLock,
    },
    /// The totals, the quota and the retention of a directory that the caller may read.
    Usage {
        directory: Node,
    },
    /// The quotas above an inode that leave the least free, for statfs(2).
    Space {
        inode: Node,
    },
}

impl Query {
    /// The slot that serves the query.
    pub fn slot(&self) -> Slot {
        self.inode().slot()
    }
}

impl<Node: Clone> Query<Node> {
    /// Replaces the reference to the queried inode.
    pub fn map<Other>(self, node: impl FnOnce(Node) -> Other) -> Query<Other> {
        match self {
            Query::Lookup { parent, name } => Query::Lookup { parent: node(parent), name },
            Query::GetAttr { inode } => Query::GetAttr { inode: node(inode) },
            Query::ReadDir { directory, cookie, limit } => {
                Query::ReadDir { directory: node(directory), cookie, limit }
            }
            Query::Map { inode, offset, length } => Query::Map { inode: node(inode), offset, length },
            Query::ReadLink { inode } => Query::ReadLink { inode: node(inode) },
            Query::Parent { directory } => Query::Parent { directory: node(directory) },
            Query::Access { inode, access } => Query::Access { inode: node(inode), access },
            Query::GetXattr { inode, name } => Query::GetXattr { inode: node(inode), name },
            Query::ListXattr { inode } => Query::ListXattr { inode: node(inode) },
            Query::GetLock { inode, session, lock } => Query::GetLock { inode: node(inode), session, lock },
            Query::Usage { directory } => Query::Usage { directory: node(directory) },
            Query::Space { inode } => Query::Space { inode: node(inode) },
        }
    }

    /// The queried inode.
    pub fn inode(&self) -> Node {
        match self {
            Query::Lookup { parent: inode, .. }
            | Query::ReadDir { directory: inode, .. }
            | Query::Parent { directory: inode }
            | Query::Usage { directory: inode }
            | Query::Space { inode }
            | Query::GetAttr { inode }
            | Query::ReadLink { inode }
            | Query::Access { inode, .. }
            | Query::GetXattr { inode, .. }
            | Query::ListXattr { inode }
            | Query::GetLock { inode, .. }
            | Query::Map { inode, .. } => inode.clone(),
        }
    }
}

/// The result of a successful [`Op`] or [`Query`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// For a new inode, Link, SetAttr, Commit, Compact, Punch, Lengthen, CopyRange (of the target),
    /// SetClass, SetFlags, SetRetention, Lock, Lookup, GetAttr and Access.
    Attr(Attr),
    /// For Unlink, Rmdir, Rename, AbandonSlices, StoreInline, Rewrite, SetXattr, RemoveXattr, Unlock, SetAccessTimes,
    /// SetQuota and PurgeTrash.
    Done,
    /// For ReadDir. `end` marks the end of the listing.
    Entries { entries: DirPage, end: bool },
    /// For GrantSlices: `count` consecutive ids starting at `first`.
    Slices { first: SliceId, count: u32 },
    /// For Map: sorted, disjoint extents clipped to the range, and their slices without duplicates. Gaps read
    /// as zeros. The reply covers the range up to `end`; the client must query any remainder again.
    Map { attr: Attr, extents: Vec<FileExtent>, slices: Vec<SliceInfo>, end: u64 },
    /// For ReadLink.
    Target(Target),
    /// For Parent: only the id. The parent's attributes are in its own slot, which may be in another group.
    Parent(InodeId),
    /// For GetXattr.
    Value(Bytes),
    /// For ListXattr, sorted.
    XattrNames(Vec<XattrName>),
    /// For GetLock: `None` if no lock conflicts.
    Lock(Option<FileLock>),
    /// For Lookup, instead of `Attr`, if another group owns the inode. That group has its attributes.
    Elsewhere { inode: InodeId, kind: FileKind },
    /// For Usage.
    Usage { totals: Totals, quota: Option<Quota>, retention: Retention },
    /// For Space: `None` if no quota limits it.
    Space { bytes: Option<LimitUse>, inodes: Option<LimitUse> },
    /// For Batch.
    Batch(Box<BatchAnswer>),
}

/// Why a request failed. A refused request changes nothing. The FUSE layer maps each variant to an errno.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, thiserror::Error)]
pub enum Refusal {
    #[error("no such entry")]
    NotFound,
    #[error("already exists")]
    Exists,
    #[error("not a directory")]
    NotDirectory,
    #[error("it is a directory")]
    IsDirectory,
    #[error("the directory is not empty")]
    NotEmpty,
    #[error("invalid argument")]
    Invalid,
    #[error("the name is longer than 255 bytes")]
    NameTooLong,
    #[error("too many hard links")]
    TooManyLinks,
    /// The operation is forbidden, or reserved for the owner or root (EPERM).
    #[error("not permitted")]
    NotPermitted,
    /// The handle outlived its inode.
    #[error("the inode no longer exists")]
    Stale,
    #[error("out of space or inode numbers")]
    NoSpace,
    /// The slice was already committed or abandoned, or belongs to another or an ended session.
    #[error("a slice is not pending for this session")]
    NotPending,
    /// The session must commit or abandon some first.
    #[error("the session has too many pending slices")]
    TooManyPending,
    /// The client must store the slice again, on other servers.
    #[error("a part is on a chunk server that was removed")]
    ServerRetired,
    /// The client must look up the file's class, and store the slice again.
    #[error("a slice is not stored as its commit says, or as its class demands")]
    NotStored,
    /// A precondition failed. The client must read the current state again.
    #[error("the file is not in the expected state")]
    Conflict,
    /// The permission bits or the ACL forbid it (EACCES).
    #[error("access denied")]
    AccessDenied,
    #[error("no such extended attribute")]
    NoAttribute,
    #[error("the value is longer than 64 KiB")]
    TooBig,
    #[error("operation not supported")]
    Unsupported,
    /// EAGAIN.
    #[error("another owner holds a conflicting lock")]
    Locked,
    /// ENOLCK.
    #[error("too many locks")]
    TooManyLocks,
    /// EDEADLK.
    #[error("waiting for the lock would deadlock")]
    Deadlock,
    /// EROFS.
    #[error("the export is read-only")]
    ReadOnly,
    /// EDQUOT.
    #[error("the quota of a directory is exceeded")]
    QuotaExceeded,
    /// EDQUOT.
    #[error("the quota of a user or group is exceeded")]
    OwnerQuotaExceeded,
    #[error("it would cross the border of a volume")]
    CrossesVolumes,
    /// EXDEV, so that `mv` makes a copy.
    #[error("its storage class does not meet that of the target directory")]
    CrossesClasses,
    #[error("it is the root of a volume")]
    VolumeRoot,
    /// The change was sent before its client could know of the loss.
    #[error("the locks of this region in the volume were dropped")]
    LocksLost,
}

impl Refusal {
    /// Can the commit succeed if its data are stored again, in new slices?
    pub fn asks_to_store_again(self) -> bool {
        matches!(self, Self::NotPending | Self::ServerRetired | Self::NotStored)
    }

    pub fn is_over_quota(self) -> bool {
        matches!(self, Self::QuotaExceeded | Self::OwnerQuotaExceeded)
    }
}

/// The outcome of an [`Op`] or a [`Query`].
pub type Outcome = Result<Answer, Refusal>;

/// Whether a request of an expired session was applied.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RequestFate {
    Applied { outcome: Outcome, index: u64 },
    NeverApplied,
    Unknown,
}
