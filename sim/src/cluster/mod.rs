//! Runs a whole cluster on the simulated machine: the servers, clients and faults of a plan. Faults are
//! injected in the safety phase. In the liveness phase all faults are healed and the cluster must recover,
//! without the servers that died for good.

mod attackers;
pub(crate) mod audit;
pub(crate) mod backup;
mod borders;
mod chunks;
mod compactors;
mod drains;
mod eviction;
mod files;
mod fsck;
mod health;
mod layout;
mod limits;
mod monitor;
mod mounts;
mod old_names;
mod operator;
mod record;
pub mod scaling;
mod schedule;
pub(crate) mod servers;
pub(crate) mod slot_moves;
mod upgrades;
mod workload;

use crate::machine::{Fault, NodeId, OperationCounts, Sim};
use crate::oracle::members::unfinished_change;
use crate::oracle::parts::find_mismatch;
use crate::oracle::{Fact, FaultLevel, FinalChunkServer, FinalReplica, Judge, RunSettings, Violation, union};
use crate::panic;
use crate::plan::{FaultBudget, Milestone, NodeName, Plan, WIRE_VERSION};
use crate::run::{Reached, Report, RunOptions, RunTrace, shortened};
use crate::trace::TraceRecorder;
use attackers::Attackers;
use audit::{DAMAGE_MARKS, STALE_CACHE};
use chunks::{ChunkServers, Depth};
use compactors::Compactors;
use files::DataConfig;
use monitor::Monitor;
use mooseng_core::env::Env;
use mooseng_core::id::InodeId;
use slot_moves::SlotMover;

use mooseng_core::time::Instant;
use mooseng_core::{probe, random};
use mooseng_meta::state::State;
use mounts::SharedMounts;
use old_names::OldNames;
use operator::Operator;
use record::RunRecord;
use schedule::{FaultSchedule, Roles};
use servers::MetaServers;
use std::sync::Arc;
use std::time::Duration;
use upgrades::Upgrades;
use workload::Client;

/// The cluster must recover within this time after healing.
const PROGRESS_MAX: Duration = Duration::from_secs(8);
/// Max time for compaction workers to finish their jobs.
const COMPACTORS_MAX: Duration = Duration::from_secs(10);
/// Max time for a server to report that it cannot start.
const STARTING_MAX: Duration = Duration::from_secs(1);
/// Max time for the last changes to reach all replicas.
const CONVERGE_MAX: Duration = Duration::from_secs(2);
/// Max time to collect all orphans that are no longer open.
const COLLECTING_MAX: Duration = Duration::from_secs(4);
const CONVERGE_STEP: Duration = Duration::from_millis(100);
/// Max time for clients to finish their steps after the plan ends, then for unsynced data to be written back.
const CLIENTS_MAX: Duration = Duration::from_secs(60);
const WRITE_BACK_MAX: Duration = Duration::from_millis(1_500);
/// How long write-back may go on at the limit of map memory, and the longest time between two of its attempts.
const MAP_RETRIES_MAX: Duration = Duration::from_secs(600);
const MAP_RETRY_GAP_MAX: Duration = Duration::from_secs(3);
/// Max time for every part to reach its proper chunk server, and the polling interval.
const PARTS_CONVERGE_MAX: Duration = Duration::from_secs(30);
const PARTS_CONVERGE_STEP: Duration = Duration::from_millis(500);
/// Max time for the final read of all files.
const FINAL_READ_MAX: Duration = Duration::from_secs(30);
/// How often the judge receives each node's poll count.
const POLLS_INTERVAL: Duration = Duration::from_millis(100);

