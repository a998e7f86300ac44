//! The vocabulary of the namespace: what can be asked of it and what it answers. Shared by the
//! shard that applies it, the client that asks, and the model that judges both.

mod access_time;
mod caller;
mod lock;
mod name;
mod permission;
mod xattr;

pub use access_time::{ACCESS_TIMES_MAX, AccessTime};
pub use caller::{Access, CALLER_GROUPS_MAX, Caller, SET_GID, SET_UID, without_set_id};
pub use lock::{
    FILE_LOCKS_MAX, FileLock, HeldRange, LockKind, LockOwner, LockRange, SESSION_LOCKS_MAX, held_in,
    set_range,
};
pub use name::{NAME_BYTES_MAX, Name, TARGET_BYTES_MAX, Target};
pub use permission::Rights;
pub use xattr::{
    XATTR_BYTES_MAX, XATTR_NAME_BYTES_MAX, XATTR_VALUE_BYTES_MAX, XattrMode, XattrName, XattrSpace,
};

use crate::class::StorageClass;
use crate::id::{InodeId, SessionId, SliceId, Slot};
use crate::time::WallTime;
use bytes::Bytes;

pub use crate::extent::{FileExtent, InlinePlace, NewSlice, SliceInfo};

/// The most names one inode may have. ext4 allows 65,000; tools cope with that.
pub const LINKS_MAX: u32 = 65_000;

/// What kind of thing an inode is.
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
    /// Grows with every change of the inode: what caches compare.
    pub version: u64,
    /// How its bytes are to be stored: of a directory, those of files made in it.
    pub class: StorageClass,
    /// Blocks of 512 bytes that its data fills, holes not counted.
    pub blocks: u64,
    /// Of a device its number, else 0.
    pub rdev: u32,
}

/// The attributes a caller wants changed; `None` leaves one as it is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct AttrChange {
    pub mode: Option<u16>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    pub size: Option<u64>,
    pub atime: Option<NewTime>,
    pub mtime: Option<NewTime>,
    /// Asked through a file that is open for writing: what the caller could do when it was opened
    /// goes on, so a size and the time of now need no permission again.
    pub by_handle: bool,
}

/// What a time is set to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum NewTime {
    /// When the change takes effect, by the clock of the server.
    Now,
    At(WallTime),
}

/// What a rename may do to its target.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum RenameMode {
    /// Take its place, as rename(2).
    Replace,
    /// Refuse if it exists (RENAME_NOREPLACE).
    Keep,
    /// Change places with it (RENAME_EXCHANGE).
    Exchange,
}

/// Conditions and side effects of a commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CommitTerms {
    /// The commit is refused with [`Refusal::Conflict`] unless the file has this version.
    pub version: Option<u64>,
    /// The log index at which the file was delegated to the client before it wrote the data; 0: it was not. If the
    /// leader confirms that the client has held its lease since then, nobody else has changed the file, and it removes
    /// the version.
    pub delegated_since: u64,
    /// The extents are appended: the first one is moved to the end of the file, as it is when the
    /// commit takes effect, and the others by the same distance.
    pub append: bool,
    /// Clears the set-user-id and set-group-id bits: an unprivileged process wrote the bytes.
    pub clear_set_id: bool,
}

