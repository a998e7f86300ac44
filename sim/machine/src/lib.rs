//! The simulated machine: hosts with processes, clocks, disks and a network, run on one thread from one seed.
//! It is one of the two implementations of [`mooseng_core::env::Env`], and code that runs on it cannot
//! distinguish it from the real one.
//!
//! ```text
//!   Sim ── executor: tasks, seeded scheduling, virtual time
//!    └── SimWorld (one lock, never held while task or observer code runs)
//!         ├── queue: scheduled events       ├── nodes: clock, disk, process
//!         ├── network: links, connections   ├── trace, stats, triggers
//! ```
//!
//! It depends only on MooseNG's `Env` interface and frame encoding, not on clusters, oracles or workloads. It
//! has no global state, so simulations can run in parallel threads.

mod bench;
pub mod bucket;
mod buggify;
mod clock;
mod config;
mod control;
mod disk;
mod env;
mod fault;
mod identity;
mod inject;
mod network;
mod node;
mod observe;
pub mod panic;
mod processor;
mod queue;
mod rng;
mod sim;
pub mod simulated;
mod slab;
mod stats;
mod task;
mod trace;
mod trigger;
mod work;
mod world;

#[cfg(test)]
mod tests;

pub use bench::{PingLoad, PingResult, bench};
pub use config::{ClockConfig, DiskConfig, LinkConfig, MachineConfig, NanosRange, NetworkConfig};
pub use control::{Control, ResourceUsage};
pub use disk::{FileEdit, FileView, SimExtent};
pub use fault::{Fault, Spot};
pub use inject::UnknownNode;
pub use node::{NodeConfig, NodeId};
pub use observe::{MachineEvent, Observer, SimEvent, TimedEvent};
pub use processor::Processor;
pub use sim::Sim;
pub use simulated::Simulated;
pub use stats::{FaultCount, PointCount, Stats};
pub use trace::TraceLine;
pub use trigger::{OperationCounts, OperationKind, Timing, Trigger};
pub use work::Work;

use mooseng_core::sync::{Mutex, MutexGuard};

/// Locks a mutex and ignores poisoning: after a panic, the state is still needed to see how far the run got.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock()
}
