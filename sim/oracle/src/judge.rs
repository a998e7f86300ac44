//! Runs all oracles behind one interface, and owns the history and the logs that they share.

use super::scope::Scoped;
use crate::history::{CallInput, CommitLog, CommitLogs, Committed, Ending, History, Owners, RequestId};
use crate::{
    Fact, FinalChunkServer, FinalReplica, FinalState, Observation, Oracle, Violation, bounded, capacity,
    catch_up, close_to_open, contents, data, drains, durable, early_repair, evictions, exactly_once,
    failover, fsynced, gone, incarnations, invented, kept, leaders, linearizable, live_bytes, locks,
    log_tail, long_steps, members, mounts, needless_repair, open_files, parts, progress, promises, racks,
    renewed, repair_order, replicas, reported, restarts, rights, scope, sessions, snapshots, space, spin,
    state, steady, times, timestamps, tree, voters, writes_resume,
};
use mooseng_core::event::Event;
use mooseng_core::extent::EXTENT_BYTES;
use mooseng_core::id::GroupId;
use mooseng_core::level::Level;
use mooseng_core::namespace::{Caller, LINKS_MAX, Outcome};
use mooseng_core::time::Instant;
use mooseng_sim_model::ModelLimits;
use mooseng_sim_model::contents::{ContentModel, SeenRead};
use mooseng_sim_plan::{Action, FaultLevel, NodeName, Plan};
use std::collections::BTreeSet;
use std::time::Duration;

/// The limit that G6 guarantees.
const FAILOVER_MAX: Duration = Duration::from_secs(1);

/// The oracles that need no history of calls, and make no assumption about the members of the cluster.
const OF_SCRIPTED_RUNS: [&str; 8] =
    ["bounded", "leaders", "long-steps", "racks", "replicas", "rights", "slots", "timestamps"];

/// The parameters of a run that the oracles depend on.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RunSettings {
    /// The limits on link counts and inode numbers.
    pub limits: ModelLimits,
    /// How many extents the files of a group may have.
    pub extents_max: u64,
    /// Max changes in flight in one session. Both the client and the leader limit them.
    pub window: u64,
    pub servers: u32,
    pub groups: u32,
    /// How many of the groups the operator adds.
    pub added_groups: u32,
    pub clients: usize,
    /// How soon a new leader must serve. `None` if the run's settings guarantee no limit.
    pub failover_max: Option<Duration>,
    /// Whether the leader must stay the same until a fault justifies an election.
    pub steady: bool,
    /// Whether the cluster must work around an impaired node in time.
    pub times_impairment: bool,
    pub fault_level: FaultLevel,
    /// How long a call may take if no server replies.
    pub call_max: Duration,
    pub session_lifetime: Duration,
    /// How soon after healing every call must get a reply.
    pub progress_max: Duration,
    /// How many task polls a node may use above its sustained rate.
    pub poll_burst_max: u64,
    /// Histories of up to this many operations also get a linearizability search, in addition to the check of
    /// the commit order.
    pub search_max: usize,
    /// Whether the clients are mounts, whose calls the history does not record.
    pub mounts: bool,
    /// Whether scripts with their own oracles take the place of the clients' steps.
    pub is_scripted: bool,
    pub clocks_within_bound: bool,
    /// Whether only faults can delay a call: the machine is calm, and no limit is tight.
    pub calm: bool,
    /// Whether servers swap disks for a while, so that a fault on one server may damage another's disk.
    pub swaps_disks: bool,
    /// How long a chunk server must be silent until its parts are rebuilt.
    pub lost_after: Duration,
    pub cache_lease: Duration,
    pub chunk_servers: usize,
    /// Whether all faults hit only chunk servers, without filling a disk.
    pub only_chunk_outages: bool,
    /// How long a voter must be silent until the leader may remove it.
    pub voter_dead_after: Duration,
    /// The metadata servers that the operator may remove.
    pub retiring: BTreeSet<NodeName>,
    /// The groups whose replicas the operator may move.
    pub placed: BTreeSet<GroupId>,
    /// The format level before an upgrade, if the run has one.
    pub old_level: Option<Level>,
    /// How long a client's step may take during that upgrade.
    pub pause_max: Option<Duration>,
}

