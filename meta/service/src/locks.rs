//! Calls that wait for file locks. The state holds the granted locks.

pub mod deadlock;
mod locking;
pub mod waits;
