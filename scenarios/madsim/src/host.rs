//! A simulated host, which starts and kills processes.

use crate::disk::Storage;
use crate::env::MadEnv;
use crate::net::Ports;
use crate::world::{HostClock, RunState};
use madsim::net::NetSim;
use madsim::runtime::{Handle, NodeHandle};
use madsim::task::{JoinHandle, NodeId};
use mooseng_core::env::{Env, Machine};
use mooseng_core::event::Event;
use mooseng_core::identity::records::Keyring;
use mooseng_core::identity::{Principal, Role};
use mooseng_core::random;
use std::future::Future;
use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use mooseng_core::sync::{Mutex, MutexGuard};
use std::sync::{Arc};

/// The state that survives a process restart.
pub(crate) struct HostState {
    run_state: Arc<RunState>,
    number: u64,
    name: String,
    ip: IpAddr,
    node: NodeId,
    clock: HostClock,
    storage: Storage,
    running: Mutex<Running>,
}

#[derive(Default)]
struct Running {
    /// How many processes have been started here.
    incarnations: u64,
    process: Option<Arc<Process>>,
    /// The principal of new processes, if it is not an operator.
    principal: Option<Principal>,
}

impl HostState {
    pub(crate) fn run_state(&self) -> &RunState {
        &self.run_state
    }

    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    pub(crate) fn ip(&self) -> IpAddr {
        self.ip
    }

    pub(crate) fn node(&self) -> NodeId {
        self.node
    }

    pub(crate) fn clock(&self) -> HostClock {
        self.clock
    }

    pub(crate) fn storage(&self) -> &Storage {
        &self.storage
    }

    pub(crate) fn note(&self, event: Event) {
        self.run_state.note(&self.name, event);
    }

}

/// One incarnation of a server or client on a host.
pub(crate) struct Process {
    host: Arc<HostState>,
    incarnation: u64,
    node: NodeHandle,
    alive: AtomicBool,
    ports: Ports,
    keyring: Keyring,
}

impl Process {
    pub(crate) fn host(&self) -> &HostState {
        &self.host
    }

    pub(crate) fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// The handle for spawning tasks. madsim ties it to this incarnation.
    pub(crate) fn node(&self) -> &NodeHandle {
        &self.node
    }

    pub(crate) fn keyring(&self) -> &Keyring {
        &self.keyring
    }

    pub(crate) fn ports(&self) -> &Ports {
        &self.ports
    }

    pub(crate) fn is_alive(&self) -> bool {
        self.alive.load(Ordering::Relaxed)
    }

    pub(crate) fn halt(&self, reason: String) {
        if self.is_alive() {
            self.host.note(Event::Note(format!("halted: {reason}")));
            self.kill();
        }
    }

    /// Drops all tasks of the process before any of them runs again.
    fn kill(&self) {
        self.alive.store(false, Ordering::Relaxed);
        Handle::current().kill(self.host.node);
    }
}

/// The handle with which a story controls a host.
#[derive(Clone)]
pub struct Host(Arc<HostState>);

impl Host {
    pub(crate) fn new(run_state: Arc<RunState>, number: u64, name: &str) -> Self {
        let ip = IpAddr::from([10, 0, 0, u8::try_from(number).expect("at most 255 hosts")]);
        let node = Handle::current().create_node().name(name).ip(ip).build();
        NetSim::current().add_dns_record(name, ip);
        let clock = run_state.clock_of(number);
        let name = name.to_owned();
        let (storage, running) = (Storage::new(), Mutex::default());
        Self(Arc::new(HostState { run_state, number, name, ip, node: node.id(), clock, storage, running }))
    }

    pub fn name(&self) -> &str {
        &self.0.name
    }

    pub(crate) fn node(&self) -> NodeId {
        self.0.node
    }

    /// Sets the principal of later processes.
    pub fn certify(&self, principal: Principal) {
        self.0.running.lock().principal = Some(principal);
    }

    /// Starts a process on the existing disk contents.
    pub fn start(&self) -> Env {
        let handle = Handle::current();
        let running = &mut *self.0.running.lock();
        let is_running = running.process.as_ref().is_some_and(|process| process.is_alive());
        assert!(!is_running, "{} is already running", self.0.name);
        running.incarnations += 1;
        if running.incarnations > 1 {
            handle.restart(self.0.node);
        }
        let node = handle.get_node(self.0.node).expect("the host exists");
        let operator = || Principal::new(Role::Operator, &self.0.name).expect("a valid name");
        let principal = running.principal.clone().unwrap_or_else(operator);
        let keyring = Keyring::default();
        keyring.adopt(&self.0.run_state.issue(principal, self.0.number)).expect("a new credential is valid");
        let process = Arc::new(Process {
            host: self.0.clone(),
            incarnation: running.incarnations,
            node,
            alive: AtomicBool::new(true),
            ports: Ports::default(),
            keyring,
        });
        running.process = Some(process.clone());
        MadEnv::new(process).env()
    }

    /// Runs `work` on the process that was started last.
    pub fn spawn<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        let running = self.0.running.lock();
        running.process.as_ref().expect("a process was started").node.spawn(work)
    }

    pub fn is_up(&self) -> bool {
        self.0.running.lock().process.as_ref().is_some_and(|process| process.is_alive())
    }

    /// Simulates a power failure: kills the process and may lose unsynced writes.
    pub fn kill(&self) {
        let running = self.0.running.lock();
        if let Some(process) = running.process.as_ref().filter(|process| process.is_alive()) {
            process.kill();
        }
        let mut rng =
            random::stream(self.0.run_state.seed(), "power cut", self.0.number, running.incarnations);
        self.0.storage.crash(&mut rng);
        self.0.note(Event::Note("power failure".to_owned()));
    }

    /// Counts the sectors that a power failure could lose.
    pub fn unsynced_sectors(&self) -> usize {
        self.0.storage.unsynced_sectors()
    }

    /// Blocks all traffic to and from the host.
    pub fn isolate(&self) {
        self.0.note(Event::Note("isolated".to_owned()));
        NetSim::current().clog_node(self.0.node);
    }

    pub fn reconnect(&self) {
        self.0.note(Event::Note("reconnected".to_owned()));
        NetSim::current().unclog_node(self.0.node);
    }
}
