//! The log entries that take and remove snapshots. Each may arrive late or twice.

use super::catalog::{Obstacle, SnapshotNumbers, SnapshotRecord};
use super::schedules::ScheduleRecord;
use crate::command::{CommandKind, GroupCommand};
use crate::{Result, Snapshots, State, fields};
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::namespace::Refusal;
use mooseng_core::{plant, probe};

/// All groups log `Barrier`. The others are for the root group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SnapshotCommand {
    /// Takes the numbers above `after`, up to `last`, for a new attempt. It aborts what is left of the previous one.
    Begin {
        after: SnapshotNumber,
        last: SnapshotNumber,
    },
    /// Raises the group's number. The leader pauses after this entry.
    Barrier(SnapshotNumber),
    Commit {
        number: SnapshotNumber,
        record: Box<SnapshotRecord>,
    },
    /// Ends the attempt with this last number. Its numbers without a snapshot are aborted.
    Decide(SnapshotNumber),
    Remove(SnapshotNumber),
    /// Sets or ends the schedule of a directory.
    Schedule {
        root: InodeId,
        record: Option<Box<ScheduleRecord>>,
    },
}

fields!(enum SnapshotCommand {
    1 => Begin { after, last },
    2 => Barrier(number),
    3 => Commit { number, record },
    4 => Decide(last),
    5 => Remove(number),
    6 => Schedule { root, record },
});

impl From<SnapshotCommand> for CommandKind {
    fn from(command: SnapshotCommand) -> Self {
        Self::Groups(GroupCommand::Snapshots(command))
    }
}

impl Snapshots {
    fn commit(&mut self, number: SnapshotNumber, record: &SnapshotRecord) -> Result<()> {
        let numbers = self.catalog_numbers();
        if number <= numbers.decided || number > numbers.last || self.records.get(&number).is_some() {
            return Err(Refusal::Conflict);
        }
        match self.obstacle(&record.request) {
            Some(Obstacle::Taken(_) | Obstacle::Removed | Obstacle::NameTaken) => {
                return Err(Refusal::Exists);
            }
            Some(Obstacle::RootFull | Obstacle::ClusterFull) => return Err(Refusal::NoSpace),
            None if self.is_needless(record) => return Err(Refusal::Conflict),
            None => self.add(number, record.clone()),
        }
        probe!("a snapshot is committed");
        self.prune_after(record);
        Ok(())
    }
}

impl State {
    pub(crate) fn apply_snapshots(&mut self, command: &SnapshotCommand) -> Result<()> {
        let numbers = self.snapshots.catalog_numbers();
        match *command {
            SnapshotCommand::Barrier(number) => return self.apply_barrier(number),
            _ if self.layout.group() != GroupId::ROOT => return Err(Refusal::Invalid),
            SnapshotCommand::Begin { after, last } if after == numbers.last && after < last => {
                self.snapshots.catalog_numbers.insert((), SnapshotNumbers { decided: after, last });
            }
            SnapshotCommand::Commit { number, ref record } => return self.snapshots.commit(number, record),
            SnapshotCommand::Decide(last) if last == numbers.last => {
                self.snapshots.decide_snapshot_numbers(last)
            }
            SnapshotCommand::Begin { .. } | SnapshotCommand::Decide(_) => return Err(Refusal::Conflict),
            SnapshotCommand::Remove(number) => self.snapshots.end(number),
            SnapshotCommand::Schedule { root, ref record } => {
                return self.snapshots.set_schedule(root, record.as_deref());
            }
        }
        Ok(())
    }

    /// Refuses a second entry for a number, because the snapshot has the state of the first.
    fn apply_barrier(&mut self, number: SnapshotNumber) -> Result<()> {
        let has_intent =
            plant!("barrier-ignores-intents", !self.transactions.intents_table().is_empty(), false);
        if has_intent || number <= self.undo.snapshot_numbers(None).current {
            return Err(Refusal::Conflict);
        }
        self.raise_snapshot_number(None, number);
        Ok(())
    }
}
