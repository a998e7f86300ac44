//! Snapshots in a volume. It is one slot with a number of its own, so one entry takes a snapshot, without a pause.
//!
//! A snapshot has no remote bytes: other regions keep no old version for it.

use super::clear::ClearStep;
use super::queue::Step;
use super::records::{Number, Table};
use super::space::{ALL_BYTES, Space};
use super::{Result, View, Volume};
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::InodeId;
use mooseng_core::{plant, probe};
use mooseng_meta_regions::Member;
use mooseng_volume::{ChangeId, Phase, VolumeError};
use std::ops::Range;

/// Max removed files that an estimate examines.
const SAMPLED_FILES_MAX: usize = 128;

impl View<'_> {
    /// Estimates the part of [`Number::RemovedBytes`] that no merge can free.
    pub(super) fn removed_bytes_in_snapshots(self) -> u64 {
        if !self.state.undo.has_records(self.id.slot()) {
            return 0;
        }
        let mut sampled = 0;
        let mut kept = 0;
        for (file, (_, bytes)) in self.scan::<(ChangeId, u64)>(Table::Pins, &[], 0).take(SAMPLED_FILES_MAX) {
            sampled += u128::from(bytes);
            if InodeId::from_raw(file).is_some_and(|file| self.state.undo.has_past(file)) {
                kept += u128::from(bytes);
            }
        }
        (u128::from(self.number(Number::RemovedBytes)).saturating_mul(kept) / sampled.max(1)) as u64
    }
}

impl Step {
    /// The bytes of a file that the step may replace.
    fn replaced_range(&self) -> Option<(InodeId, Range<u64>)> {
        match *self {
            Self::Copy { target: Space::File(file), start, end, offset, .. } => {
                Some((file, offset..offset.saturating_add(end.saturating_sub(start))))
            }
            Self::Punch { file, start, end } => Some((file, start..end)),
            Self::Resize { file, size } => Some((file, size..u64::MAX)),
            Self::Save(file) | Self::Clear { step: ClearStep::File(file), .. } => Some((file, ALL_BYTES)),
            _ => None,
        }
    }
}

impl Volume<'_> {
    /// The queue of steps must be empty, so that the snapshot has each change wholly or not at all.
    pub(super) fn take_snapshot(&mut self, member: &Member, number: SnapshotNumber) -> Result<()> {
        let obstacle = if self.is_cache {
            "this region only caches the volume; take the snapshot in a region that has all its data"
        } else if member.phase != Phase::Active {
            "the volume is not active in this region; see `mooseng volume ls`"
        } else if u64::from(number.0) <= self.view().number(Number::ResyncedSnapshot) {
            // An earlier copy of this entry may have followed changes that never became safe.
            return Err(VolumeError::Gone);
        } else if self.state.is_unfilled(self.id) {
            return Err(VolumeError::Busy);
        } else {
            self.state.raise_snapshot_number(Some(self.id), number);
            return Ok(());
        };
        Err(VolumeError::Refused(obstacle.to_owned()))
    }

    /// Saves what a step will replace. Returns false if a later entry must go on with that.
    pub(super) fn save_for(&mut self, step: &Step) -> bool {
        let Some((file, range)) = step.replaced_range() else { return true };
        let is_saved = plant!(
            "volume-step-saves-nothing",
            self.state.save_first(file, range, &mut self.work_left),
            true
        );
        if !is_saved {
            probe!("a step of a volume saves in several entries");
        }
        is_saved
    }
}
