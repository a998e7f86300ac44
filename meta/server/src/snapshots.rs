//! Snapshots: the root group's leader takes, lists and removes them, and each group's leader sweeps its undo records.

mod ancestors;
mod attempts;
mod calls;
mod failure;
mod schedules;
mod service;
mod sweep;

pub(crate) use ancestors::ListLevels;
pub(crate) use attempts::SnapshotQueue;
pub(crate) use calls::{CALL_TIMEOUT, HasRootIn, ReadPast, Step, take_step};
pub(crate) use failure::Failure;
pub(crate) use schedules::ScheduledAttempts;
pub(crate) use service::{CountBytes, HistoryService};
pub(crate) use sweep::SweepProgress;
