//! Directory delegations, and the batches in which a mount commits the changes that it has answered itself.
//!
//! A session has one batch in flight to each group. Only its batches obtain, use and return its delegations there, so
//! their answers give it an exact copy of its records. The one exception is a revocation, which ends them all.
//!
//! A *tenure* lasts while a session has any delegation in a group. Its number is the log index at which it began.
//!
//! A *spare* is the delegation of a directory that does not exist yet. A local mkdir takes its id.

use crate::id::{GroupId, IdKind, InodeId, Slot};
use crate::key::{KeyVersion, WrappedKey};
use crate::namespace::rules::permission::STICKY;
use crate::namespace::{Attr, AttrChange, Caller, FileExtent, NewSlice, Op, Refusal};
use crate::owner::OwnerFilter;
use crate::time::WallTime;
use crate::{fields, plant};
use bytes::Bytes;

/// Max changes in a batch.
pub const BATCH_CHANGES_MAX: usize = 512;
/// Max encoded size of a batch. A group with small log entries allows less.
pub const BATCH_BYTES_MAX: u32 = 256 << 10;
/// Max length of each list of directories in a batch.
pub const BATCH_DIRECTORIES_MAX: usize = 64;
/// Max delegations of a session in a group.
pub const DELEGATIONS_MAX: usize = 1_024;
/// Max entries in all the directories that one batch obtains.
pub const DELEGATED_ENTRIES_MAX: usize = 16_384;
/// Max spares that one batch obtains.
pub const BATCH_SPARES_MAX: u32 = 64;
/// Max ids in a range.
pub const RANGE_IDS_MAX: u32 = 1_024;
/// The most that a directory's credit is refilled to, if the cluster has quotas.
pub const CREDIT_MAX: Credit = Credit { bytes: 4 << 20, inodes: 2_048 };
/// The most that a tenure's budget is refilled to.
pub const BUDGET_MAX: Budget = Budget { metadata_bytes: 2 << 20, inline_bytes: 4 << 20 };
/// What a change pays for its records, besides their values.
pub const RECORD_BYTES: u64 = 512;

/// One log entry of a mount's queue. The changes run first, then the returns, then the grants and refills.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocalBatch {
    /// Any other group refuses the batch as stale.
    pub group: GroupId,
    /// Routes the batch. `used` and `wanted` are in this slot's volume, or like it in none.
    pub slot: Slot,
    /// If this tenure has ended, the batch is stale. 0 ends the current one, and allows no changes.
    pub tenure: u64,
    /// The delegated directories that cover the changes.
    pub used: Vec<InodeId>,
    pub changes: Vec<LocalChange>,
    pub returned: Vec<InodeId>,
    /// Directories to delegate, or to refill.
    pub wanted: Vec<InodeId>,
    /// The mount also wants them in a `strong` volume.
    pub is_forced: bool,
    /// How many further spares it wants.
    pub spares: u32,
    /// The directory whose subdirectories will take them.
    pub spares_for: Option<InodeId>,
}

/// A change in a mount's queue, before any squashing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocalChange {
    pub caller: Caller,
    /// The mount's estimate of the leader's clock.
    pub time: WallTime,
    pub action: LocalAction,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LocalAction {
    /// `created` is the id of a new file or directory.
    Op {
        op: Op,
        created: Option<InodeId>,
    },
    Append(LocalAppend),
}

/// Data for the end of a file that has one name and no holes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LocalAppend {
    pub inode: InodeId,
    /// The file's size before.
    pub offset: u64,
    /// In a batch, this is empty if there are slices. A mount keeps the bytes in its queue, for a late commit.
    pub bytes: Bytes,
    /// The data on chunk servers, in order. Without slices, the bytes are inline. A queued slice has no parts until
    /// its upload ends.
    pub slices: Vec<NewSlice>,
    pub mtime: WallTime,
    pub clear_set_id: bool,
    /// Only in the log: the leader has sealed the bytes.
    pub key: Option<(KeyVersion, WrappedKey)>,
}

/// The result of a batch whose tenure was valid. All amounts are those left after it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BatchAnswer {
    /// 0 if the session has no delegation left.
    pub tenure: u64,
    /// How many changes took effect. Unless that is all of them, nothing was returned or granted.
    pub applied: u32,
    /// Why the next change is not applied. Without a refusal, the mount sends the rest again.
    pub refusal: Option<Refusal>,
    /// The new files.
    pub created: Vec<IdRange>,
    /// The used and wanted directories that are delegated now.
    pub grants: Vec<DirectoryGrant>,
    /// The new spares.
    pub spares: Vec<DirectoryGrant>,
    pub budget: Budget,
    pub limits: BatchLimits,
    /// The owners whose use no local change may raise. `None` if no owner has a quota.
    pub near_limit: Option<OwnerFilter>,
    /// The time of the log entry.
    pub time: WallTime,
}

