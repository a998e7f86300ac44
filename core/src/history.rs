//! The past of the file system: the trash and snapshots, which clients read through views.

use crate::calendar::{parse_utc, utc};
use crate::id::InodeId;
use crate::namespace::Name;
use crate::time::WallTime;
use std::borrow::Cow;
use std::ops::Range;

/// The unlisted name in each directory that leads to its views.
pub const VIEWS_NAME: &str = ".mooseng";

/// Numbers the barriers of a cluster, from 1. A snapshot has that of its barrier. Each volume has numbers of its own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct SnapshotNumber(pub u32);

crate::fields!(closed struct SnapshotNumber { 0 });

/// The state of the file system that a query reads.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum View {
    #[default]
    Live,
    Trash,
    /// For an inode in a volume, the number is that volume's.
    Snapshot(SnapshotNumber),
}

crate::fields!(closed enum View {
    1 => Live,
    2 => Trash,
    3 => Snapshot(number),
});

impl View {
    /// Its number in messages and tags.
    pub fn raw(self) -> u64 {
        match self {
            Self::Live => 0,
            Self::Trash => 1,
            Self::Snapshot(number) => 2 + u64::from(number.0),
        }
    }

    pub fn from_raw(raw: u64) -> Option<Self> {
        match raw {
            0 => Some(Self::Live),
            1 => Some(Self::Trash),
            _ => u32::try_from(raw - 2).ok().map(|number| Self::Snapshot(SnapshotNumber(number))),
        }
    }
}

impl Snapshot {
    /// Its name in a directory where a snapshot with a nearer root has the same one.
    pub fn numbered_name(&self) -> Name {
        let suffix = format!("@{}", self.number.0);
        let name = self.name.as_bytes();
        let kept = name.len().min(crate::namespace::NAME_BYTES_MAX - suffix.len());
        Name::new([&name[..kept], suffix.as_bytes()].concat()).unwrap_or_else(|_| self.name.clone())
    }
}

/// A read-only tree at one instant.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Snapshot {
    pub number: SnapshotNumber,
    pub root: InodeId,
    pub name: Name,
    pub time: WallTime,
    /// Its root's schedule has made it, and will remove it.
    pub is_scheduled: bool,
}

const TIME_SUFFIX_BYTES: usize = "@2026-01-31T23:59:59.123Z".len();

/// A name that fits before `@TIME`. A longer one loses its end, and gets a hash of the whole instead.
pub fn name_stem(name: &[u8]) -> Cow<'_, [u8]> {
    const STEM_BYTES_MAX: usize = crate::namespace::NAME_BYTES_MAX - TIME_SUFFIX_BYTES;
    if name.len() <= STEM_BYTES_MAX {
        return name.into();
    }
    let end = format!("~{:.16}", blake3::hash(name).to_hex().as_str());
    [&name[..STEM_BYTES_MAX - end.len()], end.as_bytes()].concat().into()
}

/// `NAME@TIME`: how the trash shows a file if it has a newer one of that name, or if its own name has this form.
pub fn name_at(name: &[u8], removed: WallTime) -> Vec<u8> {
    [&name_stem(name), utc(removed).as_bytes()].join(&b'@')
}

/// The stem and the time of a name that has the form of [`name_at`].
pub fn older_name(name: &[u8]) -> Option<(&[u8], WallTime)> {
    let (stem, suffix) = name.split_at(name.len().checked_sub(TIME_SUFFIX_BYTES)?);
    Some((stem, parse_utc(str::from_utf8(suffix).ok()?.strip_prefix('@')?)?))
}

/// An unlisted attribute of each trash, whose value is its [`TrashGaps`].
pub const TRASH_GAPS_XATTR: &str = "security.mooseng.trash-gaps";

/// Followed by a [`name_stem`], an unlisted attribute of each trash: when that name was last removed. A file's ctime may
/// be later, because of its other names.
pub const REMOVED_XATTR_PREFIX: &str = "security.mooseng.removed.";

/// Why a user's view of one trash may lack files.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TrashGaps {
    /// An early purge at these times, in any group, may have taken what it would have had at its last removal.
    pub purge_times: Range<WallTime>,
    /// The last removal of a name that only other users see.
    pub hidden_at: Option<WallTime>,
}

impl TrashGaps {
    /// Two or three times, little-endian.
    pub fn encode(&self) -> Vec<u8> {
        let times = [self.purge_times.start, self.purge_times.end].into_iter().chain(self.hidden_at);
        times.flat_map(|time| time.0.to_le_bytes()).collect()
    }

    pub fn decode(value: &[u8]) -> Option<Self> {
        let mut times = value.as_chunks().0.iter().map(|bytes| WallTime(i64::from_le_bytes(*bytes)));
        Some(Self { purge_times: times.next()?..times.next()?, hidden_at: times.next() })
    }
}

/// How many seconds a directory keeps removed names in its trash.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Retention(pub u32);

crate::fields!(closed struct Retention { 0 });

impl Retention {
    pub const OFF: Self = Self(0);
    pub const DEFAULT: Self = Self(24 * 60 * 60);
}
