//! Plans the leader's background work: repair, garbage collection, compaction, balance, health and upgrades.
//!
//! All planners are pure. They read the state and return orders, which the server executes.

pub mod batch;
pub mod buckets;
pub mod collect;
pub mod compaction;
pub mod disk_lists;
pub mod group_balance;
pub mod health;
pub mod inventory;
pub mod leader_balance;
pub mod owner_caps;
mod placements;
pub mod registry;
pub mod repair;
pub mod replica_balance;
pub mod snapshots;
pub mod trash;
pub mod upgrade;
pub mod workers;