/// A change of the namespace. What is made belongs to `uid` and `gid`, in a directory with the set-gid
/// bit to the directory's group; only root makes something in another's name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Op {
    Mkdir {
        parent: InodeId,
        name: Name,
        mode: u16,
        uid: u32,
        gid: u32,
    },
    Create {
        parent: InodeId,
        name: Name,
        mode: u16,
        uid: u32,
        gid: u32,
    },
    Unlink {
        parent: InodeId,
        name: Name,
    },
    Rmdir {
        parent: InodeId,
        name: Name,
    },
    Rename {
        source_parent: InodeId,
        source_name: Name,
        target_parent: InodeId,
        target_name: Name,
        mode: RenameMode,
    },
    Link {
        inode: InodeId,
        parent: InodeId,
        name: Name,
    },
    SetAttr {
        inode: InodeId,
        change: AttrChange,
    },
    /// Asks for numbers of slices to write this file with: pending, and the session's own.
    GrantSlices {
        inode: InodeId,
        count: u32,
    },
    /// Gives pending slices back that will never be committed. All of one slot.
    AbandonSlices {
        slices: Vec<SliceId>,
    },
    /// Makes slices part of a file, over what is there: later extents over earlier ones. Every
    /// slice is pending, the session's own and of the file's slot, and appears in an extent. The
    /// file ends at its size or at the last extent's end, whichever is farther.
    Commit {
        inode: InodeId,
        slices: Vec<NewSlice>,
        extents: Vec<FileExtent>,
        mtime: WallTime,
        terms: CommitTerms,
    },
    /// Puts the same bytes into other slices. `replaced` are the extents that were copied, and
    /// `extents` cover exactly the same ranges; both are in order. Writers always win: what was
    /// written, cut or punched since the copy was made stays as it is. Neither size, times nor
    /// version change.
    Compact {
        inode: InodeId,
        replaced: Vec<FileExtent>,
        slices: Vec<NewSlice>,
        extents: Vec<FileExtent>,
    },
    /// Replaces inline slices by one on chunk servers that contains their bytes. Whatever still refers to them refers
    /// to that one afterwards, so no file changes. All of one slot; those that are gone are skipped.
    StoreInline {
        slice: NewSlice,
        places: Vec<InlinePlace>,
    },
    /// Makes a hole: a range reads as zeros from now on. The size stays.
    Punch {
        inode: InodeId,
        offset: u64,
        length: u64,
    },
    /// Makes a file at least `size` bytes long, as fallocate(2) does. Nothing changes if it is that long already.
    Lengthen {
        inode: InodeId,
        size: u64,
    },
    /// Copies a range by reference: both files refer to the same slices. What was there is gone, and holes stay
    /// holes. The file ends at its size or at the end of the range, whichever is farther.
    ///
    /// [`Refusal::Unsupported`]: the source has no name, is not stored as the class of the target asks for, or has
    /// inline slices that cannot be shared. [`Refusal::Conflict`]: it is shorter than that, or made of too many extents.
    CopyRange {
        source: InodeId,
        source_offset: u64,
        inode: InodeId,
        offset: u64,
        length: u64,
    },
    /// Chooses how bytes written from now on are stored, or, of a directory, those of files made
    /// in it from now on.
    SetClass {
        inode: InodeId,
        class: StorageClass,
    },
    Symlink {
        parent: InodeId,
        name: Name,
        target: Target,
        uid: u32,
        gid: u32,
    },
    /// Makes what is neither a directory nor a symbolic link: a regular file, a fifo, a socket or a
    /// device.
    Mknod {
        parent: InodeId,
        name: Name,
        kind: FileKind,
        mode: u16,
        /// Of a device its number, else 0.
        rdev: u32,
        uid: u32,
        gid: u32,
    },
    SetXattr {
        inode: InodeId,
        name: XattrName,
        value: Bytes,
        mode: XattrMode,
    },
    RemoveXattr {
        inode: InodeId,
        name: XattrName,
    },
    /// Locks bytes of a regular file, or refuses with [`Refusal::Locked`] at once. What the same owner
    /// holds there already is replaced.
    Lock {
        inode: InodeId,
        lock: FileLock,
    },
    /// Unlocks bytes that the owner may have locked.
    Unlock {
        inode: InodeId,
        owner: LockOwner,
        range: LockRange,
    },
    /// Reports when the client has read these inodes, [`ACCESS_TIMES_MAX`] at most. Skips those that are gone, and those
    /// whose access time somebody has set since. Changes neither ctime nor version.
    SetAccessTimes {
        times: Vec<AccessTime>,
    },
}

impl Op {
    /// The slot that carries it out: that of the directory whose entry changes, or of the inode.
    pub fn slot(&self) -> Slot {
        match (self, self.inodes()) {
            (_, [Some(inode), _]) => inode.slot(),
            (Op::AbandonSlices { slices }, _) => slices.first().map_or(Slot::default(), |slice| slice.slot()),
            (Op::StoreInline { slice, .. }, _) => slice.slice.slot(),
            (Op::SetAccessTimes { times }, _) => {
                times.first().map_or(Slot::default(), |time| time.inode.slot())
            }
            _ => Slot::default(),
        }
    }

    /// Does the tree grow by it? What was granted is committed all the same: its bytes are written.
    pub fn grows(&self) -> bool {
        match self {
            Op::Mkdir { .. }
            | Op::Create { .. }
            | Op::Symlink { .. }
            | Op::Mknod { .. }
            | Op::Link { .. }
            | Op::SetXattr { .. }
            | Op::GrantSlices { .. }
            | Op::CopyRange { .. } => true,
            Op::Unlink { .. }
            | Op::Rmdir { .. }
            | Op::Rename { .. }
            | Op::SetAttr { .. }
            | Op::AbandonSlices { .. }
            | Op::Commit { .. }
            | Op::Compact { .. }
            | Op::StoreInline { .. }
            | Op::Punch { .. }
            | Op::Lengthen { .. }
            | Op::SetClass { .. }
            | Op::RemoveXattr { .. }
            | Op::Lock { .. }
            | Op::Unlock { .. }
            | Op::SetAccessTimes { .. } => false,
        }
    }

