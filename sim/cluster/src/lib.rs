//! The runner of whole clusters. It builds the machines of a plan, injects its faults, and takes its [`workloads`]
//! through their phases. Faults are injected in the safety phase. In the liveness phase all faults are healed and the
//! cluster must recover, without the servers that died for good.

pub mod audit;
mod chunks;
mod client;
mod compactors;
pub mod costs;
pub mod disk_bay;
mod eviction;
mod files;
mod limits;
mod monitor;
mod mounts;
pub mod programs;
mod queues;
mod record;
mod roster;
pub mod run;
pub mod scaling;
mod schedule;
pub mod servers;
pub mod shrink;
mod site;
mod timeline;
pub mod trace;
mod trash;
mod workloads;

pub use workloads::regions::aims;

use audit::{EARLY_STATE, STALE_CACHE};
use chunks::ChunkServers;
use client::Client;
use compactors::Compactors;
use files::DataConfig;
use monitor::Monitor;
use mooseng_core::id::GroupId;
use mooseng_core::random;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use mooseng_meta_state::{State, check};
use mooseng_sim_machine::{Fault, NodeId, OperationCounts, Sim, lock, panic};
use mooseng_sim_oracle::{Fact, Judge, RunSettings, Violation};
use mooseng_sim_plan::{FaultLevel, Milestone, NodeName, Plan};
use mounts::SharedMounts;
use record::RunRecord;
use roster::Roster;
use run::{Reached, Report, RunOptions, RunTrace, shortened};
use schedule::{FaultSchedule, Roles};
use servers::MetaServers;
use site::Site;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use trace::TraceRecorder;
use workloads::Workload;
use workloads::metalogger::Loggers;
use workloads::spares::Operator;

/// The cluster must recover within this time after healing.
const PROGRESS_MAX: Duration = Duration::from_secs(8);
const CONVERGE_STEP: Duration = Duration::from_millis(100);
/// Max time for clients to finish their steps after the plan ends.
const CLIENTS_MAX: Duration = Duration::from_secs(60);
/// Max time for every part to reach its proper chunk server, and the polling interval.
const PARTS_CONVERGE_MAX: Duration = Duration::from_secs(30);
const PARTS_CONVERGE_STEP: Duration = Duration::from_millis(500);
/// How often the judge receives each node's poll count.
const POLLS_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a plan under one schedule.
pub(crate) fn run_schedule(plan: &Plan, schedule: u64, options: &RunOptions) -> Report {
    let mut run = ClusterRun::new(plan, schedule, options);
    let mut workloads: Vec<_> = workloads::ALL.iter().filter_map(|select| select(&mut run)).collect();
    match panic::catch(|| run.execute(&mut workloads)) {
        Ok(failure) => run.report(failure),
        Err(message) => {
            let report = run.report(Some(run.panicked(message)));
            // Destructors may panic on what the first panic left behind. The first one is the cause.
            let _ = panic::catch(|| drop((workloads, run)));
            report
        }
    }
}

struct ClusterRun<'a> {
    plan: &'a Plan,
    options: &'a RunOptions,
    sim: Sim,
    record: Arc<RunRecord>,
    monitor: Arc<Monitor>,
    servers: MetaServers,
    operator: Arc<Operator>,
    chunk_servers: ChunkServers,
    compactors: Option<Arc<Compactors>>,
    loggers: Option<Arc<Loggers>>,
    roster: Roster,
    /// The nodes of all clients. The operator works on the first.
    machines: Vec<NodeId>,
    /// The clients with steps.
    clients: Vec<(NodeId, Arc<Client>)>,
    /// The end of the safety phase.
    faults_end: Instant,
    /// Each server's operation counts at the end of the safety phase.
    counts: Vec<OperationCounts>,
    /// When the judge last received the poll counts.
    polls_at: Instant,
    /// The states that have been checked, by their log index.
    checked: BTreeSet<(GroupId, u64)>,
}

