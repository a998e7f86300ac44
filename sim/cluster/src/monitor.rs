//! Monitors a run: forwards events to the judge, tracks the leader and advances the fault schedule. Checks
//! nothing itself.

use super::record::RunRecord;
use super::schedule::{Due, FaultSchedule, Roles};
use crate::trace::{Line, LineKind};
use mooseng_core::event::Event;
use mooseng_core::id::GroupId;
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_core::time::Instant;
use mooseng_sim_machine::{Control, Fault, MachineEvent, NodeId, SimEvent, TimedEvent, lock};
use mooseng_sim_oracle::history::{Committed, RequestId};
use mooseng_sim_oracle::upgrades::UpgradeFact;
use mooseng_sim_oracle::{Down, Fact};
use mooseng_sim_plan::{Harm, Milestone, NodeName, Plan, harm};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

pub(super) struct Monitor {
    pub(super) record: Arc<RunRecord>,
    inner: Mutex<MonitorState>,
    is_tracing: bool,
    /// The restart after a fault would start a host against the operator's will.
    skips_stopped_nodes: bool,
}

#[derive(Default)]
struct MonitorState {
    schedule: FaultSchedule,
    roles: Roles,
    chunk_servers: u32,
    /// Active faults, except those that only take one node down.
    active_faults: u32,
    /// Faults that still have an effect, except that a node is down.
    lasting_faults: u32,
    /// When a fault last began or ended, or a node started or stopped.
    disturbed_at: Instant,
    elections: u64,
    /// Nodes whose disks were permanently swapped.
    swapped: BTreeSet<String>,
    /// During a temporary swap: whose disk each of the two nodes has.
    disk_owners: BTreeMap<String, String>,
    /// Nodes whose wire version was changed.
    version_changed: BTreeSet<String>,
    /// Running replicas that cannot yet rule out that their log lost its tail.
    uncertain: BTreeSet<(NodeName, GroupId)>,
    /// A replica has taken a snapshot, and so may have dropped log entries.
    has_compacted: bool,
    healed: bool,
    /// Empty unless the run is traced.
    file_operations: Vec<Line>,
    /// The gateways, the metaloggers with their watcher, and all nodes outside the first region.
    regional_names: BTreeMap<NodeId, NodeName>,
    /// The monitors of the other regions, by their first node.
    regions: BTreeMap<NodeId, Arc<Monitor>>,
}

/// A traced file operation. It ends when this is dropped.
pub(super) struct FileOperationGuard<'a> {
    monitor: &'a Monitor,
    index: usize,
}

impl Drop for FileOperationGuard<'_> {
    fn drop(&mut self) {
        let now = self.monitor.record.now();
        if let LineKind::File { ended, .. } = &mut self.monitor.lock().file_operations[self.index].what {
            *ended = Some(now);
        }
    }
}

impl Monitor {
    pub(super) fn new(
        record: Arc<RunRecord>,
        schedule: FaultSchedule,
        roles: Roles,
        plan: &Plan,
        is_tracing: bool,
    ) -> Self {
        let chunk_servers = plan.topology.chunk_servers;
        let inner = MonitorState { schedule, roles, chunk_servers, ..MonitorState::default() };
        Self { record, inner: Mutex::new(inner), is_tracing, skips_stopped_nodes: plan.workloads.hosts }
    }

