//! The single-threaded executor. Virtual time jumps to the next event, and a seeded RNG picks which ready
//! task runs. It treats nodes only as owners of tasks.

use super::config::MachineConfig;
use super::control::Control;
use super::env::SimProcess;
use super::fault::Fault;
use super::node::{NodeConfig, NodeId};
use super::observe::{MachineEvent, Observer, SimEvent};
use super::processor::Processor;
use super::rng::TimedRng;
use super::slab::{Slab, SlabKey};
use super::stats::Stats;
use super::task::{Ready, SimTask};
use super::trace::{Tag, TraceLine};
use super::world::{Deferred, SharedWorld, SimWorld, Spawned};
use crate::lock;
use futures::FutureExt;
use mooseng_core::env::{Env, Machine};
use mooseng_core::random::Rng;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_core::{plant, visits};
use std::future::Future;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Waker};
use std::time::Duration;

/// A simulation of several nodes. Dereferences to [`Control`] for queries and fault injection.
pub struct Sim {
    control: Control,
    tasks: Slab<SimTask>,
    ready: Arc<Ready>,
    /// Ready tasks that are busy, or whose nodes are paused or suspended.
    parked: Vec<SlabKey>,
    /// Empty between turns; retained to reuse its allocation.
    wakes: Vec<Waker>,
    rng: TimedRng,
    polls_at_instant: u32,
    polls_per_instant_max: u32,
    polling: Option<(NodeId, &'static str)>,
    reports_probes: bool,
    has_processors: bool,
}

impl Deref for Sim {
    type Target = Control;

    fn deref(&self) -> &Control {
        &self.control
    }
}

impl Sim {
    pub fn new(seed: u64, config: MachineConfig) -> Self {
        Self::with_schedule(seed, 0, config)
    }

    /// All randomness comes from `seed`. The order of tasks also depends on `schedule`.
    pub fn with_schedule(seed: u64, schedule: u64, config: MachineConfig) -> Self {
        let polls_per_instant_max = config.polls_per_instant_max;
        let shared = Arc::new(SharedWorld::new(SimWorld::new(seed, config)));
        Self {
            control: Control { shared },
            tasks: Slab::default(),
            ready: Arc::default(),
            parked: Vec::new(),
            wakes: Vec::new(),
            rng: TimedRng::new(seed, "schedule", 0, schedule),
            polls_at_instant: 0,
            polls_per_instant_max,
            polling: None,
            reports_probes: false,
            has_processors: false,
        }
    }

    /// The control handle, which can be cloned for use elsewhere, such as in an observer.
    pub fn control(&self) -> &Control {
        &self.control
    }

    /// Adds a host. Its name is also the host part of its addresses: `name:port`.
    pub fn add_node(&mut self, name: &str, config: NodeConfig) -> NodeId {
        self.shared.lock().add_node(name, config)
    }

    /// Starts a node's process and stores `process` for restarts.
    pub fn boot<F>(&mut self, node: NodeId, process: impl Fn(Env) -> F + Send + Sync + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.install(node, process);
        self.start(node);
    }

    /// Stores `process` without starting the node.
    pub fn install<F>(&mut self, node: NodeId, process: impl Fn(Env) -> F + Send + Sync + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.shared.lock().node_mut(node).boot = Some(Arc::new(move |env| process(env).boxed()));
    }

    /// Starts an empty process for a driver, which adds tasks through [`Sim::spawn`].
    pub fn boot_idle(&mut self, node: NodeId) {
        self.boot(node, |_| std::future::ready(()));
    }

    /// The `Env` of a node's current process. It does nothing after that process stops.
    pub fn env(&self, node: NodeId) -> Env {
        let epoch = self.shared.lock().node(node).epoch;
        SimProcess { shared: self.shared.clone(), node, epoch, keyring: None }.env()
    }

    /// Makes the tasks of a node compete for cores.
    pub fn set_processor(&mut self, node: NodeId, processor: Processor) {
        self.shared.lock().node_mut(node).processor = Some(processor);
        self.has_processors = true;
    }

