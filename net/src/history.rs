//! The operator's side of snapshots: creates, removes, lists and compares them. It needs no session and no mount.

mod client;
mod diff;
pub mod question;
mod schedules;

pub use client::{ListedSnapshot, SnapshotClient, SnapshotError};
pub use diff::{Diff, Difference, DifferenceKind};
pub use schedules::ListedSchedule;

pub use crate::proto::history::{SnapshotRefusal, SnapshotRoot};