    /// The inodes that it names by their numbers, the one whose slot carries it out first.
    pub fn inodes(&self) -> [Option<InodeId>; 2] {
        match self {
            Op::Mkdir { parent, .. }
            | Op::Create { parent, .. }
            | Op::Unlink { parent, .. }
            | Op::Rmdir { parent, .. }
            | Op::Symlink { parent, .. }
            | Op::Mknod { parent, .. } => [Some(*parent), None],
            Op::Rename { source_parent, target_parent, .. } => [Some(*source_parent), Some(*target_parent)],
            Op::Link { inode, parent, .. } => [Some(*parent), Some(*inode)],
            Op::CopyRange { source, inode, .. } => [Some(*inode), Some(*source)],
            Op::SetAttr { inode, .. }
            | Op::GrantSlices { inode, .. }
            | Op::Commit { inode, .. }
            | Op::Compact { inode, .. }
            | Op::Punch { inode, .. }
            | Op::Lengthen { inode, .. }
            | Op::SetClass { inode, .. }
            | Op::SetXattr { inode, .. }
            | Op::RemoveXattr { inode, .. }
            | Op::Lock { inode, .. }
            | Op::Unlock { inode, .. } => [Some(*inode), None],
            Op::AbandonSlices { .. } | Op::StoreInline { .. } | Op::SetAccessTimes { .. } => [None, None],
        }
    }

    /// Those of them that it may change: a copy only reads its source.
    pub fn changed_inodes(&self) -> [Option<InodeId>; 2] {
        match self {
            Op::CopyRange { inode, .. } => [Some(*inode), None],
            _ => self.inodes(),
        }
    }

    /// The names that it gives or takes, each with the directory it is in: of a rename the source first.
    pub fn names(&self) -> [Option<(InodeId, &Name)>; 2] {
        match self {
            Op::Mkdir { parent, name, .. }
            | Op::Create { parent, name, .. }
            | Op::Symlink { parent, name, .. }
            | Op::Mknod { parent, name, .. }
            | Op::Link { parent, name, .. }
            | Op::Unlink { parent, name }
            | Op::Rmdir { parent, name } => [Some((*parent, name)), None],
            Op::Rename { source_parent, source_name, target_parent, target_name, .. } => {
                [Some((*source_parent, source_name)), Some((*target_parent, target_name))]
            }
            Op::SetAttr { .. }
            | Op::GrantSlices { .. }
            | Op::AbandonSlices { .. }
            | Op::Commit { .. }
            | Op::Compact { .. }
            | Op::StoreInline { .. }
            | Op::Punch { .. }
            | Op::Lengthen { .. }
            | Op::CopyRange { .. }
            | Op::SetClass { .. }
            | Op::SetXattr { .. }
            | Op::RemoveXattr { .. }
            | Op::Lock { .. }
            | Op::Unlock { .. }
            | Op::SetAccessTimes { .. } => [None, None],
        }
    }

    /// Does it leave everything as it is that clients may cache? Pending slices and locks are never cached, and a
    /// compaction moves bytes without changing them. Clients may cache an access time that is outdated.
    pub fn changes_nothing_cached(&self) -> bool {
        matches!(
            self,
            Op::GrantSlices { .. }
                | Op::AbandonSlices { .. }
                | Op::Compact { .. }
                | Op::StoreInline { .. }
                | Op::Lock { .. }
                | Op::Unlock { .. }
                | Op::SetAccessTimes { .. }
        )
    }
}

/// The most inodes one session may have open.
pub const OPENS_MAX: usize = 65_536;

/// A question that changes nothing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Query {
    Lookup {
        parent: InodeId,
        name: Name,
    },
    GetAttr {
        inode: InodeId,
    },
    /// Entries after `cookie` (0: from the start), at most `limit` of them. What exists throughout
    /// a whole listing is listed exactly once, whatever else changes meanwhile. `.` and `..` are
    /// the client's business.
    ReadDir {
        directory: InodeId,
        cookie: u64,
        limit: u32,
    },
    /// What a range of a file is made of.
    Map {
        inode: InodeId,
        offset: u64,
        length: u64,
    },
    /// What a symbolic link says.
    ReadLink {
        inode: InodeId,
    },
    /// The parent of a directory (`..`). The root is its own parent.
    Parent {
        directory: InodeId,
    },
    /// May the caller do all this? Answered with the attributes.
    Access {
        inode: InodeId,
        access: Access,
    },
    /// The value of an extended attribute.
    GetXattr {
        inode: InodeId,
        name: XattrName,
    },
    /// The extended attributes that the caller may know of.
    ListXattr {
        inode: InodeId,
    },
    /// The first lock that stands in the way of this one, if `session` asked for it (F_GETLK).
    GetLock {
        inode: InodeId,
        session: SessionId,
        lock: FileLock,
    },
}

