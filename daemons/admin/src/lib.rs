//! What the command line and the console share. Both run the same [`actions`]. They ask all servers ([`survey`]), judge
//! the replies ([`verdict`]), and describe them in the same words. This crate runs no server.

pub mod action;
pub mod actions;
pub mod buckets;
pub mod ca;
pub mod classes;
pub mod conflicts;
pub mod consent;
pub mod context;
mod disk_replies;
pub mod disks;
pub mod error;
pub mod groups;
pub mod history;
pub mod holders;
pub mod keys;
pub mod leader;
pub mod local;
pub mod metaloggers;
pub mod namespace;
mod part_counts;
pub mod path;
pub mod paths;
pub mod pools;
pub mod rebalance;
pub mod regions;
pub mod status;
pub mod stop;
pub mod survey;
pub mod timestamp;
pub mod tolerance;
pub mod trash;
pub mod value;
pub mod verdict;
pub mod words;
