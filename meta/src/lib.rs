//! The metadata service.

pub mod apply;
pub mod backup;
pub mod collect;
pub mod command;
pub mod compaction;
pub mod deadlock;
pub mod exports;
pub mod files;
#[cfg(test)]
mod fixtures;
pub mod fsck;
pub mod generation;
pub mod group;
pub mod health;
pub mod hosts;
pub mod image;
pub mod inventory;
mod leader_balance;
mod permission;
mod planted;
pub mod query;
pub mod registry;
pub mod repair;
mod replica_balance;
pub mod server;
mod sessions;
pub mod slot_move;
pub mod state;
pub mod transaction;
pub mod tree;
pub mod upgrade;