impl<'a> ClusterRun<'a> {
    fn new(plan: &'a Plan, schedule: u64, options: &'a RunOptions) -> Self {
        let mut sim = Sim::with_schedule(plan.seed, schedule, plan.machine.clone());
        if options.trace {
            sim.record();
        }
        let servers = MetaServers::add(&mut sim, plan);
        // Format before observers and faults start. Only hosts found their cluster during the run.
        if !plan.workloads.hosts {
            servers.format(&mut sim, plan);
        }
        let chunk_servers = ChunkServers::add(&mut sim, plan, Site::FIRST, &servers.addresses());
        // A server with several disks formats none.
        if plan.has_temporary_disk_swaps() || plan.shared_host().is_some() {
            chunk_servers.format(&mut sim);
        }
        drop(sim.take_stats());
        let settings = RunSettings { progress_max: PROGRESS_MAX, ..RunSettings::of(plan) };
        let record = Arc::new(RunRecord::new(sim.control().clone(), Judge::new(&settings)));
        let faults = FaultSchedule::new(&plan.faults);
        if faults.awaits(Milestone::Probe) {
            sim.report_probes();
        }
        let roles = Roles::new(servers.names(), plan.topology.groups, plan.seed);
        let monitor = Arc::new(Monitor::new(record.clone(), faults, roles, plan, options.trace));
        let observer = monitor.clone();
        sim.on_event(Box::new(move |observation, control| {
            observer.observe(observation);
            // Inject faults triggered by a milestone now, not in the next scheduler step.
            observer.inject_due(control);
        }));
        let operator = Arc::new(Operator::new(plan, sim.control().clone(), servers.handles()));
        let mounts =
            plan.topology.mounts.then(|| Arc::new(SharedMounts::new(plan, settings.limits, monitor.clone())));
        let machines = add_client_machines(&mut sim, plan);
        let clients = (0..plan.clients.len()).zip(&machines).map(|(number, &node)| {
            let config = servers.session_config(plan, number);
            let data = (!chunk_servers.is_empty()).then(|| {
                let rack = chunks::rack(plan, number as u32 + 1);
                DataConfig::new(plan, rack, &config.channel)
            });
            let configs = (config, data, mounts.clone());
            (node, Arc::new(Client::new(number, plan, configs, monitor.clone(), operator.clone())))
        });
        let clients = clients.collect();
        let compactors = (!chunk_servers.is_empty()).then(|| {
            // Compaction workers are clients without a cache.
            let session = servers.session_config(plan, usize::MAX);
            let data = DataConfig::new(plan, String::new(), &session.channel);
            Compactors::new(plan, (session, data), &record)
        });
        let polls_at = sim.now();
        Self {
            plan,
            options,
            sim,
            record,
            monitor,
            servers,
            operator,
            chunk_servers,
            compactors: compactors.flatten(),
            loggers: None,
            roster: Roster::default(),
            machines,
            clients,
            faults_end: Instant::ZERO + plan.faults_end,
            counts: Vec::new(),
            polls_at,
            checked: BTreeSet::new(),
        }
    }

    fn execute(&mut self, workloads: &mut [Box<dyn Workload>]) -> Option<Violation> {
        self.phase(workloads, Workload::set_up);
        self.boot_clients(workloads);
        self.phase(workloads, Workload::start);
        self.phase(workloads, Workload::operate);
        self.run_until(self.faults_end);
        self.end_faults();
        self.check_newest_states();
        self.phase(workloads, Workload::heal);
        self.run_until(Instant::ZERO + self.plan.end);
        for workload in workloads.iter_mut() {
            self.check_newest_states();
            self.phase(std::slice::from_mut(workload), Workload::finish);
        }
        self.check_newest_states();
        if !self.judges_the_trash() {
            self.empty_trash();
        }
        self.phase(workloads, Workload::check);
        self.phase(workloads, Workload::destroy);
        let is_audited = self.plan.fault_level() == FaultLevel::Tolerated && self.plan.clocks_within_bound();
        let finding = if is_audited { self.record.audits.finding() } else { None };
        self.record.violation().or(finding)
    }

    /// In some runs, the checks at rest find the trash as the clients have left it. The model of sessions knows no trash.
    fn judges_the_trash(&self) -> bool {
        self.plan.topology.mounts
            && !self.plan.workloads.is_scripted()
            && random::once(self.plan.seed, "trash stays", 0, 0).is_multiple_of(3)
    }

