//! What diffs and sweeps ask the owner of a slot about the past. The past never changes, so the answers need no lock.

use bytes::Bytes;
use mooseng_core::fields;
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::{InodeId, Slot};
use mooseng_core::namespace::{FileKind, Name};
use std::collections::BTreeSet;

/// Max sum of [`PastQuestion::weight`] in one call.
pub const QUESTIONS_MAX: usize = 4_096;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PastQuestion {
    /// Which inodes of the snapshot `old` have changed before `new`? The answer may include others.
    Changed {
        slot: Slot,
        old: SnapshotNumber,
        new: SnapshotNumber,
        cursor: Option<Bytes>,
    },
    /// Which directories had a name of the inode?
    Directories {
        inode: InodeId,
        number: SnapshotNumber,
    },
    /// Which parents did the directory have? The answer goes back in time from `until`.
    Parents {
        directory: InodeId,
        until: SnapshotNumber,
    },
    Entries(Listing),
    /// Has the inode changed, and in which ranges?
    Compare {
        inode: InodeId,
        first: SnapshotNumber,
        second: SnapshotNumber,
    },
}

/// Asks for the entries at `number` that `compared` lacks, and for those of the `wanted` inodes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listing {
    pub directory: InodeId,
    pub number: SnapshotNumber,
    pub compared: Option<SnapshotNumber>,
    /// `None` stands for all.
    pub wanted: Option<BTreeSet<InodeId>>,
    pub cookie: u64,
}

/// With `next`, the answer is partial, and the question continues there.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PastAnswer {
    Inodes {
        inodes: Vec<InodeId>,
        next: Option<Bytes>,
    },
    Parents {
        spans: Vec<Span>,
        next: Option<SnapshotNumber>,
    },
    Entries {
        entries: Vec<PastEntry>,
        next: Option<u64>,
    },
    /// The start and end of each range that may differ.
    Modified(Vec<(u64, u64)>),
    Unchanged,
    /// No snapshot of that number has the inode.
    Stale,
}

/// A directory that was above another one at the numbers above `after`, up to `until`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Span {
    pub directory: InodeId,
    pub after: SnapshotNumber,
    pub until: SnapshotNumber,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PastEntry {
    pub name: Name,
    pub inode: InodeId,
    pub kind: FileKind,
    /// At the compared number, the name is absent or has another inode.
    pub differs: bool,
}

fields!(enum PastQuestion {
    1 => Changed { slot, old, new, cursor },
    2 => Directories { inode, number },
    3 => Parents { directory, until },
    4 => Entries(listing),
    5 => Compare { inode, first, second },
});
fields!(struct Listing { directory, number, compared, wanted, cookie });
fields!(enum PastAnswer {
    1 => Inodes { inodes, next },
    2 => Parents { spans, next },
    3 => Entries { entries, next },
    4 => Modified(ranges),
    5 => Unchanged,
    6 => Stale,
});
fields!(closed struct Span { directory, after, until });
fields!(struct PastEntry { name, inode, kind, differs });

impl PastQuestion {
    pub fn slot(&self) -> Slot {
        match self {
            Self::Changed { slot, .. } => *slot,
            Self::Directories { inode, .. }
            | Self::Parents { directory: inode, .. }
            | Self::Entries(Listing { directory: inode, .. })
            | Self::Compare { inode, .. } => inode.slot(),
        }
    }

    /// Its size, as a multiple of the usual one.
    pub fn weight(&self) -> usize {
        match self {
            Self::Entries(Listing { wanted: Some(wanted), .. }) => 1 + wanted.len(),
            _ => 1,
        }
    }
}

impl Span {
    /// The part within another range of numbers, unless that is empty.
    pub fn within(self, after: SnapshotNumber, until: SnapshotNumber) -> Option<Self> {
        let part = Self { after: self.after.max(after), until: self.until.min(until), ..self };
        (part.after < part.until).then_some(part)
    }
}