/// The conditions of a *late* change: one that its mount has answered under a tenure which has ended since. It is an
/// ordinary change, but must not undo what other mounts have done meanwhile.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LateTerms {
    pub tenure: u64,
    /// The id that programs know for the new inode. It gets another one if the group has forgotten the tenure.
    pub created: Option<InodeId>,
    /// The inode that an unlink, rmdir or rename takes from its name.
    pub source: Option<InodeId>,
    /// The inode that a rename replaces.
    pub target: Option<InodeId>,
    /// The version that the [guarded](Self::guarded) inode has if no other mount has changed it.
    pub version: u64,
    /// Asks for `Conflict` if another mount has had the new name meanwhile, and has freed it again.
    pub is_exclusive: bool,
    /// A quota has refused the change, so it spends the credit that the tenure had left.
    pub uses_credit: bool,
}

impl LateTerms {
    /// Refuses a change that would move or remove another inode than its program has seen. `named` has the inodes of
    /// its names.
    pub fn check(&self, op: &Op, named: [Option<InodeId>; 2]) -> Result<(), Refusal> {
        if !op.removes_names() {
            return Ok(());
        }
        match plant!("late-change-ignores-its-inodes", named, [None, None]) {
            [source @ Some(_), _] if source != self.source => Err(Refusal::NotFound),
            [Some(_), target @ Some(_)] if target != self.target => Err(Refusal::Exists),
            _ => Ok(()),
        }
    }

    /// The file that the change removes, replaces or truncates, or the inode whose permissions it sets.
    pub fn guarded(&self, op: &Op) -> Option<InodeId> {
        match op {
            Op::Unlink { .. } => self.source,
            Op::Rename { .. } => self.target,
            Op::SetAttr { inode, change: AttrChange { size: Some(_), .. } } => Some(*inode),
            Op::SetAttr { inode, change } => {
                (change.mode.is_some() || change.uid.or(change.gid).is_some()).then_some(*inode)
            }
            _ => op.acl_kind().and(op.inodes()[0]),
        }
    }

    /// Refuses to destroy or expose an inode that another mount has changed. `named` is as for [`Self::check`].
    pub fn check_version(&self, op: &Op, named: [Option<InodeId>; 2], guarded: &Attr) -> Result<(), Refusal> {
        let is_harmless = match op {
            Op::Unlink { .. } | Op::Rename { .. } => {
                named[0].is_none() || !named.contains(&Some(guarded.inode))
            }
            Op::SetAttr { change, .. } if change.size.is_some() && guarded.size > 0 => {
                plant!("late-truncation-ignores-writes", false, true)
            }
            _ if guarded.links == 0 => true,
            Op::SetAttr { change, .. } => {
                change.mode.is_none_or(|mode| mode & !guarded.mode == 0 && guarded.mode & !mode & STICKY == 0)
                    && change.uid.is_none_or(|uid| uid == guarded.uid)
                    && change.gid.is_none_or(|gid| gid == guarded.gid)
            }
            _ => false,
        };
        let is_unchanged = plant!("late-change-ignores-versions", guarded.version == self.version, true);
        if is_harmless || is_unchanged { Ok(()) } else { Err(Refusal::Conflict) }
    }
}

/// What the holder of a delegation may add to its directory.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct DirectoryGrant {
    pub directory: InodeId,
    /// At most two ranges. New files take their ids in order.
    pub ids: Vec<IdRange>,
    pub credit: Credit,
    /// Its new subdirectories stay in this group, so they may take spares.
    pub may_mkdir: bool,
}

/// Inode ids with consecutive counters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IdRange {
    pub first: InodeId,
    pub count: u32,
}

/// Growth of one directory that no quota will refuse.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Credit {
    pub bytes: u64,
    pub inodes: u64,
}

/// Growth that the memory and disks of the metadata servers will not refuse.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Budget {
    pub metadata_bytes: u64,
    pub inline_bytes: u64,
}

/// The group's limits. They stay the same throughout a tenure.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BatchLimits {
    /// Max encoded size of a batch.
    pub bytes_max: u32,
    pub links_max: u32,
    /// The copies that inline data have. A file's class must survive fewer losses at commit.
    pub inline_copies: u32,
}

/// What a change takes from the credit of the directory that grows, and from the budget. Nothing is ever refunded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Cost {
    pub credit: Credit,
    pub budget: Budget,
}

/// What each reply to a poll says about the session's delegations.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TenureStatus {
    /// The leader's applied log index.
    pub index: u64,
    /// The session's tenure at that index, or 0.
    pub tenure: u64,
    /// All directories that the session must return.
    pub recalled: Vec<InodeId>,
    /// Unless 0, readers wait until the session has committed its queue, and has named this number in a poll.
    pub flush: u64,
}

fields!(struct DirectoryGrant { directory, ids, credit, may_mkdir });
fields!(struct LateTerms { tenure, created, source, target, version, is_exclusive, uses_credit });
fields!(closed struct IdRange { first, count });
fields!(struct Credit { bytes, inodes });
fields!(struct Budget { metadata_bytes, inline_bytes });
fields!(struct BatchLimits { bytes_max, links_max, inline_copies });
fields!(struct BatchAnswer {
    tenure, applied, refusal, created, grants, spares, budget, limits, near_limit, time
});