    /// An operator's clean-up removes snapshots, restore points and the trash, and with them their defects. So each
    /// state must be consistent before every step of it.
    fn check_newest_states(&mut self) {
        let checked = self.record.with_queues(|_, states| {
            let is_new = |state: &&State| self.checked.insert((state.layout.group(), state.applied()));
            states.values().filter(is_new).try_for_each(check)
        });
        self.record.audits.report(EARLY_STATE, self.sim.now(), checked);
    }

    /// Gives each workload its turn, up to the first violation.
    fn phase(
        &mut self,
        workloads: &mut [Box<dyn Workload>],
        turn: fn(&mut (dyn Workload + 'static), &mut Self),
    ) {
        for workload in workloads {
            if !self.has_failed() {
                turn(workload.as_mut(), self);
            }
        }
    }

    /// Boots each client machine with its steps and the workloads' programs.
    fn boot_clients(&mut self, workloads: &[Box<dyn Workload>]) {
        for (machine, node) in self.machines.iter().enumerate() {
            let programs: Vec<_> =
                workloads.iter().rev().filter_map(|one| one.program(self, machine)).collect();
            let Some((_, client)) = self.clients.get(machine).cloned() else {
                // The machines of scripts are up already, and never restart.
                programs.iter().for_each(|program| program(&self.sim.env(*node)));
                continue;
            };
            self.sim.boot(*node, move |env| {
                programs.iter().for_each(|program| program(&env));
                client.clone().run(env)
            });
        }
    }

    /// Adds the time, the node and the task to the message of a panic.
    fn panicked(&self, message: String) -> Violation {
        let what = match self.sim.polling() {
            Some((node, task)) => format!("{}, task `{task}`: {message}", self.sim.name(node)),
            None => message,
        };
        Violation { at: self.sim.now(), ..Violation::panic(what) }
    }

    fn has_failed(&self) -> bool {
        self.record.violation().is_some()
    }

    /// Metadata servers and chunk servers.
    fn server_names(&self) -> Vec<String> {
        let mut names = self.servers.names();
        names.extend(self.chunk_servers.names());
        names
    }

    /// Runs until `end` or the first violation, injecting faults as they become due.
    fn run_until(&mut self, end: Instant) {
        self.run_while(end, &|| true);
    }

    fn run_for(&mut self, span: Duration) {
        self.run_until(self.sim.now() + span);
    }

    /// Runs until a task on `node` ends. Returns `None` if `limit` or a violation comes first.
    fn run_task<T: Send + 'static>(
        &mut self,
        node: NodeId,
        limit: Duration,
        task: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let result = Arc::new(Mutex::new(None));
        let slot = result.clone();
        let record = self.record.clone();
        self.sim.spawn(node, "run", async move {
            let output = task.await;
            *lock(&slot) = Some(output);
            record.wake();
        });
        self.run_while(self.sim.now() + limit, &|| lock(&result).is_none());
        lock(&result).take()
    }

    /// Postpones the remaining faults, and their end, by the time that `work` takes.
    fn without_faults<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let began = self.sim.now();
        let mut faults = self.monitor.replace_faults(FaultSchedule::default());
        let output = work(self);
        let span = self.sim.now().since(began);
        faults.postpone(span);
        self.monitor.replace_faults(faults);
        self.faults_end = self.faults_end + span;
        output
    }

    fn inject(&self, fault: &Fault) {
        self.sim.apply(fault).expect("the node was added");
    }

    /// A task that makes `holds` false must wake the record.
    fn run_while(&mut self, end: Instant, holds: &dyn Fn() -> bool) {
        loop {
            self.monitor.inject_due(self.sim.control());
            if self.has_failed() || self.sim.now() >= end || !holds() {
                return;
            }
            self.record.clear_wakeup();
            let next = self.monitor.next().map_or(end, |next| next.min(end));
            let record = self.record.clone();
            self.sim.run_while(next.min(self.polls_at + POLLS_INTERVAL), || !record.is_woken());
            self.report_polls();
        }
    }

    /// Runs for at most `limit`, and checks after each `step` whether the wait is over.
    fn wait_until(&mut self, limit: Duration, step: Duration, mut is_over: impl FnMut(&Self) -> bool) {
        let latest = self.sim.now() + limit;
        while !self.has_failed() && self.sim.now() < latest && !is_over(self) {
            self.run_until(self.sim.now() + step);
        }
    }