impl Query {
    /// The slot that answers it.
    pub fn slot(&self) -> Slot {
        self.inode().slot()
    }

    /// The inode that it is asked of.
    pub fn inode(&self) -> InodeId {
        match self {
            Query::Lookup { parent: inode, .. }
            | Query::ReadDir { directory: inode, .. }
            | Query::Parent { directory: inode }
            | Query::GetAttr { inode }
            | Query::ReadLink { inode }
            | Query::Access { inode, .. }
            | Query::GetXattr { inode, .. }
            | Query::ListXattr { inode }
            | Query::GetLock { inode, .. }
            | Query::Map { inode, .. } => *inode,
        }
    }
}

/// One line of a directory listing. `cookie` continues after it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DirEntry {
    pub cookie: u64,
    pub name: Name,
    pub inode: InodeId,
    pub kind: FileKind,
}

/// What an [`Op`] or a [`Query`] that was carried out gives.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// Of Mkdir, Create, Link, SetAttr, Symlink, Mknod, Commit, Compact, Punch, Lengthen, CopyRange (of the target),
    /// SetClass, Lock, Lookup, GetAttr and Access.
    Attr(Attr),
    /// Of Unlink, Rmdir, Rename, AbandonSlices, StoreInline, SetXattr, RemoveXattr, Unlock and SetAccessTimes.
    Done,
    /// Of ReadDir. `end`: nothing follows the last of them.
    Entries { entries: Vec<DirEntry>, end: bool },
    /// Of GrantSlices: `count` slices with ascending numbers from `first` on.
    Slices { first: SliceId, count: u32 },
    /// Of Map: the extents of the range in order, cut to it, none over another; what none covers
    /// reads as zeros. `slices` are those that appear, each once. All of it speaks for the range up
    /// to `end`: where that is less than was asked for, the rest is to be asked for again.
    Map { attr: Attr, extents: Vec<FileExtent>, slices: Vec<SliceInfo>, end: u64 },
    /// Of ReadLink.
    Target(Target),
    /// Of Parent: only its number, which the directory's own slot knows. The parent's attributes are kept in the
    /// parent's slot, which may be in another group.
    Parent(InodeId),
    /// Of GetXattr.
    Value(Bytes),
    /// Of ListXattr, in their order.
    XattrNames(Vec<XattrName>),
    /// Of GetLock: `None` if nothing stands in its way.
    Lock(Option<FileLock>),
}

/// Why something was not carried out; nothing has changed. Each has one errno at the FUSE edge.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, thiserror::Error)]
pub enum Refusal {
    #[error("no such entry")]
    NotFound,
    #[error("the name is taken")]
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
    #[error("the inode has all the names it may have")]
    TooManyLinks,
    /// Only the owner, or root, may do that, or nobody (EPERM).
    #[error("not permitted")]
    NotPermitted,
    /// No such inode any more: the handle outlived it.
    #[error("the inode is gone")]
    Stale,
    #[error("no space, or no inode number, is left")]
    NoSpace,
    /// Committed already, given back, or granted to another session or one that has ended.
    #[error("a slice is not pending for this session")]
    NotPending,
    /// The session commits or gives back some first.
    #[error("the session has as many pending slices as it may have")]
    TooManyPending,
    /// Only answers that older versions kept say so: a file may have any number of extents.
    #[error("the chunk has as many extents as it may have")]
    TooFragmented,
    /// The client looks again at what is there.
    #[error("what was to be replaced is not what is there")]
    Conflict,
    /// The permission bits forbid it (EACCES).
    #[error("access denied")]
    AccessDenied,
    #[error("no such extended attribute")]
    NoAttribute,
    #[error("the value is longer than 64 KiB")]
    TooBig,
    #[error("no such thing is supported here")]
    Unsupported,
    /// EAGAIN.
    #[error("another owner holds a conflicting lock")]
    Locked,
    /// ENOLCK.
    #[error("the file, or the session, has as many locks as it may have")]
    TooManyLocks,
    /// EDEADLK.
    #[error("the owner of the lock waits for the one who asks")]
    Deadlock,
}

/// The outcome of an [`Op`] or a [`Query`].
pub type Outcome = Result<Answer, Refusal>;

/// What became of a request of an expired session.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RequestFate {
    Applied { outcome: Outcome, index: u64 },
    NeverApplied,
    Unknown,
}