impl LocalBatch {
    pub fn appends(&self) -> impl Iterator<Item = &LocalAppend> {
        self.changes.iter().filter_map(|change| match &change.action {
            LocalAction::Append(append) => Some(append),
            LocalAction::Op { .. } => None,
        })
    }
}

impl LocalAppend {
    pub fn is_inline(&self) -> bool {
        self.slices.is_empty()
    }

    /// The bytes by which the file grows.
    pub fn length(&self) -> u64 {
        let stored = self.slices.iter().map(|info| u64::from(info.plain_length));
        if self.is_inline() { self.bytes.len() as u64 } else { stored.sum() }
    }

    /// Places the slices one after the other.
    pub fn extents(&self) -> Vec<FileExtent> {
        let mut extents = Vec::new();
        let mut offset = self.offset;
        for info in &self.slices {
            let whole = FileExtent { offset, length: info.plain_length, slice: info.slice, slice_offset: 0 };
            extents.extend(whole.moved(offset));
            offset = whole.end();
        }
        extents
    }

    /// The most extents that it adds to its file. A slice may cross the boundary of a chunk.
    pub fn extents_max(&self) -> u64 {
        (2 * self.slices.len() as u64).max(1)
    }

    /// The append as a batch has it.
    pub fn as_sent(&self) -> Self {
        let bytes = if self.is_inline() { self.bytes.clone() } else { Bytes::new() };
        Self { bytes, ..self.clone() }
    }
}

impl LocalAction {
    pub fn slot(&self) -> Slot {
        match self {
            Self::Op { op, .. } => op.slot(),
            Self::Append(append) => append.inode.slot(),
        }
    }

    /// The id that it takes from the ranges of its directory.
    pub fn created_file(&self) -> Option<InodeId> {
        match self {
            Self::Op { created, .. } => created.filter(|id| id.kind() == IdKind::File),
            Self::Append(_) => None,
        }
    }

    /// `file_bytes` is the size of the file that a link or rename names.
    pub fn cost(&self, file_bytes: u64) -> Cost {
        let name = |bytes| Credit { bytes, inodes: 1 };
        let records = |bytes| Budget { metadata_bytes: RECORD_BYTES + bytes, inline_bytes: 0 };
        let op = match self {
            Self::Op { op, .. } => op,
            Self::Append(append) => {
                let bytes = append.length();
                let inline = if append.is_inline() { bytes } else { 0 };
                let inline_bytes = RECORD_BYTES * append.extents_max() + inline;
                let budget = Budget { metadata_bytes: 0, inline_bytes };
                return Cost { credit: Credit { bytes, inodes: 0 }, budget };
            }
        };
        match op {
            Op::Mkdir { .. } | Op::Create { .. } | Op::Mknod { .. } => {
                Cost { credit: name(0), budget: records(0) }
            }
            Op::Symlink { target, .. } => {
                let bytes = target.as_bytes().len() as u64;
                Cost { credit: name(bytes), budget: records(bytes) }
            }
            Op::Link { .. } => Cost { credit: name(file_bytes), budget: records(0) },
            Op::Rename { source_parent, target_parent, .. } if source_parent != target_parent => {
                Cost { credit: name(file_bytes), budget: Budget::default() }
            }
            Op::SetXattr { value, .. } => {
                Cost { credit: Credit::default(), budget: records(value.len() as u64) }
            }
            _ => Cost::default(),
        }
    }
}

impl IdRange {
    /// The ids after `id`, or `None` if the range does not have it.
    pub fn after(self, id: InodeId) -> Option<Self> {
        let taken = id.raw().checked_sub(self.first.raw()).filter(|step| *step < u64::from(self.count))? + 1;
        let first = self.ids().nth(taken as usize).unwrap_or(id);
        Some(Self { first, count: self.count - taken as u32 })
    }

    pub fn last(self) -> Option<InodeId> {
        InodeId::from_raw(self.first.raw().checked_add(u64::from(self.count.checked_sub(1)?))?)
    }

    pub fn ids(self) -> impl Iterator<Item = InodeId> {
        let first = self.first;
        (0..u64::from(self.count)).map_while(move |step| {
            InodeId::new(first.region(), first.kind(), first.birth_slot(), first.counter() + step)
        })
    }
}

impl Credit {
    pub fn checked_sub(self, cost: Self) -> Option<Self> {
        Some(Self {
            bytes: self.bytes.checked_sub(cost.bytes)?,
            inodes: self.inodes.checked_sub(cost.inodes)?,
        })
    }
}

impl Budget {
    pub fn checked_sub(self, cost: Self) -> Option<Self> {
        Some(Self {
            metadata_bytes: self.metadata_bytes.checked_sub(cost.metadata_bytes)?,
            inline_bytes: self.inline_bytes.checked_sub(cost.inline_bytes)?,
        })
    }
}

impl TenureStatus {
    /// Does the lease that came with this status protect the tenure? A revocation waits for older leases, too.
    pub fn protects(&self, tenure: u64) -> bool {
        self.tenure == tenure || self.index < tenure
    }
}
