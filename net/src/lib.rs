//! MooseNG's wire protocol: frames, messages, services, and RPC over one multiplexed connection per peer. All
//! I/O goes through [`mooseng_core::env`]. Other crates implement the services.

pub mod buckets;
pub mod classes;
pub mod convert;
pub mod diagnostics;
pub mod discovery;
pub mod disks;
pub mod frame;
pub mod history;
pub mod holdings;
pub mod hosts;
pub mod keys;
pub mod memory;
pub mod metaloggers;
pub mod process;
pub mod proto;
pub mod rpc;
pub mod slot_map;
pub mod summary;
pub mod telemetry;

#[cfg(test)]
mod testing;
