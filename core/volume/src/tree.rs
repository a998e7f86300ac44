//! What the merge rules see of a member's state, and how they alter it.

use crate::{Attribute, FileWrite, Node, Place, Version};
use bytes::Bytes;
use mooseng_core::fields;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Name;
use mooseng_core::time::Stamp;
use std::collections::BTreeMap;
use std::ops::Bound;

/// The ordered records of one volume. A key's first byte selects its table.
pub trait Records {
    fn record(&self, key: &[u8]) -> Option<Bytes>;

    /// The first key that is at least `key`, with its value.
    fn record_from(&self, key: &[u8]) -> Option<(Bytes, Bytes)>;
}

pub trait RecordsMut: Records {
    /// `None` removes the record.
    fn set_record(&mut self, key: &[u8], value: Option<Bytes>);
}

impl Records for BTreeMap<Bytes, Bytes> {
    fn record(&self, key: &[u8]) -> Option<Bytes> {
        self.get(key).cloned()
    }

    fn record_from(&self, key: &[u8]) -> Option<(Bytes, Bytes)> {
        let (key, value) = self.range::<[u8], _>((Bound::Included(key), Bound::Unbounded)).next()?;
        Some((key.clone(), value.clone()))
    }
}

impl RecordsMut for BTreeMap<Bytes, Bytes> {
    fn set_record(&mut self, key: &[u8], value: Option<Bytes>) {
        match value {
            Some(value) => self.insert(Bytes::copy_from_slice(key), value),
            None => self.remove(key),
        };
    }
}

/// The records, with the tree that programs see.
pub trait VolumeStore: RecordsMut {
    fn lookup(&self, place: &Place) -> Option<InodeId>;

    fn entries(&self, directory: InodeId, limit: usize) -> Vec<(Name, InodeId)>;

    /// Also finds an orphan.
    fn node(&self, inode: InodeId) -> Option<Node>;

    /// Takes a file id from this region's counter.
    fn allocate(&mut self) -> Option<InodeId>;
}

/// One step on the visible tree. A local operation reports its steps, and a merge orders them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum TreeEdit {
    /// Adds an inode without a name.
    Create {
        inode: InodeId,
        node: Node,
    },
    /// The place is free. A directory has no other place.
    Link {
        inode: InodeId,
        place: Place,
    },
    /// A file that the whole list of edits leaves without a name becomes an orphan.
    Unlink {
        inode: InodeId,
        place: Place,
    },
    /// The directory is empty, and has no place.
    RemoveDirectory {
        directory: InodeId,
        node: Node,
    },
    Set {
        inode: InodeId,
        value: Attribute,
        before: Option<Box<Attribute>>,
    },
    /// Writes the held payload, and holds the bytes that it replaces.
    Write(FileWrite),
    /// Takes back the file's last `count` writes. The latest of them made `version`.
    Undo {
        file: InodeId,
        version: Version,
        count: u32,
    },
    /// Gives the empty file `copy` the contents of `source`.
    Fork {
        source: InodeId,
        copy: InodeId,
    },
    /// Calls for `directory`, which is empty and has no place, go to `into`. `None` ends that.
    Alias {
        directory: InodeId,
        into: Option<InodeId>,
    },
}

fields!(enum TreeEdit {
    1 => Create { inode, node },
    2 => Link { inode, place },
    3 => Unlink { inode, place },
    4 => RemoveDirectory { directory, node },
    5 => Set { inode, value, before },
    6 => Write(inner),
    7 => Undo { file, version, count },
    8 => Fork { source, copy },
    9 => Alias { directory, into },
});

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum ConflictKind {
    DisplacedName,
    ConcurrentWrite,
    UndoneRemoval,
    SkippedMove,
    /// A resync has saved this file. Only this region has it.
    Unsent,
}

fields!(enum ConflictKind {
    1 => DisplacedName,
    2 => ConcurrentWrite,
    3 => UndoneRemoval,
    4 => SkippedMove,
    5 => Unsent,
});

/// `place` is where the inode is shown, and `wanted` the place that it did not get.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Conflict {
    pub kind: ConflictKind,
    pub inode: InodeId,
    pub place: Place,
    pub wanted: Place,
    pub stamp: Stamp,
}

fields!(struct Conflict { kind, inode, place, wanted, stamp });

/// An operator's decision about a conflict.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keep {
    /// The listed file or directory.
    This,
    /// What it has lost against: another file, a removal or a move.
    Other,
    Both,
}

fields!(enum Keep { 1 => This, 2 => Other, 3 => Both, });

impl std::str::FromStr for Keep {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text {
            "this" => Ok(Self::This),
            "other" => Ok(Self::Other),
            "both" => Ok(Self::Both),
            _ => Err("use this, other or both"),
        }
    }
}

impl Keep {
    /// Whether the caller must copy the file to /lost+found before it resolves the conflict.
    pub fn needs_copy(self, conflict: &Conflict) -> bool {
        conflict.kind == ConflictKind::Unsent && self != Self::Other
    }
}
