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
