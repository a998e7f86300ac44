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

use crate::command::{BackupCommand, Reply};
use crate::store::field::keyed_records;
use crate::{HeldBackups, State, StateTable, fields};
use mooseng_core::codec::COUNT_MAX;
use mooseng_core::id::{GroupId, SliceId};
use mooseng_core::namespace::Refusal;
use mooseng_core::setting::{BACKUPS_HELD, BACKUPS_HELD_MAX, Setting};
use mooseng_core::time::WallTime;
use mooseng_core::{plant, probe};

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

/// A live slice that no extent refers to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Held {
    /// The root group's log index at which it lost its last extent.
    released: u64,
}

fields!(struct Held { released } where |held| held.released <= COUNT_MAX);
keyed_records! { 91 => Held: SliceId, }

impl State {
    /// The log index and the time of each backup that can be restored, oldest first.
    pub fn confirmed_backups(&self) -> impl Iterator<Item = (u64, WallTime)> {
        let confirmed = self.backups.iter().filter(|(_, backup)| backup.stage != BackupStage::Running);
        confirmed.map(|(index, backup)| (*index, backup.time))
    }

    /// Is the newest backup confirmed, but not complete?
    pub fn has_unfinished_backup(&self) -> bool {
        self.backups_in(BackupStage::Confirmed).last() > self.backups_in(BackupStage::Complete).last()
    }

    /// The log index of the backup that has begun and is not confirmed yet.
    pub fn running_backup(&self) -> Option<u64> {
        self.backups_in(BackupStage::Running).next()
    }

    fn backups_in(&self, stage: BackupStage) -> impl Iterator<Item = u64> {
        self.backups.iter().filter(move |(_, backup)| backup.stage == stage).map(|(index, _)| *index)
    }

    /// Is this slice live only because of a backup?
    pub fn is_held(&self, slice: SliceId) -> bool {
        self.held.get(&slice).is_some()
    }

    pub fn held_count(&self) -> usize {
        self.held.len()
    }

    /// The held slices from `from` on, each with whether a backup still needs it.
    pub fn held_from(&self, from: Option<SliceId>) -> impl Iterator<Item = (SliceId, bool)> + '_ {
        let held = self.held.iter_starting(from.as_ref());
        held.map(|(slice, held)| (*slice, self.is_needed(*slice, held.released)))
    }

    pub fn held_backups(&self) -> HeldBackups {
        let backups = self.backups.iter().map(|(index, _)| *index);
        let points = self.points.iter().map(|(number, _)| *number);
        let points = points.filter(|_| plant!("point-holds-nothing", true, false));
        HeldBackups { map_index: self.applied(), backups: backups.chain(points).collect() }
    }

    /// Holds a slice that has just lost its last extent, if a backup needs it. An inline slice is in the backup.
    pub(super) fn hold(&mut self, slice: SliceId) -> bool {
        let released = self.index_after_backups(slice);
        if !self.is_needed(slice, released) {
            return false;
        }
        let Some(live) = self.live.get(&slice).filter(|live| !live.is_inline() && !live.is_remote()) else {
            return false;
        };
        probe!("a slice is held for a backup");
        self.usage.subtract(slice.slot(), (), live.usage());
        self.usage.add(slice.slot(), (), live.held_usage());
        let before = self.held.insert(slice, Held { released });
        assert!(before.is_none(), "{slice:?} is held already");
        true
    }

    /// Turns a held slice into garbage, unless a backup needs it.
    fn free(&mut self, slice: SliceId) {
        if self.held.get(&slice).is_none_or(|held| self.is_needed(slice, held.released)) {
            return;
        }
        self.end_hold(slice);
    }

    /// Turns a slice into garbage if it is held.
    pub(crate) fn end_hold(&mut self, slice: SliceId) {
        if !self.is_held(slice) {
            return;
        }
        self.slice_keys.remove(&slice);
        if let Some(live) = self.live.remove(&slice) {
            probe!("a held slice becomes garbage");
            self.usage.subtract(slice.slot(), (), live.held_usage());
            self.unindex_parts(slice, &live);
            self.unindex_format(slice, &live);
            self.mark_garbage(slice, live.class, live.servers);
        }
        self.held.remove(&slice);
    }

    /// Holds the backup that is being restored, and no other. The lost history may have released the others.
    fn hold_only(&mut self, index: u64, time: WallTime) {
        if self.group() == GroupId::ROOT {
            self.backups = StateTable::default();
            self.backups.insert(index, BackupRecord { stage: BackupStage::Complete, time });
        }
        self.end_backups(&HeldBackups { map_index: u64::MAX, backups: [index].into() });
        self.hold_for_backup(index);
        for (slice, _) in self.held.clone().iter() {
            self.free(*slice);
        }
    }

    /// Ends the holds that the lost history may have released, after the restore of a point.
    fn hold_nothing(&mut self) {
        self.backups = StateTable::default();
        self.end_backups(&HeldBackups { map_index: u64::MAX, backups: [].into() });
        for (slice, _) in self.held.clone().iter() {
            self.free(*slice);
        }
    }

    /// Applies a step of a backup. A step that names a backup in the wrong stage is refused.
    pub(crate) fn apply_backup(&mut self, time: WallTime, command: &BackupCommand) -> Reply {
        let is_confirmed = |index| self.confirmed_backups().any(|(other, _)| other == index);
        match *command {
            BackupCommand::Begin => return self.begin_backup(time),
            BackupCommand::Confirm { index } if is_confirmed(index) => {}
            BackupCommand::Confirm { index } if self.running_backup() == Some(index) => {
                self.backups.change(&index, |backup| backup.stage = BackupStage::Confirmed);
            }
            BackupCommand::Complete { index } if is_confirmed(index) => self.complete_backup(index),
            BackupCommand::Abort { index } if self.running_backup() == Some(index) => {
                self.backups.remove(&index);
            }
            BackupCommand::Release { index } => {
                self.release_backups(|other| index.is_none_or(|index| index == other));
            }
            BackupCommand::Point(ref step) => {
                return self.apply_point(time, step).map_or_else(Reply::Refused, |()| Reply::Done);
            }
            BackupCommand::Free { ref slices } => slices.iter().for_each(|slice| self.free(*slice)),
            BackupCommand::ConfirmGeneration { generation } if generation == self.generation() => {
                self.confirm_generation();
            }
            _ => return Reply::Refused(Refusal::Conflict),
        }
        Reply::Done
    }

    fn begin_backup(&mut self, time: WallTime) -> Reply {
        if self.confirmed_backups().count() >= BACKUPS_MAX {
            return Reply::Refused(Refusal::NoSpace);
        }
        plant!("backup-releases-the-old-one-first", (), self.release_backups(|_| true));
        if let Some(running) = self.running_backup() {
            self.backups.remove(&running);
        }
        self.backups.insert(self.applied(), BackupRecord { stage: BackupStage::Running, time });
        Reply::Done
    }

    fn complete_backup(&mut self, index: u64) {
        self.backups.change(&index, |backup| backup.stage = BackupStage::Complete);
        let count = self.setting(Setting::BackupsHeld).unwrap_or(BACKUPS_HELD) as usize;
        let complete = Vec::from_iter(self.backups_in(BackupStage::Complete));
        if let Some(oldest) = complete.into_iter().nth_back(count.saturating_sub(1)) {
            self.release_backups(|other| other < oldest);
        }
    }

    fn release_backups(&mut self, is_released: impl Fn(u64) -> bool) {
        for (index, _) in Vec::from_iter(self.confirmed_backups()) {
            if is_released(index) {
                self.backups.remove(&index);
            }
        }
    }
}