/// Runs a plan under one schedule.
pub(crate) fn run(plan: &Plan, schedule: u64, options: &RunOptions) -> Report {
    let mut run = ClusterRun::new(plan, schedule, options);
    match panic::catch(|| run.execute()) {
        Ok(failure) => run.report(failure),
        Err(message) => {
            let report = run.report(Some(run.panicked(message)));
            // Destructors may panic on what the first panic left behind. The first one is the cause.
            let _ = panic::catch(|| drop(run));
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
    clients: Vec<(NodeId, Arc<Client>)>,
    /// Each server's operation counts at the end of the safety phase.
    counts: Vec<OperationCounts>,
    /// When the judge last received the poll counts.
    polls_at: Instant,
}

impl<'a> ClusterRun<'a> {
    fn new(plan: &'a Plan, schedule: u64, options: &'a RunOptions) -> Self {
        let mut sim = Sim::with_schedule(plan.seed, schedule, plan.machine.clone());
        if options.trace {
            sim.record();
        }
        let servers = MetaServers::add(&mut sim, plan);
        // Format before observers and faults start: a plan begins with an existing cluster.
        servers.format(&mut sim, plan);
        let chunk_servers = ChunkServers::add(&mut sim, plan, &servers.addresses());
        if plan.has_temporary_disk_swaps() {
            chunk_servers.format(&mut sim);
        }
        drop(sim.take_stats());
        let settings = RunSettings { progress_max: PROGRESS_MAX, ..RunSettings::of(plan) };
        let record = Arc::new(RunRecord::new(sim.control().clone(), Judge::new(&settings)));
        let count = plan.topology.chunk_servers;
        let faults = FaultSchedule::new(&plan.faults);
        if faults.awaits(Milestone::Probe) {
            sim.report_probes();
        }
        let roles = Roles::new(servers.names(), plan.topology.groups, plan.seed);
        let monitor = Monitor::new(record.clone(), faults, roles, count, options.trace);
        let monitor = Arc::new(monitor);
        let observer = monitor.clone();
        sim.on_event(Box::new(move |observation, control| {
            observer.observe(observation);
            // Inject faults triggered by a milestone now, not in the next scheduler step.
            observer.inject_due(control);
        }));
        let operator = Arc::new(Operator::new(plan, sim.control().clone(), servers.handles()));
        let mounts =
            plan.topology.mounts.then(|| Arc::new(SharedMounts::new(plan, settings.limits, monitor.clone())));
        let clients = (0..plan.clients.len()).map(|number| {
            let name = format!("client-{}", number + 1);
            let node = sim.add_node(&name, servers::node_config());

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
        let counts = Vec::new();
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
            clients,
            counts,
            polls_at,
        }
    }

    fn execute(&mut self) -> Option<Violation> {
        let upgrades = Upgrades::new(self.plan, self.sim.control(), &self.monitor, self.servers.addresses());
        (self.servers.upgrades, self.chunk_servers.upgrades) = (upgrades.clone(), upgrades);
        self.servers.boot(&mut self.sim, &self.record);
        self.chunk_servers.boot(&mut self.sim, self.compactors.as_ref());
        let old_names = OldNames::new(self.plan, &self.monitor);
        self.boot_clients(old_names.clone());
        self.start_upgrade();
        self.start_fsck();
        let faults_end = Instant::ZERO + self.plan.faults_end;
        let end = Instant::ZERO + self.plan.end.max(self.plan.faults_end);
        self.run_until(faults_end);
        self.heal();
        self.run_until(end);
        self.wait_for_upgrade();
        self.check_layout();
        self.finish_slot_moves();
        self.wait_for_calls();
        self.wait_for_replicas();
        self.wait_for_clients();
        self.finish_old_names(old_names);
        self.finish_drains();
        self.check_borders();
        let (replicas, stored) = self.converge();
        let mut failure = self.judge(&replicas, &stored);
        if failure.is_none() {
            self.servers.check_states(&mut self.sim, &self.record);
            self.check_snapshots();
            self.read_all_files();
            self.check_damage_marks();
            self.check_racks();
            self.check_fsck();
            self.lose_servers();
            self.check_health_report();
            failure = self.record.violation();
        }
        let is_audited = self.plan.fault_level() == FaultLevel::Tolerated && self.plan.clocks_within_bound();
        failure.or_else(|| self.record.audits.finding().filter(|_| is_audited))
    }

    /// All parts are intact by now, so the leader must stop taking any for damaged.
    fn check_damage_marks(&mut self) {
        if self.plan.budget == FaultBudget::Beyond {
            return;
        }
        let (record, since) = (self.record.clone(), self.sim.now());
        let audits = &record.audits;
        self.wait_until(PARTS_CONVERGE_MAX, PARTS_CONVERGE_STEP, |_| audits.damaged().is_none());
        if let Some((at, part)) = audits.damaged().filter(|(at, _)| *at > since) {
            audits.report(
                DAMAGE_MARKS,
                at,
                Err(format!("the leader still takes the intact {part:?} for damaged")),
            );
        }
    }

    /// Boots all clients. The first one's machine also runs the workload of old names, and the attackers.
    fn boot_clients(&mut self, mut old_names: Option<Arc<OldNames>>) {
        let mut attackers = Attackers::new(self.plan, self.sim.control(), &self.monitor);
        for (node, client) in &self.clients {
            let mover = SlotMover::new(self.plan, &self.monitor)
                .filter(|_| *node <= self.clients[self.clients.len().min(2) - 1].0);
            let (client, old_names, attackers) = (client.clone(), old_names.take(), attackers.take());
            self.sim.boot(*node, move |env| {
                if let Some(attackers) = attackers.clone() {
                    env.spawn("attackers", attackers.run(env.clone()));
                }
                if let Some(old_names) = old_names.clone() {
                    env.spawn("old names", old_names.run(env.clone()));
                }
                if let Some(mover) = mover.clone() {
                    env.spawn("slot mover", mover.run(env.clone()));
                }
                client.clone().run(env)
            });
        }
    }

    /// If this does not delete the workload's parts, the oracle `parts` reports them.
    fn finish_old_names(&mut self, old_names: Option<Arc<OldNames>>) {
        if let (Some(old_names), Some((node, _)), false) =
            (old_names, self.clients.first(), self.has_failed())
        {
            let env = self.sim.env(*node);
            self.sim.run(*node, old_names::FINISH_MAX, old_names.finish(env));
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
        loop {
            self.monitor.inject_due(self.sim.control());
            if self.has_failed() || self.sim.now() >= end {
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
        let nodes = self.server_names().len() + self.clients.len();
        for node in (0..nodes as u32).map(NodeId) {
            let polls = self.sim.polls(node);
            self.record.report(Fact::Polled { node: self.monitor.member(node), polls });
        }
        let mut servers = (0..self.servers.names().len() as u32).map(NodeId);
        let all_run = servers.all(|node| self.sim.control().is_up(node) || !self.sim.has_booted(node));
        if let Some(since) = self.monitor.quiet_since().filter(|_| all_run) {
            self.record.report(Fact::Quiet { since });
        }
    }

    /// Starts the liveness phase: heals all faults and restarts the nodes that are down.
    fn heal(&mut self) {
        if self.has_failed() {
            return;
        }
        self.monitor.stop_faults();
        let servers = (0..self.servers.names().len() as u32).map(NodeId);
        self.counts = servers.map(|node| self.sim.control().counts(node)).collect();
        self.servers.upgrades.iter().for_each(|upgrades| upgrades.install_everywhere());
        self.sim.heal();
        // A server refuses another server's disk, so replace swapped disks with empty ones.
        for node in self.monitor.swapped() {
            self.sim.apply(&Fault::Empty { node, restart_ms: Some(0) }).expect("the node was added");
        }
        self.chunk_servers.finish_rack_change(&mut self.sim);
        // Reinstall the wire version that all nodes support.
        for node in self.monitor.version_changed() {
            let common = Fault::Version { node, wire_version: WIRE_VERSION, restart_ms: Some(0) };
            self.sim.apply(&common).expect("the node was added");
        }
        let names = self.server_names().into_iter();
        let clients = (1..=self.clients.len()).map(|number| format!("client-{number}"));
        for node in names.chain(clients).filter(|name| self.has_booted(name)) {
            self.sim.apply(&Fault::Restart { node }).expect("the node was added");
        }
        let now = self.sim.now();
        self.record.report(Fact::Healed);
        self.run_until(now + STARTING_MAX);
        self.follow_remedies();
        self.revive_if_needed();
        self.finish_removals();
        self.finish_groups();
        // Booting takes a scheduler step. The final check must run in the new incarnation.
        self.run_until(now + PROGRESS_MAX);
        for (node, client) in &self.clients {
            let env = self.sim.env(*node);
            self.sim.spawn(*node, "look around", client.clone().final_check(env));
        }
    }

    /// False for a spare that was never started, and so is not part of the cluster.
    fn has_booted(&self, name: &str) -> bool {
        self.sim.node(name).is_some_and(|node| self.sim.has_booted(node))
    }

    /// Completes the operator's interrupted server removals.
    fn finish_removals(&mut self) {
        let Some((node, _)) = self.clients.first().filter(|_| self.servers.have_spares()) else { return };
        let (operator, env) = (self.operator.clone(), self.sim.env(*node));
        self.sim.spawn(*node, "operator", async move { operator.finish(env).await });
    }

    /// Applies the remedy named in a server's startup error. The remedy must work.
    fn follow_remedies(&mut self) {
        for name in self.server_names() {
            let node = self.sim.node(&name).expect("the node was added");
            // All disks are back in place. A disk that another server has claimed is lost.
            let remedies = ["empty the data directory", "point each server at its own"];
            let halted = self.sim.halted(node);
            if halted.is_some_and(|reason| remedies.iter().any(|remedy| reason.contains(remedy))) {
                let remedy = Fault::Empty { node: name, restart_ms: Some(0) };
                self.sim.apply(&remedy).expect("the node was added");
            }
        }
    }

    /// Starts the dead servers again if a survivor has an uncertain log tail. By design it waits for all voters.
    fn revive_if_needed(&mut self) {
        let dead = self.servers.dead(&self.sim);
        if !dead.is_empty() && self.monitor.has_uncertain_tail() {
            probe!("dead servers are revived");
            dead.into_iter().for_each(|node| self.sim.revive(node));
        }
    }

    /// Waits until all replicas have applied the last changes and the resulting garbage is collected: a
    /// heartbeat or two, plus one maintenance round. Also waits for orphans to be collected, which creates
    /// more garbage, unless an abandoned session may hold them. Clients that an outage has delayed may still make
    /// garbage, so the time limit starts at their last reply.
    fn wait_for_replicas(&mut self) -> Vec<FinalReplica> {
        let mut progress_at = self.sim.now();
        let mut orphans_before = usize::MAX;
        // The count of replies at the last check, if a client was still at work then.
        let mut replies_before = None;
        let clients_latest = progress_at + CLIENTS_MAX;
        // With one entry per round trip, a follower falls behind a long workload and needs time in proportion.
        let is_throttled =
            self.plan.knobs.message_bytes_max == 1 && self.plan.knobs.inflight_messages_max == 1;
        let mut lag_before = 0;
        loop {
            let is_resolved = self.are_transactions_over();
            let replicas = self.servers.inspect(&mut self.sim);
            // The leader may commit entries of its own during the inspection.
            let last = |group| self.record.judge(|judge| judge.log(group).last());
            let expected = self.replicas_expected();
            let (now, all) = (self.sim.now(), replicas.len() == expected);
            let caught_up = |replica: &FinalReplica| {
                replica.applied >= last(replica.group)
                    && replica.tree.garbage.is_empty()
                    && replica.tree.hidden.is_empty()
            };
            let orphans = replicas.iter().map(|replica| replica.tree.orphans().count()).sum();
            if orphans < orphans_before {
                (orphans_before, progress_at) = (orphans, now);
            }
            let replies = self.record.acknowledged();
            let lag: u64 =
                replicas.iter().map(|replica| last(replica.group).saturating_sub(replica.applied)).sum();
            let catches_up = is_throttled && lag > 0 && lag < lag_before;
            lag_before = lag;
            if (catches_up || replies_before.is_some_and(|before| before < replies)) && now < clients_latest {
                progress_at = now;
            }
            replies_before = (!self.are_clients_idle()).then_some(replies);
            let collecting =
                orphans > 0 && replicas.iter().all(|replica| self.clients_own_all_sessions(replica));
            let is_stable = |replica: &FinalReplica| unfinished_change(&replica.members, &replicas).is_none();
            let converged =
                all && is_resolved && replicas.iter().all(|replica| caught_up(replica) && is_stable(replica));
            // Orphans left by then count as leaked. Lagging replicas still get their full time.
            let given_up = now >= progress_at + COLLECTING_MAX;
            let converge_max = CONVERGE_MAX + Duration::from_millis(self.plan.knobs.data.grace_ms);
            let wait_max = if collecting { COLLECTING_MAX + converge_max } else { converge_max };
            let done = converged && (!collecting || given_up);
            if done || now >= progress_at + wait_max || self.has_failed() {
                return replicas;
            }
            self.run_until(now + CONVERGE_STEP);
        }
    }

    /// With several groups, a call may hang while all groups answer others. So it gets the time to exceed its limit.
    fn wait_for_calls(&mut self) {
        let is_answered =
            |judge: &mut Judge| judge.history().operations().iter().all(|call| call.ended().is_some());
        if self.plan.topology.groups > 1 {
            self.wait_until(PROGRESS_MAX + CONVERGE_STEP, CONVERGE_STEP, |run| run.record.judge(is_answered));
        }
    }

    fn are_transactions_over(&mut self) -> bool {
        let is_over =
            |state: &State| state.intents().next().is_none() && state.commit_records().next().is_none();
        self.plan.topology.groups == 1
            || self.servers.copies(&mut self.sim).iter().all(|(.., state)| is_over(state))
    }

    fn are_clients_idle(&self) -> bool {
        self.clients.iter().all(|(_, client)| client.is_idle())
    }

    fn clients_own_all_sessions(&self, replica: &FinalReplica) -> bool {
        let held: Vec<_> = self.clients.iter().filter_map(|(_, client)| client.session()).collect();
        replica.tree.sessions.iter().all(|session| held.contains(session))
    }

    /// If the run has chunk servers, waits until the clients finish their steps and write-back ends.
    fn wait_for_clients(&mut self) {
        if self.chunk_servers.is_empty() {
            return;
        }
        self.wait_until(CLIENTS_MAX, PARTS_CONVERGE_STEP, Self::are_clients_idle);
        self.run_until(self.sim.now() + WRITE_BACK_MAX);
        self.stop_compactors();
        self.wait_for_map_retries();
    }

    /// Waits until no commit meets the limit of map memory any more. Write sets time out one after another, and each
    /// attempt leaves new parts to delete.
    fn wait_for_map_retries(&mut self) {
        let mut denials = 0;
        self.wait_until(MAP_RETRIES_MAX, MAP_RETRY_GAP_MAX, |run| {
            let before = std::mem::replace(&mut denials, run.record.map_denials());
            denials == before
        });
    }

    /// Stops compaction, so that the state is stable during the final checks.
    fn stop_compactors(&mut self) {
        let Some(compactors) = self.compactors.clone() else { return };
        compactors.stop();
        self.wait_until(COMPACTORS_MAX, CONVERGE_STEP, |_| compactors.have_stopped());
    }

    /// Returns the final state of the replicas and chunk servers. Data held by a session may be deleted after
    /// the parts have converged, so this repeats until both agree.
    fn converge(&mut self) -> (Vec<FinalReplica>, Vec<FinalChunkServer>) {
        let latest = self.sim.now() + PARTS_CONVERGE_MAX;
        loop {
            let stored = self.wait_for_parts(latest);
            let replicas = self.wait_for_replicas();
            let late = self.has_failed() || self.sim.now() >= latest;
            if late || stored.is_empty() || parts_match(&replicas, &stored) {
                return (replicas, stored);
            }
        }
    }

    /// Waits until `latest` at most for repair, garbage collection and scrubbing. Returns each server's
    /// parts.
    fn wait_for_parts(&mut self, latest: Instant) -> Vec<FinalChunkServer> {
        let Some((node, _)) = self.clients.first().filter(|_| !self.chunk_servers.is_empty()) else {
            return Vec::new();
        };
        let node = *node;
        while !self.has_failed() {
            let late = self.sim.now() >= latest;
            let listed = self.chunk_servers.inspect(&mut self.sim, node, Depth::Inventory);
            if late || self.parts_converged(&listed) {
                let bytes = self.chunk_servers.inspect(&mut self.sim, node, Depth::Bytes);
                if late || self.parts_converged(&bytes) {
                    return bytes;
                }
            }
            self.run_until(self.sim.now() + PARTS_CONVERGE_STEP);
        }
        Vec::new()
    }

    fn parts_converged(&mut self, stored: &[FinalChunkServer]) -> bool {
        let replicas = self.servers.inspect(&mut self.sim);
        stored.len() == self.chunk_servers.in_service().len() && parts_match(&replicas, stored)
    }

    /// Reports each replica's snapshots. Waits first if a replica may be replacing its snapshot.
    fn check_snapshots(&mut self) {
        // Only an idle replica keeps its snapshot while we read those of all the others.
        self.wait_until(CLIENTS_MAX, PARTS_CONVERGE_STEP, Self::are_clients_idle);
        let latest = self.sim.now() + CONVERGE_MAX;
        let mut found = self.servers.snapshots(&mut self.sim);
        while !self.has_failed()
            && self.sim.now() < latest
            && found.iter().any(|(.., stored)| stored.defect(false).is_some())
        {
            self.run_until(self.sim.now() + PARTS_CONVERGE_STEP);
            found = self.servers.snapshots(&mut self.sim);
        }
        for (group, node, stored) in &found {
            self.record.report_in(*group, Fact::Snapshots { node: *node, stored });
        }
    }

    /// The first client reads every file, as a fresh mount would.
    fn read_all_files(&mut self) {
        let Some((node, client)) = self.clients.first().cloned() else { return };
        if self.has_failed() || self.chunk_servers.is_empty() {
            return;
        }
        let env = self.sim.env(node);
        let finished = self.sim.run(node, FINAL_READ_MAX, client.read_all_files(env));
        if finished != Some(true) {
            // Lost data must produce an error, not a hang.
            let file = InodeId::ROOT;
            let what = "the final read of all files did not finish in time";
            let fact = Fact::Unreadable { client: 0, file, what, promised: true, lost: false, last: true };
            self.record.report(fact);
        }
    }

    /// Permanently stops as many chunk servers as the data tolerates, then reads all files again.
    fn lose_servers(&mut self) {
        let mut names = self.chunk_servers.in_service();
        if self.has_failed() || self.plan.budget == FaultBudget::Beyond || names.is_empty() {
            return;
        }
        for number in 0..self.tolerated_losses() as u64 {
            let lost = random::once(self.plan.seed, "server lost in the end", 0, number) % names.len() as u64;
            let node = names.remove(lost as usize);
            self.sim.apply(&Fault::Crash { node, restart_ms: None }).expect("the node was added");
        }
        self.read_all_files();
    }

    /// How many server losses every slice tolerates, now that none is under-replicated.
    fn tolerated_losses(&mut self) -> usize {
        let replicas = self.servers.inspect(&mut self.sim);
        let slices = replicas.iter().filter(|replica| replica.serving).flat_map(|replica| &replica.slices);
        slices.map(|info| usize::from(info.class.parity())).min().unwrap_or(1)
    }

    fn judge(&mut self, replicas: &[FinalReplica], stored: &[FinalChunkServer]) -> Option<Violation> {
        self.record.violation().or_else(|| {
            let alive =
                (self.plan.topology.servers as usize).saturating_sub(self.servers.dead(&self.sim).len());
            let serving = if self.plan.budget == FaultBudget::Within { alive } else { 0 };
            let at = self.sim.now();
            self.record.judge(|judge| judge.finish(at, replicas, stored, serving)).into_iter().next()
        })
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
        let clients = (1..=self.clients.len() as u32).map(NodeName::Client);
        RunTrace {
            history,
            members: servers.chain(chunk_servers).chain(clients).collect(),
            lines: recorder.finish(),
            turns: lines.iter().map(ToString::to_string).collect(),
            end: self.sim.now(),
        }
    }
}

fn parts_match(replicas: &[FinalReplica], stored: &[FinalChunkServer]) -> bool {
    if replicas.iter().any(|replica| replica.group != replicas[0].group) {
        return union(replicas).is_none_or(|whole| find_mismatch(&whole, stored).is_none());
    }
    let mut serving = replicas.iter().filter(|replica| replica.serving);
    serving.all(|replica| find_mismatch(replica, stored).is_none())
}