impl RunSettings {
    /// Derives the settings from a plan. Fast failover is guaranteed only with default settings, under normal
    /// conditions, and with enough servers to elect another leader.
    pub fn of(plan: &Plan) -> Self {
        // A membership change may remove the leader.
        let fixed_members = plan.topology.spares == 0;
        let promised = plan.is_ordinary() && plan.topology.servers >= 3 && fixed_members;
        let retiring = plan.clients.iter().flatten().filter_map(|step| match step.action {
            Action::RemoveServer { server } => Some(NodeName::Server(server)),
            _ => None,
        });
        Self {
            limits: ModelLimits {
                links_max: plan.knobs.links_max,
                numbers_max: (1 << 44) - plan.knobs.inode_start,
            },
            extents_max: plan.knobs.extent_bytes_max / EXTENT_BYTES,
            window: u64::from(plan.knobs.client_window.min(plan.knobs.cached_replies_max)),
            servers: plan.topology.servers,
            groups: plan.topology.groups,
            added_groups: plan.topology.groups - plan.first_groups(),
            clients: plan.clients.len(),
            poll_burst_max: spin::burst_max(plan.operations()),
            failover_max: promised.then_some(FAILOVER_MAX),
            mounts: plan.topology.mounts,
            is_scripted: plan.workloads.is_scripted(),
            clocks_within_bound: plan.clocks_within_bound(),
            calm: Plan { faults: Vec::new(), ..plan.clone() }.is_calm(),
            swaps_disks: plan.has_temporary_disk_swaps(),
            lost_after: Duration::from_millis(plan.knobs.data.lost_after_ms),
            cache_lease: Duration::from_millis(plan.knobs.cache_lease_ms),
            chunk_servers: plan.topology.chunk_servers as usize,
            only_chunk_outages: plan.has_only_chunk_outages(),
            voter_dead_after: Duration::from_millis(plan.knobs.voter_dead_ms),
            retiring: retiring.collect(),
            placed: plan.placed_groups(),
            old_level: Level::new(plan.knobs.upgrade.level),
            pause_max: Some(Duration::from_millis(plan.knobs.upgrade.pause_ms_max))
                .filter(|max| !max.is_zero()),
            steady: plan.is_ordinary() && fixed_members,
            times_impairment: plan.times_impairment(),
            fault_level: plan.fault_level(),
            call_max: Duration::from_millis(plan.knobs.deadline_ms),
            session_lifetime: Duration::from_millis(plan.knobs.session_lifetime_ms),
            ..Self::default()
        }
    }
}

impl Default for RunSettings {
    fn default() -> Self {
        Self {
            limits: LINKS_MAX.into(),
            extents_max: u64::MAX,
            window: 128,
            servers: 1,
            groups: 1,
            added_groups: 0,
            clients: 1,
            failover_max: None,
            steady: false,
            times_impairment: false,
            fault_level: FaultLevel::default(),
            call_max: Duration::from_secs(10),
            session_lifetime: Duration::from_secs(60),
            progress_max: Duration::from_secs(5),
            poll_burst_max: spin::burst_max(0),
            search_max: 12,
            mounts: false,
            is_scripted: false,
            clocks_within_bound: true,
            calm: false,
            swaps_disks: false,
            lost_after: Duration::ZERO,
            cache_lease: Duration::ZERO,
            chunk_servers: 0,
            only_chunk_outages: false,
            voter_dead_after: Duration::from_secs(60),
            retiring: BTreeSet::new(),
            placed: BTreeSet::new(),
            old_level: None,
            pause_max: None,
        }
    }
}

/// Passes every observation to the oracles and returns their violations. It remains usable after a violation,
/// but later violations may be consequences of the first.
pub struct Judge {
    history: History,
    logs: CommitLogs,
    removed: BTreeSet<GroupId>,
    contents: ContentModel,
    oracles: Vec<Scoped>,
    settings: RunSettings,
    failovers: failover::FailoverTimes,
}

impl Judge {
    pub fn new(settings: &RunSettings) -> Self {
        let failovers = failover::FailoverTimes::default();
        let owners = Owners::new(settings.groups).with_added(settings.added_groups);
        let (logs, contents) = Default::default();
        Self {
            history: History::new(owners),
            removed: BTreeSet::new(),
            logs,
            contents,
            oracles: scope::instances(owners, || oracles(settings, &failovers)),
            settings: settings.clone(),
            failovers,
        }
    }

    pub fn history(&self) -> &History {
        &self.history
    }

    pub fn log(&self, group: GroupId) -> &CommitLog {
        self.logs.of(group)
    }

    /// The duration of each failover that could be measured.
    pub fn failovers(&self) -> Vec<Duration> {
        self.failovers.all()
    }

    /// Records the start of a call and returns its operation number. `Fact::Called` must follow.
    pub fn call(&mut self, at: Instant, client: usize, caller: Caller, input: CallInput) -> usize {
        self.history.call(client, caller, input, at)
    }