    fn lock(&self) -> MutexGuard<'_, MonitorState> {
        lock(&self.inner)
    }

    pub(super) fn elections(&self) -> u64 {
        self.lock().elections
    }

    pub(super) fn leading_servers(&self) -> usize {
        self.lock().roles.leading_servers()
    }

    /// The metadata server that the root group elected last.
    pub(super) fn leader(&self) -> Option<u32> {
        self.leader_of(GroupId::ROOT)
    }

    pub(super) fn leader_of(&self, group: GroupId) -> Option<u32> {
        self.lock().roles.leader(group).map(|index| index as u32 + 1)
    }

    pub(super) fn swapped(&self) -> BTreeSet<String> {
        self.lock().swapped.clone()
    }

    pub(super) fn version_changed(&self) -> BTreeSet<String> {
        self.lock().version_changed.clone()
    }

    pub(super) fn has_uncertain_tail(&self) -> bool {
        !self.lock().uncertain.is_empty()
    }

    pub(super) fn has_compacted(&self) -> bool {
        self.lock().has_compacted
    }

    /// Since when no fault has been active, if none is now.
    pub(super) fn quiet_since(&self) -> Option<Instant> {
        let inner = self.lock();
        (inner.lasting_faults == 0).then_some(inner.disturbed_at)
    }

    /// When each fault of the plan became due, if it did.
    pub(super) fn due_times(&self) -> Vec<Option<Instant>> {
        self.lock().schedule.due_times.clone()
    }

    /// When the next fault is due.
    pub(super) fn next(&self) -> Option<Instant> {
        self.lock().schedule.next()
    }

    pub(super) fn is_tracing(&self) -> bool {
        self.is_tracing
    }

    /// Traces a file operation of client `client` (from 0), which the history does not hold.
    pub(super) fn trace_file(&self, client: usize, text: &dyn Display) -> Option<FileOperationGuard<'_>> {
        if !self.is_tracing {
            return None;
        }
        let (at, who) = (self.record.now(), Some(NodeName::Client(client as u32 + 1)));
        let lines = &mut self.lock().file_operations;
        lines.push(Line { at, who, what: LineKind::File { text: text.to_string(), ended: None } });
        Some(FileOperationGuard { monitor: self, index: lines.len() - 1 })
    }

    /// Adds a workload's own line to the trace, if the run has one.
    pub(super) fn trace_note(&self, node: NodeName, text: impl FnOnce() -> String) {
        if self.is_tracing {
            let what = LineKind::Event(SimEvent::Logic(Event::Info(text())));
            let line = Line { at: self.record.now(), who: Some(node), what };
            self.lock().file_operations.push(line);
        }
    }

    pub(super) fn file_operations(&self) -> Vec<Line> {
        self.lock().file_operations.clone()
    }

    /// Whether the safety phase has ended.
    pub(super) fn is_healed(&self) -> bool {
        self.lock().healed
    }

    pub(super) fn replace_faults(&self, schedule: FaultSchedule) -> FaultSchedule {
        std::mem::replace(&mut self.lock().schedule, schedule)
    }

    /// Stops injecting faults.
    pub(super) fn stop_faults(&self) {
        let mut inner = self.lock();
        inner.schedule.close();
        inner.healed = true;
    }

    /// Injects or arms the faults that are due.
    pub(super) fn inject_due(&self, control: &Control) {
        let due = {
            let inner = &mut *self.lock();
            inner.schedule.take(control.now(), &inner.roles)
        };
        let is_up = |name: &&str| control.node(name).is_some_and(|node| control.is_up(node));
        for due in due {
            // Plan validation has already rejected unknown nodes.
            let _ = match due {
                Due::Inject(fault) if self.skips_stopped_nodes && !fault.nodes().iter().all(is_up) => {
                    continue;
                }
                Due::Inject(fault) => control.apply(&fault),
                Due::Arm(trigger) => control.arm(trigger),
            };
        }
    }

    /// Records that a client received the reply to a change.
    pub(super) fn answered(&self) {
        self.on_milestone(Milestone::Answered, None, self.record.now());
    }

    fn on_milestone(&self, milestone: Milestone, node: Option<NodeName>, now: Instant) {
        let inner = &mut *self.lock();
        if inner.healed || !inner.schedule.awaits(milestone) {
            return;
        }
        let node = node.map(|member| member.to_string());
        if inner.schedule.on_milestone(milestone, node.as_deref(), now) {
            self.record.wake();
        }
    }

    /// Passes the events of the nodes from `first` on to another monitor, which numbers them from 0.
    pub(super) fn add_region(&self, first: NodeId, monitor: Arc<Self>) {
        lock(&self.record.regions).push(monitor.record.clone());
        self.lock().regions.insert(first, monitor);
    }

    pub(super) fn add_regional_name(&self, node: NodeId, name: NodeName) {
        self.lock().regional_names.insert(node, name);
    }

    pub(super) fn regional_names(&self) -> Vec<NodeName> {
        self.lock().regional_names.values().copied().collect()
    }

    fn region_of(&self, node: NodeId) -> Option<(Arc<Self>, NodeId)> {
        let inner = self.lock();
        if inner.regional_names.get(&node).copied().is_some_and(is_bystander) {
            return None;
        }
        let (first, monitor) = inner.regions.range(..=node).next_back()?;
        Some((monitor.clone(), NodeId(node.0 - first.0)))
    }

    /// Reports the work of the servers outside the first region to their own judges.
    pub(super) fn report_regional_work(&self, control: &Control) {
        let nodes = Vec::from_iter(self.lock().regional_names.keys().copied());
        for node in nodes {
            if let Some((monitor, own)) = self.region_of(node) {
                monitor
                    .record
                    .report(Fact::Worked { node: monitor.member(own), work: control.take_work(node) });
            }
        }
    }

    /// Handles an event from the simulator.
    pub(super) fn observe(&self, observation: &TimedEvent) {
        if let Some((monitor, node)) = observation.node.and_then(|node| self.region_of(node)) {
            return monitor.observe(&TimedEvent { node: Some(node), ..observation.clone() });
        }
        let at = observation.time;
        let member = observation.node.map(|node| self.member(node));
        match (&observation.event, member) {
            (_, Some(member)) if is_bystander(member) => {}
            (SimEvent::Machine(MachineEvent::Fault(fault) | MachineEvent::FaultOver(fault)), _)
                if fault.nodes().iter().any(|name| name.parse().is_ok_and(is_bystander)) => {}
            (SimEvent::Logic(event), Some(member)) => self.on_logic_event(at, member, event),
            (SimEvent::Machine(event), member) => self.on_machine_event(at, member, event),
            _ => {}
        }
    }

    /// Metadata servers were added to the machine first, then chunk servers, then clients.
    pub(super) fn member(&self, node: NodeId) -> NodeName {
        let inner = self.lock();
        if let Some(name) = inner.regional_names.get(&node) {
            return *name;
        }
        let servers = inner.roles.servers.len() as u32;
        let before_clients = servers + inner.chunk_servers;
        match node.0 {
            number if number < servers => NodeName::Server(number + 1),
            number if number < before_clients => NodeName::Chunk(number - servers + 1),
            number => NodeName::Client(number - before_clients + 1),
        }
    }

    fn on_logic_event(&self, at: Instant, node: NodeName, event: &Event) {
        if let Event::Applied { group, index, term, request, .. } = event {
            let request = request.map(|(session, sequence)| RequestId { session, sequence });
            let entry = Committed { term: *term, request, outcome: None };
            self.record.check(|judge| judge.committed(at, *group, *index, &entry));
            if let NodeName::Server(number) = node
                && self.lock().roles.leads(*group, number as usize - 1)
            {
                lock(&self.record.served).insert(*group, *index);
            }
        }
        if let Event::Recovered { group, waits: true, .. } = event {
            self.lock().uncertain.insert((node, *group));
        }
        if let Event::Cleared { group, .. } | Event::Fenced { group, .. } = event {
            self.lock().uncertain.remove(&(node, *group));
        }
        if let Event::SnapshotTaken { .. } = event {
            self.lock().has_compacted = true;
        }
        if let Event::MapsFull { .. } = event {
            self.record.count_map_denial();
        }
        if let Event::WriteBackFailed { file, .. } = event {
            self.record.write_back_failed(*file);
        }
        self.record.check(|judge| judge.event(at, node, event));
        self.track_election(node, event);
        if matches!(event, Event::Members { .. }) && self.leader().map(NodeName::Server) == Some(node) {
            self.on_milestone(Milestone::LeaderMembers, Some(node), at);
        }
        if let Some(milestone) = milestone(event) {
            self.on_milestone(milestone, Some(node), at);
        }
    }

    fn track_election(&self, node: NodeName, event: &Event) {
        let (Event::Elected { group, term, .. }, NodeName::Server(number)) = (event, node) else { return };
        let inner = &mut *self.lock();
        inner.elections += 1;
        inner.roles.elected(*group, *term, number as usize - 1);
    }

    fn on_machine_event(&self, at: Instant, node: Option<NodeName>, event: &MachineEvent) {
        self.track_quiet(at, event);
        if let MachineEvent::Crashed | MachineEvent::Killed | MachineEvent::Halted { .. } = event {
            self.lock().uncertain.retain(|(other, _)| Some(*other) != node);
        }
        if let (MachineEvent::Halted { reason }, Some(node)) = (event, node) {
            self.record.check(|judge| judge.observe(at, Fact::Upgrade(UpgradeFact::Halted { node, reason })));
        }
        let went_down = |how| node.map(|node| Fact::WentDown { node, how });
        let fact = match event {
            MachineEvent::Crashed | MachineEvent::Killed => went_down(Down::Crashed),
            MachineEvent::Halted { .. } => went_down(Down::Halted),
            MachineEvent::Paused | MachineEvent::Suspended => went_down(Down::Paused),
            MachineEvent::Booted { .. } | MachineEvent::Resumed | MachineEvent::Woke => {
                node.map(|node| Fact::CameUp { node })
            }
            MachineEvent::Fault(fault) => {
                self.report_disk_fault(at, fault);
                if let Some(fact) = impairment(fault) {
                    self.record.check(|judge| judge.observe(at, fact));
                }
                self.began(fault)
            }
            MachineEvent::FaultOver(fault) => self.ended(fault),
            MachineEvent::Struck { .. } => Some(Fact::FaultBegan { excuses: true }),
            MachineEvent::Healed => {
                self.lock().active_faults = 0;
                Some(Fact::FaultsOver)
            }
            MachineEvent::Probe(_) => {
                self.on_milestone(Milestone::Probe, node, at);
                None
            }
            MachineEvent::Finished | MachineEvent::Triggered(_) => None,
        };
        let Some(fact) = fact else { return };
        // The run kills the processes that have formatted the disks.
        let is_setup = matches!(event, MachineEvent::Killed) && self.lock().elections == 0;
        if matches!(fact, Fact::FaultBegan { .. } | Fact::WentDown { .. }) && !is_setup {
            self.record.on_fault();
        }
        self.record.check(|judge| judge.observe(at, fact));
    }

    fn track_quiet(&self, at: Instant, event: &MachineEvent) {
        let inner = &mut *self.lock();
        match event {
            MachineEvent::Probe(_) | MachineEvent::Finished => return,
            MachineEvent::Fault(fault) if !is_instantaneous(fault) => inner.lasting_faults += 1,
            MachineEvent::FaultOver(_) => inner.lasting_faults = inner.lasting_faults.saturating_sub(1),
            MachineEvent::Healed => inner.lasting_faults = 0,
            _ => {}
        }
        inner.disturbed_at = at;
    }

    /// Reports to the judge if the fault may destroy synced data on its servers.
    fn report_disk_fault(&self, at: Instant, fault: &Fault) {
        let silent = match harm(fault) {
            Harm::None => return,
            Harm::Damaged => false,
            Harm::Undetectable => true,
        };
        let (named, owners) = (fault.nodes(), self.lock().disk_owners.clone());
        let lenders = named.iter().filter_map(|name| owners.get(*name)).map(String::as_str);
        for node in named.iter().copied().chain(lenders).filter_map(|name| name.parse().ok()) {
            self.record.check(|judge| judge.observe(at, Fact::DiskFault { node, silent }));
        }
    }

    fn began(&self, fault: &Fault) -> Option<Fact<'static>> {
        match classify(fault) {
            FaultClass::Lifecycle => None,
            FaultClass::Outage(node, how) => Some(Fact::WentDown { node, how }),
            FaultClass::Other => {
                if let Fault::SwapDisks { left, right, for_ms: None, .. } = fault {
                    self.lock().swapped.extend([left.clone(), right.clone()]);
                }
                if let Fault::SwapDisks { left, right, for_ms: Some(_), .. } = fault {
                    self.lock()
                        .disk_owners
                        .extend([(left.clone(), right.clone()), (right.clone(), left.clone())]);
                }
                if let Fault::Version { node, .. } = fault {
                    self.lock().version_changed.insert(node.clone());
                }
                self.lock().active_faults += 1;
                Some(Fact::FaultBegan { excuses: excuses(fault) })
            }
        }
    }

    fn ended(&self, fault: &Fault) -> Option<Fact<'static>> {
        match classify(fault) {
            FaultClass::Lifecycle => None,
            FaultClass::Outage(node, _) => Some(Fact::CameUp { node }),
            FaultClass::Other => {
                let mut inner = self.lock();
                if let Fault::SwapDisks { left, right, .. } = fault {
                    inner.disk_owners.retain(|node, _| node != left && node != right);
                }
                inner.active_faults = inner.active_faults.saturating_sub(1);
                (inner.active_faults == 0).then_some(Fact::FaultsOver)
            }
        }
    }
}

