//! The reference model of volumes, and regions without Raft.
//!
//! [`ring`] and [`home`] run the pure state machines of several members beside the [`model`]. One step of a member
//! stands for one log entry. This crate knows neither time nor slices.

mod archive;
pub mod home;
mod long_cut;
pub mod model;
mod operation;
mod privacy;
mod replica;
pub mod ring;
mod store;

#[cfg(test)]
mod tests;

pub use archive::Archive;
pub use long_cut::{CutLoad, LONG_CUT_WORK_MAX, Replay, long_cut};
pub use operation::{any_entry, any_place, name};

use model::{Tree, View, is_directory};
use mooseng_meta_merge as merge;
use mooseng_volume::Records;

/// An error says how the product differs from the model.
pub type Checked<T = ()> = Result<T, String>;

/// Counts a step of a driver. Only a traced run asks for its description.
pub type StepLog<'a> = &'a dyn Fn(&dyn Fn() -> String);

/// Returns an error with this message unless the condition holds.
macro_rules! ensure {
    ($holds:expr, $($message:tt)+) => {
        if !$holds {
            return Err(format!($($message)+));
        }
    };
}
use ensure;

/// A member's tree must have each version that no change has replaced, and its records must list each conflict.
pub fn check_conflicts(view: &View<'_>, tree: &Tree, records: &dyn Records) -> Checked {
    let files = tree.values().filter(|inode| !is_directory(**inode));
    view.check_nothing_lost(&files.map(|file| merge::version(records, *file)).collect())?;
    view.check_listed(&merge::conflicts(records, None, 10_000))
}

pub fn check_without_history(records: &dyn Records) -> Checked {
    let bytes = merge::history_bytes(records);
    ensure!(bytes == 0, "{bytes} bytes of history remain");
    Ok(())
}