    /// Records the request ID that the call uses for all its retries.
    pub fn set_request(&mut self, at: Instant, number: usize, request: RequestId) -> Result<(), Violation> {
        match self.history.set_request(number, request) {
            // If the entry that assigned a session ID was silently lost, the ID may be assigned again.
            Some(other) if self.settings.fault_level != FaultLevel::Undetectable => {
                Err(exactly_once::duplicate_request(at, request, number, other))
            }
            _ => Ok(()),
        }
    }

    pub fn end(&mut self, at: Instant, number: usize, ending: Ending) -> Result<(), Violation> {
        self.history.end(number, ending);
        let operation = &self.history.operations()[number];
        if let (Some((_, _, index)), false) = (operation.answered(), self.history.owners().is_single()) {
            self.logs.reveal(operation.group, index);
        }
        self.observe(at, Fact::Ended { number })
    }

    /// Records a state change that a node reported.
    pub fn event(&mut self, at: Instant, node: NodeName, event: &Event) -> Result<(), Violation> {
        if matches!(event, Event::Cleared { vouched: false, .. })
            && self.settings.fault_level == FaultLevel::Detectable
        {
            self.settings.fault_level = FaultLevel::Undetectable;
            let remaining = oracles(&self.settings, &self.failovers);
            let remaining: BTreeSet<&str> = remaining.iter().map(|oracle| oracle.identity().0).collect();
            self.oracles.retain(|scoped| remaining.contains(scoped.oracle.identity().0));
        }
        match *event {
            _ if self.history.owners().is_single() => {}
            Event::Elected { group, replica, term } => self.logs.elected(group, replica, term),
            Event::Applied { group, replica, term, index, .. } => {
                self.logs.applied(group, replica, term, index)
            }
            Event::DiskSpace { short: true, .. } => self.observe(at, Fact::GroupShortOfSpace)?,
            _ => {}
        }
        self.observe(at, Fact::Event { node, event })
    }

    /// Records the contents of an entry that a replica applied. Complements `Event::Applied`.
    pub fn committed(
        &mut self,
        at: Instant,
        group: GroupId,
        index: u64,
        entry: &Committed,
    ) -> Result<(), Violation> {
        match self.logs.of_mut(group).record(index, entry) {
            Err(known) if self.settings.fault_level != FaultLevel::Undetectable => {
                Err(replicas::disagreement(at, index, &known, entry))
            }
            _ => match entry.request.and_then(|request| self.history.of_request(request)) {
                Some(operation) => self.locate(at, operation.number, (group, index)),
                None => Ok(()),
            },
        }
    }

    /// Records where a call was executed or answered. That group must have owned its slot.
    pub fn locate(
        &mut self,
        at: Instant,
        number: usize,
        (group, index): (GroupId, u64),
    ) -> Result<(), Violation> {
        let addressed = self.history.operations()[number].group;
        if addressed != group {
            self.observe_in(at, addressed, Fact::Redirected { number })?;
        }
        match self.history.locate(number, (group, index)) {
            true => Ok(()),
            false => Err(exactly_once::wrong_group(at, &self.history.operations()[number], group)),
        }
    }

    /// Records that a group has released or acquired slots.
    pub fn slots_moved(&mut self, at: Instant, moved: &super::slots::SlotsMoved) -> Result<(), Violation> {
        let checked = self.observe_in(at, moved.group, Fact::SlotsMoved(moved));
        moved
            .slots
            .iter()
            .for_each(|slot| self.history.move_slot(*slot, (moved.group, moved.index), moved.target));
        checked
    }

    /// Ends the oracles of a group. Its log still counts for those of the whole cluster.
    pub fn group_removed(&mut self, group: GroupId) {
        self.removed.insert(group);
        self.oracles.retain(|scoped| scoped.group != Some(group));
    }

    /// Records an outcome that the model cannot predict, because its client may never receive it.
    pub fn report_outcome(&mut self, group: GroupId, index: u64, outcome: &Outcome) {
        self.logs.of_mut(group).report_outcome(index, outcome);
    }

    /// See [`CommitLog::report_denial`].
    pub fn report_denial(&mut self, group: GroupId, index: u64) {
        self.logs.of_mut(group).report_denial(index);
    }

    pub fn observe(&mut self, at: Instant, fact: Fact<'_>) -> Result<(), Violation> {
        self.dispatch(at, None, fact)
    }

    /// Like [`Self::observe`], for a fact that comes from one group and does not name it.
    pub fn observe_in(&mut self, at: Instant, group: GroupId, fact: Fact<'_>) -> Result<(), Violation> {
        self.dispatch(at, Some(group), fact)
    }

