//! Client tests in the simulator, against fake servers with injectable faults and against the real servers.
#![allow(clippy::unwrap_used, reason = "this is a test")]

// Its allocator is faster.
use mooseng_scenarios as _;

mod access_times;
mod blocks;
mod busy_files;
mod chunk;
mod cluster;
mod data;
mod depth;
mod file;
mod forgery;
mod groups;
mod inline;
mod integrity;
mod late_writes;
mod listings;
mod local_changes;
mod locks;
mod members;
mod meta;
mod objects;
mod partition;
mod quota;
mod ranges;
mod reading;
mod server_ids;
mod shared_directories;
mod sharing;
mod trash;
mod uploads;
mod views;
