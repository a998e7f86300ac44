//! A Raft group: replicas on different servers that apply the same log. [`replica::Replica`] and its parts
//! are pure. [`driver`] connects them to the journal, the network and a [`machine::StateMachine`].
//! A group does not know what its entries mean.
//!
//! The pure code uses no clock, randomness, disk or network: time is an argument, and actions are returned as
//! values. raft-rs randomizes its own election timeouts, so they are overwritten after every call into it.

pub mod ambiguity;
pub mod check;
pub mod condition;
pub mod config;
pub mod disk_space;
pub mod driver;
pub mod election;
#[cfg(test)]
mod fixtures;
pub mod handle;
pub mod hash_vote;
pub mod inbox;
pub mod lease;
pub mod log;
pub mod machine;
pub mod members;
pub mod quiescence;
pub mod read_queue;
pub mod recent_hashes;
pub mod records;
pub mod recovery;
pub mod replica;
pub mod retention;
pub mod stream;
pub mod wire;

pub use config::GroupConfig;
pub use members::Members;
pub use replica::Replica;
