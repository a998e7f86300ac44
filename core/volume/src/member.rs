//! One region's replica of a volume.

use crate::{ByteRange, Change, Epoch, MemberId, Position, Vector};
use mooseng_core::class::FileClass;
use mooseng_core::fields;
use mooseng_core::id::{RegionId, VolumeId};
use mooseng_core::level::Level;
use mooseng_core::time::Stamp;
use std::collections::{BTreeMap, BTreeSet};

pub const MEMBERS_MAX: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Mode {
    Convergent,
    Home,
    Strong,
}

fields!(enum Mode {
    1 => Convergent,
    2 => Home,
    3 => Strong,
});

/// The random `nonce` distinguishes volumes that have had the same number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct VolumeKey {
    pub id: VolumeId,
    pub nonce: u64,
}

fields!(closed struct VolumeKey { id, nonce });

/// What all members of a volume share. The latest value wins.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Settings {
    pub invited: BTreeSet<RegionId>,
    pub backlog_bytes_max: u64,
    pub failover_after_ms: u64,
    /// The format level of its changes. It rises once the clusters of all members have reached it.
    pub level: Level,
}

fields!(struct Settings { invited, backlog_bytes_max, failover_after_ms, level });

/// What each region decides alone. Only a cache has `cache_bytes_max`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LocalLimits {
    pub cache_bytes_max: Option<u64>,
    pub held_bytes_max: u64,
}

fields!(struct LocalLimits { cache_bytes_max, held_bytes_max });

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Peer {
    pub region: RegionId,
    pub region_name: String,
    pub is_cache: bool,
}

fields!(struct Peer { region, region_name, is_cache });

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Phase {
    Active,
    /// It needs an image. Calls wait.
    Joining,
    /// It has loaded this many pieces of an image. Calls wait.
    Loading {
        image: u64,
        pieces: u64,
    },
    /// It fetches the data of its image. Calls wait.
    Filling,
    /// Read-only before a planned removal.
    Leaving,
    /// Read-only and without a vote, until an operator resyncs or promotes it.
    Restored,
    /// It merges nothing until an operator resyncs it.
    Stopped {
        reason: String,
    },
    /// Its records are being deleted.
    Dropped,
}

fields!(enum Phase {
    1 => Active,
    2 => Joining,
    3 => Loading { image, pieces },
    4 => Filling,
    5 => Leaving,
    6 => Restored,
    7 => Stopped { reason },
    8 => Dropped,
});

impl Phase {
    pub fn is_resync(&self) -> bool {
        matches!(self, Self::Joining | Self::Loading { .. } | Self::Filling)
    }

    /// Whether a member in this phase merges, acknowledges and supplies changes.
    pub fn takes_part(&self) -> bool {
        matches!(self, Self::Active | Self::Leaving)
    }
}

/// Starts a member. The first one of a volume is active at once.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewMember {
    pub volume: VolumeKey,
    pub mode: Mode,
    pub id: MemberId,
    pub peer: Peer,
    pub settings: Settings,
    pub limits: LocalLimits,
    /// Of its root, and so of the files of its first image.
    pub class: FileClass,
    pub is_first: bool,
}

fields!(struct NewMember { volume, mode, id, peer, settings, limits, class, is_first });

/// How far a member is. All of it is committed in its region.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Progress {
    pub volume: VolumeKey,
    pub member: MemberId,
    pub phase: Phase,
    pub vector: Vector,
    /// The running hash of each member's last change.
    pub hashes: BTreeMap<MemberId, u128>,
    pub position: Position,
    /// The highest epoch that it has voted for or followed.
    pub promised: Epoch,
    /// The number up to which it knows its changes to be safe.
    pub safe: u64,
    pub acknowledged: BTreeMap<MemberId, Vector>,
    /// It has yet to fetch bytes of merged changes, so the others must keep their history.
    pub lacks_data: bool,
    /// In `strong`, a low estimate of the data that it can still store. `None` if that is plenty, or unknown.
    pub free_bytes: Option<u64>,
    /// In `strong`, its group lacks memory or disk space for more metadata.
    pub is_metadata_full: bool,
    /// A purge of its trash, or another leader, may soon end that.
    pub expects_metadata_space: bool,
}

