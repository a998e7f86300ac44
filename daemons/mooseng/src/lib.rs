//! Runs the cluster's roles on a real operating system.
//!
//! The roles live in the other crates, and run unchanged here and in the simulator.

#![warn(clippy::print_stderr, reason = "panics if stderr is closed: use `stderr::log`")]

pub mod cli;
pub mod credentials;
mod s3;
pub mod settings;
#[cfg(test)]
#[path = "../tests/support/mod.rs"]
mod testing;
