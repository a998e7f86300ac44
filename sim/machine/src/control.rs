//! Control interface of a running simulation. Drivers and observers use it to inject faults, arm triggers and
//! query state. Tasks that a fault kills are never polled again.

use super::fault::Fault;
use super::inject::UnknownNode;
use super::node::NodeId;
use super::observe::MachineEvent;
use super::stats::Stats;
use super::trigger::{OperationCounts, Trigger};
use super::work::Work;
use super::world::SharedWorld;
use mooseng_core::env::DiskError;
use mooseng_core::time::Instant;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Resources that the simulator holds for its processes. None may grow without bound.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct ResourceUsage {
    pub timers: usize,
    pub connections: usize,
    pub disk_operations: usize,
}

#[derive(Clone)]
pub struct Control {
    pub(crate) shared: Arc<SharedWorld>,
}

impl Control {
    /// True time.
    pub fn now(&self) -> Instant {
        Instant::from_nanos(self.shared.lock().now)
    }

    /// Charges the running task for steps of work. After its current poll, it does not run until they are done.
    pub fn charge(&self, steps: u64) {
        self.shared.steps.fetch_add(steps, Ordering::Relaxed);
    }

    /// Injects a fault now.
    pub fn apply(&self, fault: &Fault) -> Result<(), UnknownNode> {
        let mut world = self.shared.lock();
        world.check_names(fault)?;
        world.inject(fault);
        Ok(())
    }

    /// Arms a trigger, which injects its faults at a matching operation.
    pub fn arm(&self, trigger: Trigger) -> Result<(), UnknownNode> {
        let mut world = self.shared.lock();
        trigger.faults.iter().try_for_each(|fault| world.check_names(fault))?;
        let node = world.find(&trigger.node)?;
        world.triggers.arm(node, trigger);
        Ok(())
    }

    /// Makes the node fail to open the paths that begin with `prefix`. `None` ends that.
    pub fn set_open_error(&self, node: NodeId, prefix: &'static str, error: Option<DiskError>) {
        self.shared.lock().node_mut(node).disk.damage.open_error = error.map(|error| (prefix, error));
    }

    /// Changes how often the enabled buggify points fire. Returns the previous rate.
    pub fn replace_buggify_rate(&self, fire_ppm: u32) -> u32 {
        std::mem::replace(&mut Arc::make_mut(&mut self.shared.lock().config).buggify_fire_ppm, fire_ppm)
    }

    /// Permanently ends all active, pending and random faults. Links, clocks, disks and CPUs work normally
    /// and paused nodes resume. Damaged data stays damaged, and down nodes stay down.
    pub fn heal(&self) {
        let mut world = self.shared.lock();
        world.heal();
        world.emit(None, MachineEvent::Healed);
    }

    pub fn node(&self, name: &str) -> Option<NodeId> {
        self.shared.lock().names.get(name).copied()
    }

    pub fn name(&self, node: NodeId) -> Arc<str> {
        self.shared.lock().node(node).name.clone()
    }

    /// Whether the node's process is running.
    pub fn is_up(&self, node: NodeId) -> bool {
        self.shared.lock().node(node).up
    }

    /// Whether [`Fault::Die`] has hit the node.
    pub fn is_dead(&self, node: NodeId) -> bool {
        self.shared.lock().node(node).dead
    }

    /// Whether the node has ever been started.
    pub fn has_booted(&self, node: NodeId) -> bool {
        self.shared.lock().node(node).incarnation > 0
    }

    /// Why the node's server halted itself, if it did and has not booted since.
    pub fn halted(&self, node: NodeId) -> Option<String> {
        self.shared.lock().node(node).halted.clone()
    }

    pub fn load(&self) -> ResourceUsage {
        let world = self.shared.lock();
        ResourceUsage {
            timers: world.timers.len(),
            connections: world.network.open_connections(),
            disk_operations: world.operations.len(),
        }
    }

    /// The operations the node has begun so far.
    pub fn counts(&self, node: NodeId) -> OperationCounts {
        self.shared.lock().node(node).counts
    }

    /// Number of polls of the node's tasks, over all its incarnations.
    pub fn polls(&self, node: NodeId) -> u64 {
        self.shared.lock().node(node).polls
    }

    /// The node's work since the last call.
    pub fn take_work(&self, node: NodeId) -> Work {
        std::mem::take(&mut self.shared.lock().node_mut(node).work)
    }

    pub fn stats(&self) -> Stats {
        self.shared.lock().stats()
    }

    /// The bytes of all frames that have been sent to a node.
    pub fn bytes_sent_to(&self, node: NodeId) -> u64 {
        self.shared.lock().network.links_to(node).map(|link| link.sent_bytes).sum()
    }

    /// The bytes that one node has sent to another. Those that wait for the links do not count yet.
    pub fn bytes_sent(&self, source: NodeId, target: NodeId) -> u64 {
        self.shared.lock().network.link(source, target).sent_bytes
    }

    /// For how long the outgoing and the incoming link of the node's host have been sending.
    pub fn link_busy(&self, node: NodeId) -> [Duration; 2] {
        let world = self.shared.lock();
        world.network.busy_ns(node, world.now).map(Duration::from_nanos)
    }

    /// Applies the rates of [`super::NetworkConfig::links`], as at the start, or lifts them.
    pub fn limit_links(&self, is_limited: bool) {
        let world = &mut *self.shared.lock();
        world.network.limit_links(&world.config.network, is_limited);
    }

    /// A node that has closed a connection amid a transfer since the last call, and its peer.
    pub fn take_broken_transfer(&self) -> Option<(NodeId, NodeId)> {
        self.shared.lock().network.broken_transfer.take()
    }

    /// The rolling hash over everything that happened.
    pub fn trace_hash(&self) -> u128 {
        self.shared.lock().trace.hash()
    }
}
