//! The state of a node: one host with its process, clock and disk. The executor runs its tasks.

use super::clock::NodeClock;
use super::disk::NodeDisk;
use super::processor::Processor;
use super::rng::TimedRng;
use super::slab::SlabKey;
use super::trigger::OperationCounts;
use super::work::Work;
use futures::future::BoxFuture;
use mooseng_core::env::Env;
use mooseng_core::identity::records::{Adopted, Keyring};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A node's number, in the order in which nodes were added.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct NodeId(pub u32);

/// Per-node settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct NodeConfig {
    /// The wire protocol version that [`super::Simulated::wire_version`] returns.
    pub wire_version: u32,
}

/// Creates a process's main task. Called at every boot.
pub(crate) type BootProcess = Arc<dyn Fn(Env) -> BoxFuture<'static, ()> + Send + Sync>;

/// Why a process stops.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum StopCause {
    /// The power fails.
    Power,
    /// The process is killed; its kernel keeps running.
    Kill,
    /// The server stops itself.
    Halt(String),
}

pub(crate) struct SimNode {
    pub(crate) name: Arc<str>,
    pub(crate) config: NodeConfig,
    /// The credential with which each process starts, and that of the current process.
    pub(crate) credential: Option<Arc<Adopted>>,
    pub(crate) keyring: Arc<Keyring>,
    /// Handles with another epoch belong to a stopped process and do nothing.
    pub(crate) epoch: u32,
    pub(crate) incarnation: u32,
    /// How many random streams its process has taken, by key and purpose.
    pub(crate) streams: BTreeMap<(u64, &'static str), u64>,
    pub(crate) up: bool,
    pub(crate) powered: bool,
    /// A `Die` fault hit it, so it does not boot.
    pub(crate) dead: bool,
    /// Numbers of active `Pause` and `Suspend` faults.
    pub(crate) pauses: u32,
    pub(crate) suspensions: u32,
    pub(crate) clock: NodeClock,
    pub(crate) disk: NodeDisk,
    /// The node that `disk` originally belonged to.
    pub(crate) disk_owner: NodeId,
    /// Disk operations that came due while the node was suspended.
    pub(crate) held: Vec<SlabKey>,
    pub(crate) cpu_factor: u32,
    pub(crate) processor: Option<Processor>,
    /// Max wait of a ready task under a `Preempt` fault; otherwise 0.
    pub(crate) preempt_ns: u64,
    /// The same under `SlowTask` faults, by the name of the task.
    pub(crate) slow_tasks: BTreeMap<String, u64>,
    pub(crate) counts: OperationCounts,
    /// Number of polls of its tasks, over all incarnations.
    pub(crate) polls: u64,
    pub(crate) work: Work,
    pub(crate) boot: Option<BootProcess>,
    /// Why its server stopped itself, until it boots again.
    pub(crate) halted: Option<String>,
    pub(crate) rng: TimedRng,
}

impl SimNode {
    /// Whether its tasks may be polled.
    pub(crate) fn runs(&self) -> bool {
        self.pauses == 0 && self.suspensions == 0
    }

    /// Whether its kernel handles packets and completes disk operations.
    pub(crate) fn awake(&self) -> bool {
        self.powered && self.suspensions == 0
    }
}
