//! The metadata service.

pub mod apply;
pub mod back_pressure;
pub mod collect;
pub mod command;
pub mod compaction;
pub mod group;
pub mod image;
pub mod inline_budget;
pub mod inventory;
pub mod map_memory;
mod permission;
pub mod query;
pub mod registry;
pub mod repair;
pub mod server;
mod sessions;
pub mod state;
pub mod tree;
