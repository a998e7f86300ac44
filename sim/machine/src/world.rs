//! All simulation state, behind one uncontended lock. No outside code runs under the lock: no future is
//! polled or dropped, no waker is called or dropped, and no observer is notified. Such work is queued in
//! `ExecutorActions`.

use super::buggify::Points;
use super::clock::{NodeClock, NodeTimer, Timers, timers_of};
use super::config::MachineConfig;
use super::disk::{DiskOperation, NodeDisk};
use super::fault::Fault;
use super::identity::Issuer;
use super::network::Network;
use super::node::{NodeConfig, NodeId, SimNode, StopCause};
use super::observe::{MachineEvent, Observer, SimEvent, TimedEvent};
use super::queue::{EventQueue, Scheduled};
use super::rng::TimedRng;
use super::slab::{Slab, SlabKey};
use super::stats::Stats;
use super::trace::{Tag, Trace, event_details, text_hash};
use super::trigger::{OperationKind, Timing, Trigger, Triggers};
use crate::lock;
use futures::future::BoxFuture;
use mooseng_core::event::Event;
use mooseng_core::identity::records::{Keyring, Records};
use mooseng_core::identity::{Principal, Role};
use mooseng_core::random::Rng;
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_core::time::Instant;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::task::Waker;

/// A spawned task that the executor has not added yet.
pub(crate) struct Spawned {
    pub(crate) node: NodeId,
    pub(crate) epoch: u32,
    pub(crate) name: &'static str,
    pub(crate) future: BoxFuture<'static, ()>,
}

/// Work for the executor to do after the lock is released.
#[derive(Default)]
pub(crate) struct ExecutorActions {
    /// Wakers to call. The executor checks these after every turn.
    pub(crate) wakes: Vec<Waker>,
    /// Whether any of the following fields has work.
    pub(crate) pending: bool,
    /// Wakers to be dropped.
    pub(crate) retired: Vec<Waker>,
    pub(crate) spawned: Vec<Spawned>,
    /// A node stopped, so its tasks must be dropped.
    pub(crate) purge: bool,
    /// A node resumed, so its tasks may be polled again.
    pub(crate) unpark: bool,
    pub(crate) boots: Vec<NodeId>,
}

impl ExecutorActions {
    pub(crate) fn wake(&mut self, waker: &mut Option<Waker>) {
        self.wakes.extend(waker.take());
    }

    /// Stores `waker` in `slot` and retires the one it replaces.
    pub(crate) fn park(&mut self, slot: &mut Option<Waker>, waker: &Waker) {
        if slot.as_ref().is_some_and(|parked| parked.will_wake(waker)) {
            return;
        }
        if let Some(old) = slot.replace(waker.clone()) {
            self.retire(old);
        }
    }

    pub(crate) fn retire(&mut self, waker: Waker) {
        self.retired.push(waker);
        self.pending = true;
    }
}

/// An action scheduled for later.
pub(crate) enum Deferred {
    /// A node boots again, unless it stopped or booted meanwhile.
    Restart { node: NodeId, epoch: u32 },
    /// A fault ends, unless everything was healed since.
    FaultOver { fault: Fault, heal_count: u32 },
    /// A trigger fires while its operation is in flight.
    Fire(Trigger),
    /// A disk takes its periodic checkpoint.
    Checkpoint(NodeId),
    /// A task has finished the work that it was charged for.
    WorkDone,
}

pub(crate) struct SimWorld {
    pub(crate) seed: u64,
    pub(crate) config: Arc<MachineConfig>,
    pub(crate) now: u64,
    pub(crate) queue: EventQueue,
    pub(crate) timers: Timers,
    pub(crate) deferred: Slab<Deferred>,
    pub(crate) nodes: Vec<SimNode>,
    pub(crate) names: BTreeMap<Arc<str>, NodeId>,
    pub(crate) network: Network,
    pub(crate) issuer: Issuer,
    pub(crate) operations: Slab<DiskOperation>,
    pub(crate) triggers: Triggers,
    pub(crate) points: Points,
    pub(crate) trace: Trace,
    pub(crate) stats: Stats,
    pub(crate) actions: ExecutorActions,
    /// Number of already expired sleeps in the current poll.
    pub(crate) expired_sleeps: u32,
    pub(crate) heal_count: u32,
    /// Nodes whose disks are swapped temporarily.
    pub(crate) disks_to_restore: Vec<NodeId>,
    /// `None` while the observers are running.
    pub(crate) observers: Option<Vec<Observer>>,
    pub(crate) observed: bool,
    pub(crate) observations: VecDeque<TimedEvent>,
}

