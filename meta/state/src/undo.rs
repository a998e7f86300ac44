//! Undo records: what inodes were at earlier barriers. This module knows numbers, but neither the catalog of snapshots
//! nor their roots.
//!
//! ```text
//!   numbers        1   2   3   4   5   6   7
//!   one inode     [record ]   [record ][ live ...     a record serves `since < number <= until`
//!   a read at 2    `-- or else --^-- or else --^       the first that has the value
//! ```
//!
//! The record for number 3 was dropped. Its values have moved to the record before it, and a read at 3 gives `Stale`.

mod check;
mod diff;
mod numbers;
mod parents;
mod ranges;
mod read;
mod records;
mod save;
mod sweep;
#[cfg(test)]
mod tests;
mod values;

pub use diff::DiffCursor;
pub use numbers::Numbers;
pub(crate) use numbers::VolumeNumbers;
pub use ranges::is_undo_file;
pub(crate) use ranges::{SavedRange, UndoFile};
pub use read::query;
pub(crate) use records::{UndoIndex, UndoRecord, UndoTotals};
pub use records::{UndoKey, UndoTotal, Verdict};
pub(crate) use values::SavedValue;

use crate::subject::subject;
use crate::{BySlot, SmallTable, State, StateTable, fields, undo};
use mooseng_core::history::SnapshotNumber;
use mooseng_core::id::{InodeId, VolumeId};

subject! {
    /// What snapshots need of the files that have changed since.
    pub struct Undo {
        slot_tables {
            volume_numbers: BySlot<StateTable<undo::VolumeNumbers>>,
            /// What inodes were at earlier barriers, with the values and the data that have changed since.
            undo_records: BySlot<StateTable<undo::UndoRecord>>,
            saved_values: BySlot<StateTable<undo::SavedValue>>,
            saved_ranges: BySlot<StateTable<undo::SavedRange>>,
            undo_files: BySlot<StateTable<undo::UndoFile>> => pub(crate) undo_files,
        }
        slot_indexes {
            /// Undo records by their verdict.
            250 => undo_index: undo::UndoIndex,
            251 => undo_totals: undo::UndoTotals,
        }
        tables {
            /// One record, from the first barrier of a snapshot on.
            group_numbers: SmallTable<undo::Numbers>,
        }
    }
}

/// Each of these may be applied late or twice, and ignores the slots of other groups.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UndoCommand {
    /// Notes the newest snapshot that needs each record. `None` drops the record.
    Judge(Vec<(UndoKey, Option<SnapshotNumber>)>),
    /// No snapshot up to this number exists, or ever will.
    End { scope: Option<VolumeId>, through: SnapshotNumber },
    /// Takes the next steps in deleting the dropped records.
    Merge,
    /// Saves some of the ranges that a waiting change will replace. Each has a start and an end.
    Save { file: InodeId, ranges: Vec<(u64, u64)> },
}

fields!(enum UndoCommand {
    1 => Judge(verdicts),
    2 => End { scope, through },
    3 => Merge,
    4 => Save { file, ranges },
});

pub(crate) fn apply(state: &mut State, command: &UndoCommand) {
    let mut work_left = state.data.deletable as usize;
    match command {
        UndoCommand::Judge(verdicts) => {
            verdicts.iter().for_each(|(key, needed_by)| state.undo.judge_record(*key, *needed_by));
            state.merge_dropped_records(work_left);
        }
        UndoCommand::End { scope, through } => {
            // A volume that has left has no numbers here, and must get none.
            let ended = state.undo.snapshot_numbers(*scope).current.min(*through);
            state.raise_snapshot_numbers(*scope, Numbers { ended, ..Numbers::default() });
        }
        UndoCommand::Merge => state.merge_dropped_records(work_left),
        UndoCommand::Save { file, ranges } => {
            for (start, end) in ranges {
                if work_left > 0 {
                    state.save_first(*file, *start..*end, &mut work_left);
                }
            }
        }
    }
}