    fn dispatch(&mut self, at: Instant, source: Option<GroupId>, fact: Fact<'_>) -> Result<(), Violation> {
        let concerned = scope::concerned(&fact, source, &self.history);
        let seen = Observation { at, fact, source, history: &self.history };
        for scoped in &mut self.oracles {
            if scoped.group.is_none() || concerned.is_none() || scoped.group == concerned {
                scoped.oracle.observe(&seen).map_err(|violation| scoped.locate(violation))?;
            }
        }
        Ok(())
    }

    /// The model of the expected file contents.
    pub fn contents(&mut self) -> &mut ContentModel {
        &mut self.contents
    }

    /// Checks a client's read against the expected contents.
    pub fn read(&mut self, at: Instant, read: &SeenRead<'_>, last: bool) -> Result<(), Violation> {
        let verdict = self.contents.check_read(read);
        self.observe(at, Fact::Read { client: read.client, file: read.file, verdict: &verdict, last })
            .map_err(|violation| Violation { expected: Some(self.contents.expected(read)), ..violation })
    }

    /// Runs the final checks. Returns all violations, the likely root cause first.
    pub fn finish(
        &mut self,
        at: Instant,
        replicas: &[FinalReplica],
        chunk_servers: &[FinalChunkServer],
        serving: usize,
    ) -> Vec<Violation> {
        let end = FinalState {
            at,
            history: &self.history,
            log: self.logs.of(GroupId::ROOT),
            replicas,
            chunk_servers,
            serving,
            quorum: self.settings.servers as usize / 2 + 1,
        };
        if !self.history.owners().is_single() {
            return scope::finish(&mut self.oracles, &end, &self.logs, &self.removed);
        }
        self.oracles.iter_mut().filter_map(|scoped| scoped.oracle.finish(&end).err()).collect()
    }
}

/// Creates the oracles that apply under these settings.
pub(super) fn oracles(settings: &RunSettings, failovers: &failover::FailoverTimes) -> Vec<Box<dyn Oracle>> {
    // The most specific oracle comes first, because one bug often trips several. A malformed tree also
    // differs from the committed log, and a lost change also breaks linearizability.
    let mut oracles: Vec<Box<dyn Oracle>> = vec![
        Box::new(bounded::Bounded),
        Box::new(long_steps::LongSteps::default()),
        Box::new(spin::Spin::new(settings.poll_burst_max, settings.groups)),
    ];
    if settings.fault_level != FaultLevel::Undetectable {
        oracles.push(Box::new(leaders::Leaders::default()));
        oracles.push(Box::new(promises::Promises::default()));
        oracles.push(Box::new(replicas::Replicas::default()));
        oracles.push(Box::new(timestamps::Timestamps::default()));
        oracles.push(Box::new(failover::Failover::new(settings.failover_max, failovers.clone())));
        oracles.push(Box::new(sessions::SessionExpiry::new(settings.clocks_within_bound)));
        oracles.push(Box::new(steady::Steady::new(settings.steady)));
        oracles.push(Box::new(exactly_once::ExactlyOnce));
        oracles.push(Box::new(space::FreeSpace::new(settings.extents_max)));
        let open_files = open_files::OpenFiles::new(settings.clocks_within_bound);
        oracles.push(Box::new(open_files.with_session_lifetime(settings.session_lifetime)));
    }
    oracles.push(Box::new(rights::Rights));
    oracles.push(Box::new(contents::Contents));
    if settings.fault_level != FaultLevel::Undetectable {
        oracles.push(Box::new(fsynced::Fsynced));
        oracles.push(Box::new(close_to_open::CloseToOpen));
    }
    oracles.push(Box::new(live_bytes::LiveBytes));
    if settings.fault_level == FaultLevel::Tolerated {
        oracles.push(Box::new(super::rebalance::Rebalances::default()));
        oracles.push(Box::new(drains::Drains::new(settings.calm)));
        oracles.push(Box::new(super::settings::Settings::new(settings.calm)));
        oracles.push(Box::new(parts::Parts));
        oracles.push(Box::new(racks::RackSpread));
        oracles.push(Box::new(incarnations::Incarnations::new(settings.swaps_disks)));
        oracles.push(Box::new(kept::WritesKept { timeout: settings.call_max }));
    }
    oracles.push(Box::new(tree::WellFormed));
    oracles.push(Box::new(mounts::MountReplies));
    if !settings.mounts {
        oracles.push(Box::new(invented::Invented));
    }
    if settings.fault_level != FaultLevel::Undetectable && !settings.mounts {
        oracles.push(Box::new(data::Data));
        oracles.push(Box::new(locks::FileLocks::new(settings.progress_max)));
        oracles.push(Box::new(durable::Durable::new(settings.limits)));
        oracles.push(Box::new(linearizable::Linearizable::new(settings.limits, settings.search_max)));
    }
    let clients = if settings.mounts { 0 } else { settings.clients };
    let progress = progress::Progress::new(clients, settings.progress_max)
        .with_map_limit(settings.extents_max, settings.window)
        .with_allowances(settings.groups > 1 && !settings.mounts);
    let reported = |progress| reported::Reported::new(settings.servers, settings.call_max, progress);
    oracles.push(match settings.fault_level {
        FaultLevel::Tolerated => Box::new(progress),
        FaultLevel::Detectable => Box::new(reported(Some(progress))),
        FaultLevel::Undetectable => Box::new(reported(None)),
    });
    oracles.extend(internal_oracles(settings));
    if settings.is_scripted {
        oracles.retain(|oracle| OF_SCRIPTED_RUNS.contains(&oracle.identity().0));
    }
    oracles
}