/// The world and its lock.
pub(crate) struct SharedWorld {
    world: Mutex<SimWorld>,
    /// The steps of work in the current poll. It is read after every poll, so it needs no lock.
    pub(crate) steps: AtomicU64,
    pub(crate) records: Arc<Records>,
}

impl SharedWorld {
    pub(crate) fn new(world: SimWorld) -> Self {
        Self { records: world.issuer.records.clone(), world: Mutex::new(world), steps: AtomicU64::new(0) }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, SimWorld> {
        lock(&self.world)
    }
}

impl SimWorld {
    pub(crate) fn new(seed: u64, config: MachineConfig) -> Self {
        Self {
            seed,
            now: 0,
            queue: EventQueue::new(seed),
            timers: Slab::default(),
            deferred: Slab::default(),
            nodes: Vec::new(),
            names: BTreeMap::new(),
            network: Network::new(seed, &config.network),
            issuer: Issuer::new(config.clock.wall_ns),
            operations: Slab::default(),
            triggers: Triggers::default(),
            points: Points::new(seed),
            trace: Trace::new(),
            stats: Stats::default(),
            actions: ExecutorActions::default(),
            expired_sleeps: 0,
            heal_count: 0,
            disks_to_restore: Vec::new(),
            observers: Some(Vec::new()),
            observed: false,
            observations: VecDeque::new(),
            config: Arc::new(config),
        }
    }

    pub(crate) fn add_node(&mut self, name: &str, config: NodeConfig) -> NodeId {
        assert!(!name.is_empty() && !name.contains(':'), "{name:?} cannot be the host in an address");
        let id = NodeId(self.nodes.len() as u32);
        let name: Arc<str> = name.into();
        assert!(self.names.insert(name.clone(), id).is_none(), "two nodes are called {name}");
        // Keyed by the name: adding or removing another node changes nothing for this one.
        let mut rng = TimedRng::new(self.seed, &format!("node/{name}"), 0, 0);
        let clocks = &self.config.clock;
        let bound = u64::from(clocks.drift_ppm_max);
        let drift_ppm = rng.below(2 * bound + 1) as i32 - bound as i32;
        let uptime = clocks.uptime_ns.draw(&mut rng);
        let error = rng.below(clocks.wall_error_ns.saturating_mul(2).saturating_add(1)) as i64;
        let wall = clocks.wall_ns + error - clocks.wall_error_ns as i64;
        self.nodes.push(SimNode {
            disk: NodeDisk::new(self.seed, &name, self.config.disk.capacity_bytes),
            disk_owner: id,
            name: name.clone(),
            config,
            credential: None,
            keyring: Arc::default(),
            epoch: 0,
            incarnation: 0,
            streams: BTreeMap::new(),
            up: false,
            powered: true,
            dead: false,
            pauses: 0,
            suspensions: 0,
            clock: NodeClock::new(self.now, uptime, drift_ppm, wall),
            held: Vec::new(),
            cpu_factor: 1,
            processor: None,
            preempt_ns: 0,
            slow_tasks: Default::default(),
            counts: Default::default(),
            polls: 0,
            work: Default::default(),
            boot: None,
            halted: None,
            rng,
        });
        let operator = Principal::new(Role::Operator, &name).expect("a node's name is a principal's name");
        let credential = self.issuer.issue(operator);
        self.install_credential(id, Some(&credential));
        let names: Vec<Arc<str>> = self.nodes.iter().map(|node| node.name.clone()).collect();
        self.network.add_host(&names, &self.config.network);
        if self.config.disk.checkpoint_every_ns > 0 {
            self.defer(self.config.disk.checkpoint_every_ns, Deferred::Checkpoint(id));
        }
        id
    }

    pub(crate) fn node(&self, node: NodeId) -> &SimNode {
        &self.nodes[node.0 as usize]
    }

    pub(crate) fn node_mut(&mut self, node: NodeId) -> &mut SimNode {
        &mut self.nodes[node.0 as usize]
    }

    /// Whether the process with this epoch is still running.
    pub(crate) fn is_alive(&self, node: NodeId, epoch: u32) -> bool {
        self.node(node).epoch == epoch
    }

    pub(crate) fn defer(&mut self, wait: u64, what: Deferred) {
        let key = self.deferred.insert(what);
        self.queue.push(self.now.saturating_add(wait), Scheduled::Deferred(key));
    }

