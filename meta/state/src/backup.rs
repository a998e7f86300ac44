//! The backups whose data the cluster holds, and the slices that it holds for them.
//!
//! ```text
//!   Begin            Confirm               Complete              Release, or enough newer ones are complete
//!     ──► running ───────────► confirmed ───────────► complete ───►
//!            └──► Abort
//! ```
//!
//! A backup that began at log index I needs a slice if the slice was granted before I and lost its last extent after
//! I. Such a slice is *held*: it stays in the table of live slices with one reference, so repair, drains and the
//! inventory scan treat it like any other. A backup therefore costs nothing per slice until files change.
//!
//! The root group keeps the stages, and `slot_backups` has the counters. Restore [`points`] hold slices in the same way.

pub(crate) mod command;
pub mod generation;
pub mod points;
pub mod regroup;
mod relink;
pub(crate) mod slot_backups;
mod snapshots;
#[cfg(test)]
mod tests;

use crate::backup::generation::Generation;
use crate::command::BackupCommand;
use crate::subject::subject;
use crate::{BySlot, HeldBackups, Result, Scalars, Settings, SmallTable, State, StateTable, fields};
use mooseng_core::id::{GroupId, SliceId};
use mooseng_core::namespace::Refusal;
use mooseng_core::plant;
use mooseng_core::setting::{BACKUPS_HELD, BACKUPS_HELD_MAX, Setting};
use mooseng_core::time::WallTime;
use mooseng_meta_store::keyed_records;

subject! {
    /// The backups and restore points whose data are kept, and the last restore.
    pub struct Backups {
        slot_tables {
            slot_backups: BySlot<StateTable<slot_backups::SlotBackups>>,
        }
        tables {
            records: SmallTable<BackupRecord>,
            points: SmallTable<crate::backup::points::Point>,
            generation: SmallTable<Generation>,
        }
        values {
            /// The log index of the last `EndBackups`.
            ended_at: u64 = 0,
        }
    }
}

/// Max records. Only backups that die between their last two steps can reach this.
const BACKUPS_MAX: usize = 2 * BACKUPS_HELD_MAX as usize;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum BackupStage {
    Running,
    /// Its file may exist, but it does not count as a successor of older backups.
    Confirmed,
    Complete,
}

/// Its key is the log index of its `Begin`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BackupRecord {
    stage: BackupStage,
    time: WallTime,
}

fields!(enum BackupStage { 1 => Running, 2 => Confirmed, 3 => Complete, });
fields!(struct BackupRecord { stage, time });
keyed_records! { 90 => BackupRecord: u64, }

impl Backups {
    /// The log index and the time of each backup that can be restored, oldest first.
    pub fn confirmed(&self) -> impl Iterator<Item = (u64, WallTime)> {
        let confirmed = self.records.iter().filter(|(_, backup)| backup.stage != BackupStage::Running);
        confirmed.map(|(index, backup)| (*index, backup.time))
    }

    /// Is the newest backup confirmed, but not complete?
    pub fn has_unfinished(&self) -> bool {
        self.in_stage(BackupStage::Confirmed).last() > self.in_stage(BackupStage::Complete).last()
    }

    /// The log index of the backup that has begun and is not confirmed yet.
    pub fn running(&self) -> Option<u64> {
        self.in_stage(BackupStage::Running).next()
    }

    fn in_stage(&self, stage: BackupStage) -> impl Iterator<Item = u64> {
        self.records.iter().filter(move |(_, backup)| backup.stage == stage).map(|(index, _)| *index)
    }

    fn begin(&mut self, scalars: &Scalars, time: WallTime) -> Result<()> {
        if self.confirmed().count() >= BACKUPS_MAX {
            return Err(Refusal::NoSpace);
        }
        plant!("backup-releases-the-old-one-first", (), self.release(|_| true));
        if let Some(running) = self.running() {
            self.records.remove(&running);
        }
        self.records.insert(scalars.applied, BackupRecord { stage: BackupStage::Running, time });
        Ok(())
    }

    fn complete(&mut self, settings: &Settings, index: u64) {
        self.records.change(&index, |backup| backup.stage = BackupStage::Complete);
        let count = settings.get(Setting::BackupsHeld).unwrap_or(BACKUPS_HELD) as usize;
        let complete = Vec::from_iter(self.in_stage(BackupStage::Complete));
        if let Some(oldest) = complete.into_iter().nth_back(count.saturating_sub(1)) {
            self.release(|other| other < oldest);
        }
    }

    fn release(&mut self, is_released: impl Fn(u64) -> bool) {
        for (index, _) in Vec::from_iter(self.confirmed()) {
            if is_released(index) {
                self.records.remove(&index);
            }
        }
    }
}

impl State {
    /// The held slices from `from` on, each with whether a backup still needs it.
    pub fn held_from(&self, from: Option<SliceId>) -> impl Iterator<Item = (SliceId, bool)> + '_ {
        let held = self.data.held().iter_starting(from.as_ref());
        held.map(|(slice, held)| (*slice, self.backups.is_needed(*slice, held.released)))
    }

    pub fn held_backups(&self) -> HeldBackups {
        let backups = self.backups.records.iter().map(|(index, _)| *index);
        let points = self.backups.points.iter().map(|(number, _)| *number);
        let points = points.filter(|_| plant!("point-holds-nothing", true, false));
        HeldBackups { map_index: self.applied(), backups: backups.chain(points).collect() }
    }

    /// Holds the backup that is being restored, or none for a point. The lost history may have released the others.
    fn hold_only(&mut self, backup: Option<(u64, WallTime)>) {
        self.backups.records = SmallTable::default();
        let backups = backup.iter().map(|(index, _)| *index).collect();
        self.backups.end(&self.scalars, &HeldBackups { map_index: u64::MAX, backups });
        if let Some((index, time)) = backup {
            if self.layout.group() == GroupId::ROOT {
                self.backups.records.insert(index, BackupRecord { stage: BackupStage::Complete, time });
            }
            self.hold_for_backup(index);
        }
        for (slice, _) in self.data.held().clone().iter() {
            self.data.free(&self.backups, *slice);
        }
    }

    /// Applies a step of a backup. A step that names a backup in the wrong stage is refused.
    pub(crate) fn apply_backup(&mut self, time: WallTime, command: &BackupCommand) -> Result<()> {
        let is_confirmed = |index| self.backups.confirmed().any(|(other, _)| other == index);
        match *command {
            BackupCommand::Begin => self.backups.begin(&self.scalars, time)?,
            BackupCommand::Confirm { index } if is_confirmed(index) => {}
            BackupCommand::Confirm { index } if self.backups.running() == Some(index) => {
                self.backups.records.change(&index, |backup| backup.stage = BackupStage::Confirmed);
            }
            BackupCommand::Complete { index } if is_confirmed(index) => {
                self.backups.complete(&self.settings, index)
            }
            BackupCommand::Abort { index } if self.backups.running() == Some(index) => {
                self.backups.records.remove(&index);
            }
            BackupCommand::Release { index } => {
                self.backups.release(|other| index.is_none_or(|index| index == other));
            }
            BackupCommand::Point(ref step) => self.apply_point(time, step)?,
            BackupCommand::Free { ref slices } => {
                slices.iter().for_each(|slice| self.data.free(&self.backups, *slice))
            }
            BackupCommand::ConfirmGeneration { generation } if generation == self.backups.generation() => {
                self.backups.confirm_generation();
            }
            _ => return Err(Refusal::Conflict),
        }
        Ok(())
    }
}
