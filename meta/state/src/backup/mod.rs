//! The backups whose data the cluster holds, and the slices that it holds for them.
//!
//! ```text
//!   Begin              Confirm                       Complete
//!     ──► running ───────────────► newest, together ───────────► newest, alone ───► Release
//!            └──► Abort            with the older ones
//! ```
//!
//! A backup that began at log index I needs a slice if the slice was granted before I and lost its last extent after
//! I. Such a slice is *held*: it stays in the table of live slices with one reference, so repair, drains and the
//! inventory scan treat it like any other. A backup therefore costs nothing per slice until files change.
//!
//! The root group keeps the stages, and `slot_backups` has the counters.

pub(crate) mod command;
pub mod generation;
pub(crate) mod merge;
pub(crate) mod slot_backups;

use crate::command::{BackupCommand, Reply};
use crate::data::slice::take_slice;
use crate::store::record::{Reader, Sink, StateRecord};
use crate::{HeldBackups, State, StateTable};
use mooseng_core::id::{SLOTS, SliceId};
use mooseng_core::namespace::Refusal;
use mooseng_core::time::WallTime;
use mooseng_core::{plant, probe};
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum BackupStage {
    Newest = 0,
    Running = 1,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct BackupRecord {
    /// The log index and the time of its state.
    index: u64,
    time: WallTime,
    /// Until it is complete, the index of the oldest backup that it will replace. Otherwise `index`.
    since: u64,
    /// The next slice counter of each slot at `index`, sorted by slot.
    counters: Arc<[(u16, u64)]>,
}

impl StateRecord for BackupRecord {
    type Key = BackupStage;
    const TABLE: u8 = 90;

    fn put<S: Sink>(&self, stage: &BackupStage, sink: &mut S) {
        sink.u8(*stage as u8);
        sink.u64(self.index);
        sink.u64(self.time.0 as u64);
        sink.u64(self.since);
        sink.u16(self.counters.len() as u16);
        for (slot, next) in self.counters.iter() {
            sink.u16(*slot);
            sink.u64(*next);
        }
    }

    fn take(reader: &mut Reader<'_>) -> Result<(BackupStage, Self), &'static str> {
        let stage = match reader.u8("stage of a backup")? {
            0 => BackupStage::Newest,
            1 => BackupStage::Running,
            _ => return Err("stage of a backup"),
        };
        let index = reader.count("index of a backup")?;
        let time = WallTime(reader.u64("time of a backup")? as i64);
        let since = reader.count("index of a backup")?;
        let mut counters: Vec<(u16, u64)> = Vec::new();
        for _ in 0..reader.u16("slots of a backup")? {
            let slot = reader.u16("slot of a backup")?;
            if slot >= SLOTS || counters.last().is_some_and(|(last, _)| *last >= slot) {
                return Err("slot of a backup");
            }
            counters.push((slot, reader.count("slice counter of a backup")?));
        }
        Ok((stage, Self { index, time, since, counters: counters.into() }))
    }
}

/// A live slice that no extent refers to.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Held {
    /// The root group's log index at which it lost its last extent.
    released: u64,
}

impl StateRecord for Held {
    type Key = SliceId;
    const TABLE: u8 = 91;

    fn put<S: Sink>(&self, slice: &SliceId, sink: &mut S) {
        sink.u64(slice.raw());
        sink.u64(self.released);
    }

    fn take(reader: &mut Reader<'_>) -> Result<(SliceId, Self), &'static str> {
        Ok((take_slice(reader)?, Self { released: reader.count("index of a held slice")? }))
    }
}

impl State {
    /// The log index and the time of the newest confirmed backup.
    pub fn newest_backup(&self) -> Option<(u64, WallTime)> {
        self.backups.get(&BackupStage::Newest).map(|backup| (backup.index, backup.time))
    }

    /// Is the newest backup confirmed, but has not replaced the one before?
    pub fn has_unfinished_backup(&self) -> bool {
        self.backups.get(&BackupStage::Newest).is_some_and(|backup| backup.since < backup.index)
    }

    /// The log index of the backup that has begun and is not confirmed yet.
    pub fn running_backup(&self) -> Option<u64> {
        self.backups.get(&BackupStage::Running).map(|backup| backup.index)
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
        let mut held = HeldBackups { map_index: self.applied(), ranges: BTreeMap::new() };
        held.ranges.extend(self.backups.iter().map(|(_, backup)| (backup.since, backup.index)));
        held
    }

    fn is_needed(&self, slice: SliceId, released: u64) -> bool {
        self.is_needed_by_slot(slice, released)
    }

    /// Holds a slice that has just lost its last extent, if a backup needs it. An inline slice is in the backup.
    pub(super) fn hold(&mut self, slice: SliceId) -> bool {
        let released = self.index_after_backups(slice);
        if self.backups.len() + self.slot_backups.len() == 0 || !self.is_needed(slice, released) {
            return false;
        }
        let Some(live) = self.live.get(&slice).filter(|live| !live.is_inline()) else { return false };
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
        if self.held.remove(&slice).is_none() {
            return;
        }
        self.slice_marks.remove(&slice);
        if let Some(live) = self.live.remove(&slice) {
            probe!("a held slice becomes garbage");
            self.usage.subtract(slice.slot(), (), live.held_usage());
            self.unindex_parts(slice, &live);
            self.mark_garbage(slice, live.class, live.servers);
        }
    }

    /// A backup of this state.
    fn backup_record(&self, time: WallTime) -> BackupRecord {
        let counters = self.slice_counters.iter().map(|(slot, next)| (*slot, next.0)).collect();
        BackupRecord { index: self.applied(), time, since: self.applied(), counters }
    }

    /// Makes this state the only backup, when it is restored. The data of older backups are long gone.
    pub fn become_only_backup(&mut self, time: WallTime) {
        self.backups = StateTable::default();
        let record = self.backup_record(time);
        self.backups.insert(BackupStage::Newest, record);
        self.slot_backups = Default::default();
        self.hold_for_backup(self.applied());
        for (slice, _) in self.held.clone().iter() {
            self.free(*slice);
        }
    }

    /// Applies a step of a backup. A step that names a backup in the wrong stage is refused.
    pub(crate) fn apply_backup(&mut self, time: WallTime, command: &BackupCommand) -> Reply {
        let is_newest = |index: &u64| self.newest_backup().is_some_and(|(newest, _)| newest == *index);
        match command {
            BackupCommand::Begin => {
                plant!(
                    "backup-releases-the-old-one-first",
                    (),
                    _ = self.backups.remove(&BackupStage::Newest)
                );
                self.backups.insert(BackupStage::Running, self.backup_record(time));
            }
            BackupCommand::Confirm { index } if is_newest(index) => {}
            BackupCommand::Confirm { index } if self.running_backup() == Some(*index) => {
                self.confirm_backup()
            }
            BackupCommand::Complete { index } if is_newest(index) => {
                self.backups.change(&BackupStage::Newest, |backup| backup.since = *index);
            }
            BackupCommand::Abort { index } if self.running_backup() == Some(*index) => {
                self.backups.remove(&BackupStage::Running);
            }
            BackupCommand::Release => drop(self.backups.remove(&BackupStage::Newest)),
            BackupCommand::Free { slices } => slices.iter().for_each(|slice| self.free(*slice)),
            BackupCommand::Confirm { .. } | BackupCommand::Complete { .. } | BackupCommand::Abort { .. } => {
                return Reply::Refused(Refusal::Conflict);
            }
        }
        Reply::Done
    }

    /// Counters only grow, so the new backup's counters with the old one's index cover the slices of both.
    fn confirm_backup(&mut self) {
        let Some(running) = self.backups.remove(&BackupStage::Running) else { return };
        let older = self.backups.get(&BackupStage::Newest).map(|older| older.since);
        let since = older.unwrap_or(running.since);
        self.backups.insert(BackupStage::Newest, BackupRecord { since, ..running });
    }
}