    /// Advances time to the next event and handles it. Returns false if none is due by `until`.
    pub(crate) fn advance(&mut self, until: u64) -> bool {
        if self.queue.next_time().is_none_or(|time| time > until) {
            return false;
        }
        let Some((time, what)) = self.queue.pop() else { return false };
        assert!(time >= self.now, "time went backwards");
        self.now = time;
        self.stats.events += 1;
        match what {
            Scheduled::Timer(key) => self.timer(key),
            Scheduled::Deliver { connection, side, delivery_id } => {
                self.deliver(connection, side, delivery_id)
            }
            Scheduled::Piece(key) => self.resume_piece(key),
            Scheduled::Syn(connection) => self.syn(connection),
            Scheduled::SynAck { connection, refused } => self.syn_ack(connection, refused),
            Scheduled::ConnectTimeout(connection) => self.connect_timeout(connection),
            Scheduled::Reset { connection, side } => self.reset_arrives(connection, side),
            Scheduled::Credit { connection, side } => self.credit(connection, side),
            Scheduled::AckTimeout { connection, side, timeout_id } => {
                self.ack_timeout(connection, side, timeout_id)
            }
            Scheduled::Disk(operation) => self.disk_done(operation),
            Scheduled::Deferred(key) => self.deferred_due(key),
        }
        true
    }

    fn timer(&mut self, key: SlabKey) {
        let Some(timer) = self.timers.get(key) else { return self.queue.popped_stale() };
        let clock = &self.nodes[timer.node as usize].clock;
        if clock.local(self.now) < timer.deadline {
            // The clock has slowed down, and that change rescheduled the timer.
            return;
        }
        let Some(NodeTimer { node, waker, .. }) = self.timers.remove(key) else { return };
        self.trace
            .absorb(Tag::Timer, self.now, Some(NodeId(node)), [u64::from(key.index), 0], || SimEvent::Timer);
        self.actions.wake(&mut Some(waker));
    }

    /// Reschedules a node's timers after its clock changed.
    pub(crate) fn reset_timers(&mut self, node: NodeId) {
        for (key, deadline) in timers_of(&self.timers, node.0) {
            if let Some(when) = self.node(node).clock.when(self.now, deadline) {
                self.queue.push(when, Scheduled::Timer(key));
            }
        }
    }

    pub(crate) fn deferred_due(&mut self, key: SlabKey) {
        let Some(what) = self.deferred.remove(key) else { return };
        match what {
            Deferred::Restart { node, epoch } => {
                if self.is_alive(node, epoch) {
                    self.request_boot(node);
                }
            }
            Deferred::FaultOver { fault, heal_count } => {
                if heal_count == self.heal_count {
                    self.fault_over(&fault);
                }
            }
            Deferred::Fire(trigger) => self.fire(trigger),
            Deferred::WorkDone => self.unpark(),
            Deferred::Checkpoint(node) => {
                self.node_mut(node).disk.checkpoint();
                self.defer(self.config.disk.checkpoint_every_ns, Deferred::Checkpoint(node));
            }
        }
    }

    /// Asks the executor to boot a node that is down.
    pub(crate) fn request_boot(&mut self, node: NodeId) {
        if !self.node(node).up && self.node(node).boot.is_some() {
            self.actions.boots.push(node);
            self.actions.pending = true;
        }
    }

    /// Marks a node as up and returns its new epoch. The executor then creates the main task.
    pub(crate) fn begin_incarnation(&mut self, node: NodeId) -> u32 {
        let host = self.node_mut(node);
        assert!(!host.up, "{} is up already", host.name);
        host.up = true;
        host.powered = true;
        host.halted = None;
        host.keyring = Arc::new(Keyring::new(host.credential.clone()));
        host.incarnation += 1;
        host.streams.clear();
        host.epoch += 1;
        let (epoch, incarnation) = (host.epoch, host.incarnation);
        self.emit(Some(node), MachineEvent::Booted { incarnation });
        self.resume_network(node);
        epoch
    }