    /// The work that the node's processor has done so far.
    pub fn processor_time(&self, node: NodeId) -> Duration {
        Duration::from_nanos(self.shared.lock().node(node).processor.as_ref().map_or(0, Processor::busy_ns))
    }

    /// Adds a task to a node's current process.
    pub fn spawn(
        &mut self,
        node: NodeId,
        name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) {
        let epoch = {
            let world = self.shared.lock();
            assert!(world.node(node).up, "cannot spawn a task: {} is down", world.node(node).name);
            world.node(node).epoch
        };
        self.add_task(Spawned { node, epoch, name, future: task.boxed() });
    }

    /// Runs a task on a node until it is done; `None` if the node died or `limit` passed first.
    pub fn run<T: Send + 'static>(
        &mut self,
        node: NodeId,
        limit: Duration,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let slot = Arc::new(Mutex::new(None));
        let result = slot.clone();
        let take = move || lock(&result).take();
        self.spawn(node, "run", async move {
            let done = task.await;
            *lock(&slot) = Some(done);
        });
        let mut found = None;
        let until = self.now() + limit;
        self.run_while(until, || {
            found = take();
            found.is_none()
        });
        found
    }

    /// Runs `task` as the only task of a short-lived process, for example to format a disk. The node keeps its
    /// installed process.
    pub fn run_process<F>(
        &mut self,
        node: NodeId,
        limit: Duration,
        task: impl FnOnce(Env) -> F,
    ) -> Option<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let installed = self.shared.lock().node(node).boot.clone();
        self.boot_idle(node);
        let output = self.run(node, limit, task(self.env(node)));
        let kill = Fault::Kill { node: self.name(node).to_string(), restart_ms: None };
        self.apply(&kill).expect("the node was added");
        if installed.is_some() {
            self.shared.lock().node_mut(node).boot = installed;
        }
        output
    }

    /// Runs until true time reaches `until`.
    pub fn run_until(&mut self, until: Instant) {
        self.run_while(until, || true);
    }

    pub fn run_for(&mut self, wait: Duration) {
        self.run_until(self.now() + wait);
    }

    /// Like [`Sim::run_until`], but stops once `holds`, checked before every turn, returns false.
    pub fn run_while(&mut self, until: Instant, mut holds: impl FnMut() -> bool) {
        while holds() {
            if !self.turn(until.as_nanos()) {
                let mut world = self.shared.lock();
                world.now = world.now.max(until.as_nanos());
                return;
            }
        }
    }

    /// Runs one poll or one event. Returns false if there is nothing to do before `until`.
    pub fn step(&mut self, until: Instant) -> bool {
        self.turn(until.as_nanos())
    }

    /// Registers an observer for all future events.
    pub fn on_event(&mut self, observer: Observer) {
        let mut world = self.shared.lock();
        world.observed = true;
        match &mut world.observers {
            Some(observers) => observers.push(observer),
            None => unreachable!("an observer cannot register observers"),
        }
    }

    /// Starts reporting the first hit of each probe. Observers receive it before any task runs again.
    pub fn report_probes(&mut self) {
        drop(plant::take_new_probes());
        self.reports_probes = true;
    }

    /// Starts recording trace lines.
    pub fn record(&mut self) {
        self.shared.lock().trace.record();
    }

    /// The trace lines recorded since the last call.
    pub fn take_lines(&mut self) -> Vec<TraceLine> {
        self.shared.lock().trace.take_lines()
    }

    /// The node and name of the task being polled. After a panic, the task that panicked.
    pub fn polling(&self) -> Option<(NodeId, &'static str)> {
        self.polling
    }

    /// The statistics since the last call.
    pub fn take_stats(&self) -> Stats {
        self.shared.lock().take_stats()
    }

    /// Starts an installed node unless it is dead or already up.
    pub fn start(&mut self, node: NodeId) {
        let (epoch, process) = {
            let mut world = self.shared.lock();
            if world.node(node).up || world.node(node).dead {
                return;
            }
            let Some(process) = world.node(node).boot.clone() else { return };
            (world.begin_incarnation(node), process)
        };
        let env = SimProcess { shared: self.shared.clone(), node, epoch, keyring: None };
        let main = process(env.env());
        let future = async move {
            main.await;
            env.finished();
        };
        self.add_task(Spawned { node, epoch, name: "main", future: future.boxed() });
    }

    /// Undoes [`Fault::Die`] and starts the node.
    pub fn revive(&mut self, node: NodeId) {
        self.shared.lock().node_mut(node).dead = false;
        self.start(node);
    }

    fn add_task(&mut self, spawned: Spawned) {
        self.tasks.insert_with(|key| SimTask::new(key, &self.ready, spawned));
    }

    fn turn(&mut self, until: u64) -> bool {
        let mut guard = self.control.shared.lock();
        let world = &mut *guard;
        if world.actions.pending {
            drop(guard);
            self.run_actions();
            return true;
        }
        if !world.actions.wakes.is_empty() {
            std::mem::swap(&mut world.actions.wakes, &mut self.wakes);
            drop(guard);
            self.wakes.drain(..).for_each(Waker::wake);
            return true;
        }
        let mut ready = self.ready.lock();
        if !ready.is_empty() {
            let pick = if ready.len() == 1 { 0 } else { self.rng.at(world.now).below(ready.len() as u64) };
            let key = ready.swap_remove(pick as usize);
            drop(ready);
            let Some(task) = self.tasks.get_mut(key) else { return true };
            if !world.node(task.node).runs() {
                self.parked.push(key);
                return true;
            }
            let host = world.node(task.node);
            let preempt_ns = host.slow_tasks.get(task.name).copied().unwrap_or(host.preempt_ns);
            if preempt_ns > 0 && !std::mem::replace(&mut task.is_due, true) {
                let rng = self.rng.at(world.now);
                let wait = if rng.chance(250_000) { rng.below(preempt_ns) } else { 0 };
                task.busy_until = task.busy_until.max(world.now.saturating_add(wait));
            }
            task.busy_until = task.busy_until.max(host.processor.as_ref().map_or(0, Processor::free_at));
            if task.busy_until > world.now {
                // That event unparks all tasks, so a second one for each would multiply them.
                if std::mem::replace(&mut task.unpark_at, task.busy_until) != task.busy_until {
                    world.defer(task.busy_until - world.now, Deferred::WorkDone);
                }
                self.parked.push(key);
                return true;
            }
            world.stats.polls += 1;
            world.node_mut(task.node).polls += 1;
            world.expired_sleeps = 0;
            let details = [u64::from(key.index), u64::from(task.epoch)];
            let name = task.name;
            world
                .trace
                .absorb(Tag::Poll, world.now, Some(task.node), details, || SimEvent::Poll { task: name });
            drop(guard);
            self.poll(key);
            return true;
        }
        drop(ready);
        let before = world.now;
        if !world.advance(until) {
            return false;
        }
        if world.now != before {
            self.polls_at_instant = 0;
        }
        std::mem::swap(&mut world.actions.wakes, &mut self.wakes);
        drop(guard);
        self.wakes.drain(..).for_each(Waker::wake);
        true
    }

    fn poll(&mut self, key: SlabKey) {
        self.polls_at_instant += 1;
        if self.polls_at_instant > self.polls_per_instant_max {
            self.panic_on_spin(key);
        }
        let Some(task) = self.tasks.get_mut(key) else { return };
        self.polling = Some((task.node, task.name));
        task.state.clear_queued();
        task.is_due = false;
        visits::take();
        let done = task.future.as_mut().poll(&mut Context::from_waker(&task.waker)).is_ready();
        self.polling = None;
        let shared = &self.control.shared;
        if let visits @ 1.. = visits::take() {
            shared.lock().node_mut(task.node).work.add_step(task.name, visits);
        }
        if self.has_processors || shared.steps.load(Ordering::Relaxed) > 0 {
            let (steps, mut world) = (shared.steps.swap(0, Ordering::Relaxed), shared.lock());
            let step_ns = world.config.step_ns.saturating_mul(u64::from(world.node(task.node).cpu_factor));
            let (now, steps_ns, host) = (world.now, steps.saturating_mul(step_ns), world.node_mut(task.node));
            task.busy_until = match &mut host.processor {
                Some(processor) => processor.charge(now, steps_ns, &host.counts),
                None => now.saturating_add(steps_ns),
            };
        }
        if self.reports_probes {
            for name in plant::take_new_probes() {
                self.control.shared.lock().emit(Some(task.node), MachineEvent::Probe(name));
            }
        }
        if done {
            // Dropped here, with no lock held.
            self.tasks.remove(key);
        }
    }

    /// Panics with the names of all ready tasks, at least one of which is spinning.
    fn panic_on_spin(&self, next: SlabKey) -> ! {
        let world = self.shared.lock();
        let mut names: Vec<String> = self
            .ready
            .lock()
            .iter()
            .chain([&next])
            .filter_map(|key| self.tasks.get(*key))
            .map(|task| format!("{}/{}", world.node(task.node).name, task.name))
            .collect();
        names.sort();
        names.dedup();
        let (polls, now) = (self.polls_at_instant, Instant::from_nanos(world.now));
        drop(world);
        panic!("{polls} polls at {now:?} without time advancing; ready tasks: {}", names.join(", "))
    }

    /// Executes the actions that could not run under the lock.
    fn run_actions(&mut self) {
        let mut actions = std::mem::take(&mut self.shared.lock().actions);
        actions.wakes.drain(..).for_each(Waker::wake);
        actions.retired.clear();
        actions.spawned.drain(..).for_each(|spawned| self.add_task(spawned));
        // Purge after adding tasks: a process may have died right after spawning some.
        if actions.purge {
            self.purge();
        }
        if actions.unpark {
            self.ready.lock().append(&mut self.parked);
        }
        for node in actions.boots {
            self.start(node);
        }
        self.control.shared.clone().notify_observers();
    }

    /// Drops the tasks of stopped processes.
    fn purge(&mut self) {
        let epochs: Vec<u32> = self.shared.lock().nodes.iter().map(|node| node.epoch).collect();
        for key in self.tasks.keys_where(|task| task.epoch != epochs[task.node.0 as usize]) {
            drop(self.tasks.remove(key));
        }
    }
}

