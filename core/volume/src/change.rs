//! A change: one operation, recorded as its effects. It names no slice, and nothing else that is regional.

use crate::{ChangeId, Epoch, MemberId, Peer, Settings, Vector};
use bytes::Bytes;
use mooseng_core::codec::Field;
use mooseng_core::fields;
use mooseng_core::id::{InodeId, RegionId, SessionId};
use mooseng_core::namespace::{FileKind, InodeFlags, Name, QuotaLimits, Target, XattrName};
use mooseng_core::time::{Stamp, WallTime};

pub const BATCH_CHANGES_MAX: usize = 1_000;
pub const BATCH_BYTES_MAX: usize = 256 << 10;

/// Names the contents of a file. A new file's version is its own id, and a conflict copy's id is its first version.
pub type Version = InodeId;
/// Names a link for good. A file's first link has the file's id.
pub type Tag = InodeId;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    pub id: ChangeId,
    pub stamp: Stamp,
    pub epoch: Epoch,
    /// The maker's vector before this change.
    pub seen: Vector,
    /// The hash of the maker's previous change, or 0.
    pub previous: u128,
    pub effects: Vec<Effect>,
    pub origin: Option<Origin>,
    /// The field that the format level for tests adds.
    pub is_marked: bool,
}

fields!(struct Change { id, stamp, epoch, seen, previous, effects, origin } later { 1 => is_marked since 200 });

impl Change {
    pub fn knew(&self, other: ChangeId) -> bool {
        self.id == other || self.seen.has(other)
    }

    /// Orders all changes, and each after its causes.
    pub fn marker(&self) -> (Stamp, MemberId) {
        (self.stamp, self.id.member)
    }

    pub fn running_hash(&self) -> u128 {
        let hash = blake3::hash(&self.to_bytes());
        u128::from_le_bytes(std::array::from_fn(|index| hash.as_bytes()[index]))
    }

    pub fn writes(&self) -> impl Iterator<Item = &FileWrite> {
        self.effects.iter().filter_map(|effect| match effect {
            Effect::Write { write, .. } => Some(write),
            _ => None,
        })
    }
}

/// A change must fit into [`BATCH_BYTES_MAX`]. So no effect has all attributes of an existing inode: merges add to those
/// without a limit.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Effect {
    Create {
        inode: InodeId,
        node: Node,
    },
    AddLink {
        file: InodeId,
        tag: Tag,
        place: Place,
    },
    /// `deletes`: it is not the source of a rename. `version` is the one that the maker knew.
    RemoveLink {
        file: InodeId,
        tag: Tag,
        place: Place,
        is_last: bool,
        deletes: bool,
        version: Version,
    },
    /// A new directory has no `source`.
    MoveDirectory {
        directory: InodeId,
        source: Option<Place>,
        target: Place,
    },
    /// Makes a union permanent, because the maker moves both directories as one.
    Unite {
        directory: InodeId,
        into: InodeId,
    },
    RemoveDirectory {
        directory: InodeId,
        place: Place,
    },
    /// A conflict copy would appear at `place`. An unnamed file has none.
    Write {
        write: FileWrite,
        base: Version,
        place: Option<Place>,
    },
    /// Times have no `before`.
    Set {
        inode: InodeId,
        value: Attribute,
        before: Option<Box<Attribute>>,
    },
    /// A file that never had a name was closed, or a duplicate was removed. No handle may use it any more.
    Discard {
        file: InodeId,
    },
    ClearConflict {
        inode: InodeId,
    },
    /// `op` is an `Op::Lock` or `Op::Unlock` that succeeded, as a protobuf message.
    Lock {
        region: RegionId,
        session: SessionId,
        op: Bytes,
    },
    /// Drops the locks and replies of one session, or the locks of all.
    EndSessions {
        region: RegionId,
        session: Option<SessionId>,
    },
    Control(Control),
    /// Who could reach `version` after this change, in the maker's region. It matters if that has lost a conflict.
    Access {
        file: InodeId,
        version: Version,
        permissions: Option<Attribute>,
        place: Option<Place>,
    },
    /// The maker relies on this file's contents. No concurrent change deletes it.
    Keep {
        file: InodeId,
    },
}

fields!(enum Effect {
    1 => Create { inode, node },
    2 => AddLink { file, tag, place },
    3 => RemoveLink { file, tag, place, is_last, deletes, version },
    4 => MoveDirectory { directory, source, target },
    5 => Unite { directory, into },
    6 => RemoveDirectory { directory, place },
    7 => Write { write, base, place },
    8 => Set { inode, value, before },
    9 => Discard { file },
    10 => ClearConflict { inode },
    11 => Lock { region, session, op },
    12 => EndSessions { region, session },
    13 => Control(inner),
    14 => Access { file, version, permissions, place },
    15 => Keep { file },
});

/// An effect on the volume itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Control {
    Add {
        member: MemberId,
        peer: Peer,
    },
    Remove {
        member: MemberId,
    },
    Configure(Settings),
    /// The home makes no further change, and names its successor.
    HandOver {
        successor: RegionId,
    },
    /// The first change of an epoch.
    Takeover,
    /// Marks a takeover that may lack acknowledged changes.
    Forced,
}

fields!(enum Control {
    1 => Add { member, peer },
    2 => Remove { member },
    3 => Configure(inner),
    4 => HandOver { successor },
    5 => Takeover,
    6 => Forced,
});

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Place {
    pub directory: InodeId,
    pub name: Name,
}

fields!(closed struct Place { directory, name });

/// All that regions share of an inode, except its names and contents.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    pub kind: FileKind,
    pub rdev: u32,
    pub target: Option<Target>,
    pub attributes: Vec<Attribute>,
}

fields!(struct Node { kind, rdev, target, attributes });

/// The value of one last-writer-wins register.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Attribute {
    /// The ACLs are encoded as extended attributes. Empty: none.
    Permissions {
        uid: u32,
        gid: u32,
        mode: u16,
        access_acl: Bytes,
        default_acl: Bytes,
    },
    Flags(InodeFlags),
    Quota(QuotaLimits),
    Mtime(WallTime),
    Ctime(WallTime),
    Xattr {
        name: XattrName,
        value: Option<Bytes>,
    },
}

fields!(enum Attribute {
    1 => Permissions { uid, gid, mode, access_acl, default_acl },
    2 => Flags(inner),
    3 => Quota(inner),
    4 => Mtime(inner),
    5 => Ctime(inner),
    6 => Xattr { name, value },
});

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ByteRange {
    pub offset: u64,
    pub length: u64,
}

fields!(closed struct ByteRange { offset, length });

/// Punches `hole`, writes `ranges` in order, and sets the size. Its *payload* is the bytes of all ranges in a row.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct FileWrite {
    pub file: InodeId,
    pub version: Version,
    pub hole: Option<ByteRange>,
    pub ranges: Vec<ByteRange>,
    pub size: u64,
}

fields!(struct FileWrite { file, version, hole, ranges, size });

impl FileWrite {
    pub fn payload_bytes(&self) -> u64 {
        self.ranges.iter().map(|range| range.length).fold(0, u64::saturating_add)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RequestId {
    pub region: RegionId,
    pub session: SessionId,
    pub sequence: u64,
}

fields!(closed struct RequestId { region, session, sequence });

/// The forwarded request that a change answers. `outcome` is a protobuf message.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Origin {
    pub request: RequestId,
    pub low_water: u64,
    pub outcome: Bytes,
}

fields!(struct Origin { request, low_water, outcome });