    /// Reports each node's poll count, from which the judge detects busy loops, and whether the cluster is quiet.
    fn report_polls(&mut self) {
        let now = self.sim.now();
        if now < self.polls_at + POLLS_INTERVAL {
            return;
        }
        self.polls_at = now;
        self.record.audits.report(STALE_CACHE, now, self.record.audits.caches().check_again(now));
        let nodes = self.server_names().len() + self.machines.len();
        for node in (0..nodes as u32).map(NodeId) {
            let polls = self.sim.polls(node);
            self.record.report(Fact::Polled { node: self.monitor.member(node), polls });
            self.record
                .report(Fact::Worked { node: self.monitor.member(node), work: self.sim.take_work(node) });
        }
        self.monitor.report_regional_work(&self.sim);
        let mut servers = (0..self.servers.names().len() as u32).map(NodeId);
        let all_run = servers.all(|node| self.sim.control().is_up(node) || !self.sim.has_booted(node));
        if let Some(since) = self.monitor.quiet_since().filter(|_| all_run) {
            self.record.report(Fact::Quiet { since });
        }
    }

    /// Starts the liveness phase.
    fn end_faults(&mut self) {
        if self.has_failed() {
            return;
        }
        self.monitor.stop_faults();
        let servers = (0..self.servers.names().len() as u32).map(NodeId);
        self.counts = servers.map(|node| self.sim.control().counts(node)).collect();
        self.faults_end = self.sim.now();
        self.sim.heal();
    }

    fn are_clients_idle(&self) -> bool {
        self.clients.iter().all(|(_, client)| client.is_idle())
    }

    fn report(&mut self, failure: Option<Violation>) -> Report {
        let failure = failure.map(shortened);
        let stats = self.sim.take_stats();
        let trace = self.options.trace.then(|| self.build_trace(failure.as_ref()));
        let (operations, failovers) =
            self.record.judge(|judge| (judge.history().operations().len() as u64, judge.failovers()));
        let checked = self.record.replies_checked();
        Report {
            failure,
            operations: operations + checked,
            acknowledged: self.record.acknowledged() + checked,
            faults: stats
                .faults
                .iter()
                .map(|(kind, count)| (*kind, count.struck))
                .filter(|(_, struck)| *struck > 0)
                .collect(),
            elections: self.monitor.elections(),
            leading_servers: self.monitor.leading_servers(),
            failovers,
            simulated: self.sim.now().since(Instant::ZERO),
            events: stats.polls + stats.events,
            trace_hash: self.sim.trace_hash(),
            reached: Reached {
                faults: self.monitor.due_times(),
                steps: self.clients.iter().map(|(_, client)| client.begun()).collect(),
            },
            counts: std::mem::take(&mut self.counts),
            trace,
            ..Report::default()
        }
    }

    fn build_trace(&mut self, failure: Option<&Violation>) -> RunTrace {
        let history = self.record.judge(|judge| judge.history().clone());
        let lines = self.sim.take_lines();
        let mut recorder = TraceRecorder::new(self.monitor.file_operations());
        recorder.machine(&lines, |node| self.monitor.member(node));
        recorder.history(&history);
        if let Some(failure) = failure {
            recorder.violation(failure);
        }
        let servers = (1..=self.servers.names().len() as u32).map(NodeName::Server);
        let chunk_servers = (1..=self.chunk_servers.names().len() as u32).map(NodeName::Chunk);
        let clients = (1..=self.machines.len() as u32).map(NodeName::Client);
        RunTrace {
            history,
            members: servers
                .chain(chunk_servers)
                .chain(clients)
                .chain(self.monitor.regional_names())
                .collect(),
            lines: recorder.finish(),
            turns: lines.iter().map(ToString::to_string).collect(),
            end: self.sim.now(),
        }
    }
}

fn add_client_machines(sim: &mut Sim, plan: &Plan) -> Vec<NodeId> {
    let add = |number| {
        let node = sim.add_node(&NodeName::Client(number).to_string(), servers::node_config());
        if plan.workloads.is_scripted() {
            sim.boot_idle(node);
        }
        node
    };
    (1..=plan.client_machines() as u32).map(add).collect()
}