/// Creates the oracles for defects that clients may not notice. They run last.
fn internal_oracles(settings: &RunSettings) -> Vec<Box<dyn Oracle>> {
    let mut oracles: Vec<Box<dyn Oracle>> = Vec::new();
    if settings.fault_level == FaultLevel::Tolerated {
        oracles.push(Box::new(members::Membership { voters_min: settings.servers as usize }));
        oracles.push(Box::new(log_tail::LogTail::default()));
        oracles.push(Box::new(voters::VoterChanges::new(settings)));
        oracles.push(Box::new(restarts::Restarts::new(settings.swaps_disks, settings.progress_max)));
    }
    if settings.times_impairment {
        oracles.push(Box::new(super::impairment::Impairment::new(settings.servers)));
    }
    if let Some(level) = settings.old_level {
        oracles.push(Box::new(super::upgrades::Levels::new(level)));
        oracles.push(Box::new(super::permits::Permits::new(settings)));
    }
    if settings.fault_level != FaultLevel::Undetectable {
        oracles.push(Box::new(super::intents::Intents::new(settings.calm)));
        oracles.push(Box::new(super::operators::Operators::default()));
        oracles.push(Box::new(super::slots::SlotMoves::default()));
    }
    oracles.push(Box::new(state::StateInvariants));
    if settings.fault_level != FaultLevel::Undetectable {
        oracles.push(Box::new(snapshots::SnapshotFiles::default()));
        oracles.push(Box::new(times::InodeTimes::default()));
        oracles.push(Box::new(super::totals::QuotaTotals::default()));
    }
    oracles.push(Box::new(capacity::CapacityReturned));
    oracles.push(Box::new(repair_order::RepairOrder::default()));
    if settings.fault_level != FaultLevel::Undetectable && settings.clocks_within_bound {
        oracles.push(Box::new(gone::Gone::default()));
    }
    if settings.fault_level == FaultLevel::Tolerated && settings.calm {
        oracles.push(Box::new(catch_up::CatchUp::default()));
        oracles.push(Box::new(evictions::Evictions::new(settings.cache_lease)));
        oracles.push(Box::new(renewed::Renewed::default()));
        oracles.push(Box::new(early_repair::EarlyRepair::new(settings.lost_after)));
        oracles.push(Box::new(needless_repair::NeedlessRepair::default()));
        if settings.only_chunk_outages {
            oracles.push(Box::new(writes_resume::WritesResume::new(
                settings.chunk_servers,
                settings.progress_max,
            )));
        }
    }
    oracles
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::{GroupId, ReplicaId};

    #[test]
    fn an_unverified_recovery_relaxes_checks_only_beyond_the_budget() {
        for (fault_level, expected) in [(FaultLevel::Tolerated, true), (FaultLevel::Detectable, false)] {
            let mut judge = Judge::new(&RunSettings { fault_level, ..RunSettings::default() });
            let cleared =
                |vouched| Event::Cleared { group: GroupId(1), replica: ReplicaId(1), end: 7, vouched };
            let checks_durability =
                |judge: &Judge| judge.oracles.iter().any(|scoped| scoped.oracle.identity().0 == "durable");
            assert_eq!(judge.event(Instant::ZERO, NodeName::Server(1), &cleared(true)), Ok(()));
            assert!(checks_durability(&judge));
            assert_eq!(judge.event(Instant::ZERO, NodeName::Server(1), &cleared(false)), Ok(()));
            assert_eq!(checks_durability(&judge), expected);
            assert!(judge.oracles.iter().any(|scoped| scoped.oracle.identity().0 == "tree"));
        }
    }
}