/// The judge never learns what happens to these nodes, so that it excuses nothing.
fn is_bystander(node: NodeName) -> bool {
    matches!(node, NodeName::Logger(_) | NodeName::Watcher)
}

/// How the oracles classify a fault.
enum FaultClass {
    /// The machine reports the node's new state in a separate event.
    Lifecycle,
    Outage(NodeName, Down),
    Other,
}

fn classify(fault: &Fault) -> FaultClass {
    let outage =
        |node: &str, how| node.parse().map_or(FaultClass::Other, |node| FaultClass::Outage(node, how));
    match fault {
        Fault::Crash { .. }
        | Fault::Die { .. }
        | Fault::Kill { .. }
        | Fault::Restart { .. }
        | Fault::Pause { .. }
        | Fault::Suspend { .. } => FaultClass::Lifecycle,
        Fault::Isolate { node, .. } => outage(node, Down::CutOff),
        Fault::DiskStall { node, for_ms: HANG_MS_MIN.. } => outage(node, Down::DiskHung),
        _ => FaultClass::Other,
    }
}

fn impairment(fault: &Fault) -> Option<Fact<'static>> {
    let (Fault::DropLarge { node, .. } | Fault::DiskSlow { node, .. } | Fault::Cut { source: node, .. }) =
        fault
    else {
        return None;
    };
    Some(Fact::Impaired { node: node.parse().ok()?, lasts: Duration::from_millis(fault.lasts_ms()?) })
}

