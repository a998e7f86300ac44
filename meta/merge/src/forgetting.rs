//! Deletes history in stamp order, and keeps its outcome. Members do so at different times, so it decides nothing.
//!
//! Every change that is still to come knew all changes up to the horizon, and has a higher stamp.

use crate::claims::ClaimId;
use crate::order::Dot;
use crate::pass::Pass;
use crate::table::{self, Key, Table};
use crate::{Context, Result, require};
use bytes::Bytes;
use mooseng_core::codec::Field;
use mooseng_core::fields;
use mooseng_core::id::InodeId;
use mooseng_core::time::Stamp;
use mooseng_volume::{Records, Tag, Version, VolumeStore};
use std::collections::BTreeMap;

/// History to examine when a change is stable. For one change, the variants run in this order.
pub(crate) enum Due {
    /// This change began a conflict copy. It holds up the queue until the horizon has reached this stamp.
    Fork(Stamp),
    Links {
        file: InodeId,
        tag: Option<Tag>,
    },
    Version {
        version: Version,
        original: InodeId,
    },
    Move(u64),
    Claim(ClaimId),
    Directory(InodeId),
    Times(InodeId),
    Register {
        inode: InodeId,
        original: InodeId,
        register: Bytes,
    },
    Values {
        inode: InodeId,
        register: Bytes,
        assigned: Dot,
    },
}

fields!(enum Due {
    0 => Fork(inner),
    1 => Links { file, tag },
    2 => Version { version, original },
    3 => Move(inner),
    4 => Claim(inner),
    5 => Directory(inner),
    6 => Times(inner),
    7 => Register { inode, original, register },
    8 => Values { inode, register, assigned },
});

impl Due {
    fn is_ready(&self, dot: Dot, horizon: Stamp) -> bool {
        dot.stamp <= horizon && !matches!(self, Self::Fork(until) if *until > horizon)
    }

    pub(crate) fn key(&self, dot: Dot) -> Key {
        let bytes = self.to_bytes();
        let key = Table::Due.key().oldest_first(dot).bytes(&bytes[..1]);
        match self {
            Self::Fork(_) => key,
            // These two visit all that is older, so the oldest goes first.
            Self::Claim(claim) => key.oldest_first(claim.added).inode(claim.inode).inode(claim.tag),
            Self::Values { assigned, .. } => key.oldest_first(*assigned).bytes(&bytes[1..]),
            _ => key.bytes(&bytes[1..]),
        }
    }
}

/// Deletes history up to the horizon, until it has read `work_max` records. Returns the versions that it has dropped.
pub fn forget(
    store: &mut dyn VolumeStore,
    context: &Context<'_>,
    horizon: Stamp,
    work_max: u64,
) -> Result<Vec<Version>> {
    let mut pass = Pass::new(store, context)?;
    let versions = pass.forget_up_to(horizon, work_max)?;
    pass.save_summary();
    Ok(versions)
}

/// Whether [`forget`] has work to do, or an error to report.
pub fn can_forget(records: &dyn Records, horizon: Stamp) -> bool {
    match table::first::<(Dot, Due)>(records, &Table::Due.key()) {
        Ok(first) => first.is_some_and(|(dot, due)| due.is_ready(dot, horizon)),
        Err(_) => true,
    }
}

/// Max times that one pass examines the same history. Only forged records come near it.
const ROUNDS_MAX: u32 = 100_000;

impl Pass<'_> {
    pub(crate) fn schedule(&mut self, dot: Dot, due: Due) {
        let key = due.key(dot);
        self.put(&key, &(dot, due));
    }

    /// Keeps the history from a copy's first write on, until all that is merged now is stable. Before that, a member
    /// may know the write, but not that it has lost.
    pub(crate) fn keep_fork(&mut self, first: Dot) {
        self.schedule(first, Due::Fork(self.summary.latest));
    }

    pub(crate) fn forget_up_to(&mut self, horizon: Stamp, work_max: u64) -> Result<Vec<Version>> {
        let queue = Table::Due.key();
        let mut versions = Vec::new();
        let mut rounds = BTreeMap::<Vec<u8>, u32>::new();
        while let Some((key, (stable, due))) = table::seek::<(Dot, Due)>(self.records(), &queue, &queue)? {
            if !due.is_ready(stable, horizon) {
                break;
            }
            self.delete(&key);
            let round = rounds.entry(key.0).or_default();
            *round += 1;
            require(*round < ROUNDS_MAX, "the history forms a cycle")?;
            match due {
                Due::Fork(_) => {}
                Due::Links { file, tag } => self.forget_links(file, tag, stable)?,
                Due::Version { version, original } => {
                    self.forget_version(version)?;
                    self.forget_writers(original, stable)?;
                    versions.push(version);
                }
                Due::Move(index) => self.forget_move(stable, index)?,
                Due::Claim(claim) => self.forget_claim(&claim, stable)?,
                Due::Directory(directory) => self.forget_directory(directory, stable)?,
                Due::Times(inode) => self.delete(&Table::Times.of(inode)),
                Due::Register { inode, original, register } => {
                    self.forget_privilege(inode, original, register, stable)?
                }
                Due::Values { inode, register, assigned } => {
                    self.forget_values(inode, &register, assigned)?
                }
            }
            if self.work.get() >= work_max {
                break;
            }
        }
        Ok(versions)
    }
}
