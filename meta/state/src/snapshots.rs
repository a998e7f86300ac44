//! The list of snapshots, and the commands that change it. [`crate::undo`] keeps their contents.

mod ancestors;
pub(crate) mod catalog;
mod command;
mod schedules;

#[cfg(test)]
mod tests;

pub use ancestors::{Ancestors, Level};
pub use catalog::{
    Catalog, Obstacle, ROOT_SNAPSHOTS_MAX, SNAPSHOTS_MAX, SnapshotRecord, SnapshotRequest, SnapshotStatus,
};
pub use command::SnapshotCommand;
pub use schedules::{SCHEDULES_MAX, ScheduleRecord};

use crate::subject::subject;
use crate::{SmallTable, StateTable};

subject! {
    /// The list of snapshots, and their schedules.
    pub struct Snapshots {
        tables {
            records: StateTable<catalog::SnapshotRecord> => pub(crate) records,
            /// One record, once a snapshot was attempted.
            catalog_numbers: SmallTable<catalog::SnapshotNumbers>,
            schedules: SmallTable<crate::snapshots::ScheduleRecord> => pub(crate) schedule_table,
            ended_requests: SmallTable<catalog::EndedRequest>,
        }
        indexes {
            by_root: catalog::SnapshotsByRoot,
            by_name: catalog::SnapshotsByName,
        }
    }
}