/// Has the fault done all its harm once it is injected? Any other lasts until its end, or until healing.
fn is_instantaneous(fault: &Fault) -> bool {
    matches!(
        fault,
        Fault::Crash { .. }
            | Fault::Kill { .. }
            | Fault::Restart { .. }
            | Fault::Empty { .. }
            | Fault::BitRot { .. }
            | Fault::Reset { .. }
    )
}

/// A disk stall up to this long must not cause a leader change.
const STALL_MS_MAX: u64 = 200;
/// A disk stall of this length is a failure of its server.
const HANG_MS_MIN: u64 = 9_000;

/// Whether the fault justifies a leader change.
fn excuses(fault: &Fault) -> bool {
    !matches!(fault, Fault::DiskStall { for_ms, .. } if *for_ms <= STALL_MS_MAX)
}

fn milestone(event: &Event) -> Option<Milestone> {
    Some(match event {
        Event::Voted { .. } => Milestone::Voted,
        Event::Acknowledged { .. } => Milestone::Acknowledged,
        Event::Elected { .. } => Milestone::Elected,
        Event::SteppedDown { .. } => Milestone::SteppedDown,
        Event::HandingOver { .. } => Milestone::HandingOver,
        Event::Recovered { .. } => Milestone::Recovered,
        Event::Applied { .. } => Milestone::Applied,
        Event::SnapshotTaken { .. } => Milestone::SnapshotTaken,
        Event::SnapshotInstalled { .. } => Milestone::SnapshotInstalled,
        Event::Members { .. } => Milestone::Members,
        Event::Fenced { .. } => Milestone::Fenced,
        Event::Cleared { .. }
        | Event::Committed { .. }
        | Event::LeaseRead { .. }
        | Event::WriteBackFailed { .. }
        | Event::SessionEnded { .. }
        | Event::DiskSpace { .. }
        | Event::DiskStalled { .. }
        | Event::MapsFull { .. }
        | Event::SnapshotFetchFailed { .. }
        | Event::Info(_)
        | Event::Note(_) => return None,
    })
}