fields!(struct Progress {
    volume, member, phase, vector, hashes, position, promised, safe, acknowledged, lacks_data, free_bytes,
    is_metadata_full, expects_metadata_space
});

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberStatus {
    pub progress: Progress,
    pub mode: Mode,
    pub region: RegionId,
    pub is_home: bool,
    /// Set between a `HandOver` and the next `Takeover`.
    pub successor: Option<RegionId>,
    /// The ID that the running resync has chosen.
    pub next_id: Option<MemberId>,
    /// Includes this member, but no removed one.
    pub members: BTreeMap<MemberId, Peer>,
    pub settings: Settings,
    pub limits: LocalLimits,
    /// The format level of the group that has this member.
    pub group_level: Level,
    pub horizon: Stamp,
    pub backlog_changes: u64,
    pub backlog_bytes: u64,
    pub held_bytes: u64,
    pub conflicts: u64,
    /// What each other member has not acknowledged.
    pub lags: BTreeMap<MemberId, Lag>,
    /// Only in the reply to `Status`, because it takes a walk.
    pub size: Option<TreeSize>,
}

fields!(struct MemberStatus {
    progress, mode, region, is_home, successor, next_id, members, settings, limits, group_level, horizon,
    backlog_changes, backlog_bytes, held_bytes, conflicts, lags, size
});

/// The names that a member shows, the data of their files without holes, and the data of removed files that it still holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TreeSize {
    pub names: u64,
    pub bytes: u64,
    pub removed_bytes: u64,
    /// About this many of those are also in the region's snapshots.
    pub snapshot_bytes: u64,
}

fields!(struct TreeSize { names, bytes, removed_bytes, snapshot_bytes });

/// `bytes` includes payloads.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Lag {
    pub changes: u64,
    pub bytes: u64,
    pub oldest: Option<Stamp>,
}

fields!(struct Lag { changes, bytes, oldest });

/// Changes in causal order. `epoch` is the one that the sender has promised.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Batch {
    pub sender: MemberId,
    pub epoch: Epoch,
    pub changes: Vec<Change>,
}

fields!(struct Batch { sender, epoch, changes });

/// Asks for a vote. A pre-vote changes nothing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Ballot {
    pub epoch: Epoch,
    pub position: Position,
    pub is_pre_vote: bool,
}

fields!(struct Ballot { epoch, position, is_pre_vote });

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum VolumeError {
    #[error("this region has no such volume")]
    Unknown,
    #[error("the region is no member of the volume")]
    NotMember,
    #[error("this region is not the home in that epoch")]
    NotHome,
    #[error("the members have different histories; run `mooseng volume resync`")]
    Diverged,
    #[error("this member does not have these changes or bytes")]
    Gone,
    #[error("the volume is busy; try again")]
    Busy,
    #[error("malformed change: {0}")]
    Malformed(String),
    #[error("{0}")]
    Refused(String),
    /// The first range of a read whose slice has too few parts.
    #[error("this member has lost these bytes")]
    Lost(ByteRange),
    #[error("the source has lost changes that it had sent, and has made others in their place")]
    RolledBack,
    #[error("this region is not invited to the volume, or was removed from it")]
    Uninvited,
    #[error("the region has no space; remove files, or see `mooseng status` there")]
    NoSpace,
    /// The first range of a read whose key is destroyed. Unlike lost bytes, these are meant to go in all regions.
    #[error("this member has erased these bytes with their key")]
    Erased(ByteRange),
}

fields!(enum VolumeError {
    1 => Unknown,
    2 => NotMember,
    3 => NotHome,
    4 => Diverged,
    5 => Gone,
    6 => Busy,
    7 => Malformed(inner),
    8 => Refused(inner),
    9 => Lost(inner),
    10 => RolledBack,
    11 => Uninvited,
    12 => NoSpace,
    13 => Erased(inner),
});

pub fn malformed(what: &str) -> VolumeError {
    VolumeError::Malformed(what.to_owned())
}

/// Checks a part of what another region has sent.
pub fn require(condition: bool, what: &str) -> Result<(), VolumeError> {
    if condition { Ok(()) } else { Err(malformed(what)) }
}