    /// Stops a node's process. The effect is immediate, but its tasks are dropped only after the current
    /// poll, if any, returns.
    pub(crate) fn stop(&mut self, node: NodeId, how: StopCause) {
        let power = how == StopCause::Power;
        let was_up = self.node(node).up;
        let host = self.node_mut(node);
        host.up = false;
        host.epoch += 1;
        host.pauses = 0;
        host.suspensions = if power { 0 } else { host.suspensions };
        self.actions.purge = true;
        self.actions.pending = true;
        self.stop_operations(node);
        self.node_mut(node).powered &= !power;
        self.stop_sockets(node, power);
        let now = self.now;
        if power {
            let uptime = self.config.clock.uptime_ns;
            let host = self.node_mut(node);
            let uptime = uptime.draw(host.rng.at(now));
            host.clock.reboot(now, uptime);
            host.disk.crash(now);
        }
        if was_up {
            let event = match how {
                StopCause::Power => MachineEvent::Crashed,
                StopCause::Kill => MachineEvent::Killed,
                StopCause::Halt(reason) => {
                    self.node_mut(node).halted = Some(reason.clone());
                    MachineEvent::Halted { reason }
                }
            };
            self.emit(Some(node), event);
        }
    }

    /// Reports a machine event to the trace and the observers.
    pub(crate) fn emit(&mut self, node: Option<NodeId>, event: MachineEvent) {
        let details = [text_hash(format_args!("{event:?}")), 0];
        self.trace.absorb(Tag::Machine, self.now, node, details, || SimEvent::Machine(event.clone()));
        self.observe(node, SimEvent::Machine(event));
    }

    /// Records that a pending fault took effect.
    pub(crate) fn struck(&mut self, node: NodeId, kind: &'static str, what: String) {
        self.stats.struck(kind);
        self.emit(Some(node), MachineEvent::Struck { kind, what });
    }

    pub(crate) fn note(&mut self, node: NodeId, event: Event) {
        self.trace.absorb(Tag::Noted, self.now, Some(node), event_details(&event), || {
            SimEvent::Logic(event.clone())
        });
        self.observe(Some(node), SimEvent::Logic(event));
    }

    fn observe(&mut self, node: Option<NodeId>, event: SimEvent) {
        if self.observed {
            self.observations.push_back(TimedEvent { time: Instant::from_nanos(self.now), node, event });
            self.actions.pending = true;
        }
    }

    /// Counts an operation and fires or schedules the triggers that match it. Returns the triggers to fire on
    /// completion, or `None` if a trigger stopped the node.
    pub(crate) fn on_operation(
        &mut self,
        node: NodeId,
        kind: OperationKind,
        name: &str,
        latency: u64,
    ) -> Option<Vec<Trigger>> {
        self.node_mut(node).counts.count(kind);
        if self.triggers.is_empty() {
            return Some(Vec::new());
        }
        let epoch = self.node(node).epoch;
        let mut after = Vec::new();
        for trigger in self.triggers.on_operation(node, kind, name) {
            match trigger.timing {
                Timing::Before => self.fire(trigger),
                Timing::During => {
                    let now = self.now;
                    let wait = self.node_mut(node).rng.at(now).below(latency.max(1));
                    self.defer(wait, Deferred::Fire(trigger));
                }
                Timing::After => after.push(trigger),
            }
        }
        self.is_alive(node, epoch).then_some(after)
    }

    /// Like [`SimWorld::on_operation`], for a network operation. Uses the link's base latency.
    pub(crate) fn on_peer_operation(
        &mut self,
        node: NodeId,
        kind: OperationKind,
        peer: NodeId,
    ) -> Option<Vec<Trigger>> {
        if self.triggers.is_empty() {
            self.node_mut(node).counts.count(kind);
            return Some(Vec::new());
        }
        let name = self.node(peer).name.clone();
        let latency = self.network.link(node, peer).base_ns();
        self.on_operation(node, kind, &name, latency)
    }

    pub(crate) fn fire_all(&mut self, triggers: Vec<Trigger>) {
        triggers.into_iter().for_each(|trigger| self.fire(trigger));
    }

    fn fire(&mut self, trigger: Trigger) {
        self.emit(self.names.get(trigger.node.as_str()).copied(), MachineEvent::Triggered(trigger.clone()));
        for fault in &trigger.faults {
            self.inject(fault);
        }
    }

    pub(crate) fn buggify(&mut self, node: NodeId, point: &'static str) -> bool {
        let config = &self.config;
        let (point_ppm, fire_ppm) = (config.buggify_point_ppm, config.buggify_fire_ppm);
        point_ppm > 0 && self.points.fires(point, node, self.now, point_ppm, fire_ppm)
    }

    pub(crate) fn stats(&self) -> Stats {
        Stats { points: self.points.counts(), ..self.stats.clone() }
    }

    pub(crate) fn take_stats(&mut self) -> Stats {
        let stats = self.stats();
        self.stats = Stats::default();
        self.points.reset_counts();
        stats
    }
}
