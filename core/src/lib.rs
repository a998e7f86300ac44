//! MooseNG's foundation: the environment interface ([`env`]), time, ids, randomness, checksums, namespace
//! types, storage classes, erasure coding and placement.
//!
//! This crate does no I/O and reads no clock. The simulator and the daemons implement [`env::Env`], and the
//! same logic runs on both.

// It has no code, and only selects the features of dependencies.
use mooseng_features as _;

pub mod age;
pub mod blocks;
pub mod calendar;
pub mod capability;
pub mod checksum;
pub mod class;
pub mod codec;
pub mod cross_checksum;
pub mod delegation;
pub mod env;
pub mod erasure;
pub mod event;
pub mod export;
pub mod extent;
pub mod history;
pub mod id;
pub mod identity;
pub mod key;
pub mod label;
pub mod lease;
pub mod level;
pub mod limit;
pub mod namespace;
pub mod owner;
pub mod parts_digest;
pub mod placement;
pub mod plant;
pub mod random;
pub mod schedule;
pub mod setting;
pub mod share;
pub mod slot_table;
pub mod sync;
pub mod telemetry;
pub mod time;
pub mod visits;