/// Breaks the reference cycles between the world and its tasks, processes and observers.
impl Drop for Sim {
    fn drop(&mut self) {
        for key in self.tasks.keys() {
            drop(self.tasks.remove(key));
        }
        let mut world = self.shared.lock();
        let actions = std::mem::take(&mut world.actions);
        let observers = world.observers.take();
        let boots: Vec<_> = world.nodes.iter_mut().map(|node| node.boot.take()).collect();
        drop(world);
        drop((actions, observers, boots));
    }
}

impl SharedWorld {
    /// Delivers queued observations. If an observer is already running, the outer call delivers them after it
    /// returns.
    pub(crate) fn notify_observers(self: Arc<Self>) {
        let control = Control { shared: self };
        loop {
            let mut world = control.shared.lock();
            let Some(observation) = world.observations.pop_front() else { return };
            let Some(mut observers) = world.observers.take() else {
                return world.observations.push_front(observation);
            };
            drop(world);
            visits::uncounted(|| observers.iter_mut().for_each(|observer| observer(&observation, &control)));
            control.shared.lock().observers = Some(observers);
        }
    }
}

impl SimProcess {
    /// Reports that the process's main task returned.
    fn finished(&self) {
        if let Some(mut world) = self.world() {
            world.emit(Some(self.node), MachineEvent::Finished);
        }
    }
}
