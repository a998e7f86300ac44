//! The deterministic simulator. Whole clusters run in one process from one seed on a simulated [`machine`],
//! following a [`plan`]. Oracles ([`oracle`]) check the [`history`] of client calls and the replicas' state
//! against a reference file system ([`model`]).

mod cluster;
pub mod components;
pub mod exhaustive;
pub mod history;
pub mod machine;
pub mod model;
pub mod oracle;
pub mod panic;
pub mod plan;
pub mod programs;
pub mod run;
pub mod shrink;
pub mod timeline;
pub mod trace;

pub use cluster::scaling;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks a mutex and ignores poisoning: after a panic, the state is still needed to see how far the run got.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
