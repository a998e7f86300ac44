//! Schedules the faults of a plan. Holds each fault until it is due, and resolves role names (`leader`,
//! `follower-1`, `there`) to the nodes that have those roles then. Does no I/O.

use mooseng_core::id::GroupId;
use mooseng_core::random;
use mooseng_core::time::Instant;
use mooseng_sim_machine::{Fault, Trigger};
use mooseng_sim_plan::{Milestone, PlannedFault, renamed};
use std::collections::BTreeMap;
use std::time::Duration;

/// The current roles of the metadata servers.
#[derive(Clone, Debug, Default)]
pub(super) struct Roles {
    /// Server names, in order.
    pub(super) servers: Vec<String>,
    groups: u32,
    seed: u64,
    /// The highest term in which each group elected a leader, and that leader's position in `servers`.
    leaders: BTreeMap<GroupId, (u64, usize)>,
}

impl Roles {
    pub(super) fn new(servers: Vec<String>, groups: u32, seed: u64) -> Self {
        Self { servers, groups, seed, leaders: BTreeMap::new() }
    }

    pub(super) fn leads(&self, group: GroupId, server: usize) -> bool {
        self.leaders.get(&group).is_some_and(|(_, leader)| *leader == server)
    }

    pub(super) fn elected(&mut self, group: GroupId, term: u64, server: usize) {
        if self.leaders.get(&group).is_none_or(|(latest, _)| term >= *latest) {
            self.leaders.insert(group, (term, server));
        }
    }

    pub(super) fn leader(&self, group: GroupId) -> Option<usize> {
        self.leaders.get(&group).map(|(_, server)| *server)
    }

    pub(super) fn leading_servers(&self) -> usize {
        (0..self.servers.len())
            .filter(|server| self.leaders.values().any(|(_, leader)| leader == server))
            .count()
    }

    /// The group that a role without a number refers to. Faults that are due together get the same one.
    fn random_group(&self, now: Instant) -> GroupId {
        GroupId(1 + random::once(self.seed, "group of a role", 0, now.as_nanos()) % u64::from(self.groups))
    }

    /// Resolves a plan's node or role name. `None` if no node has that role.
    fn node(&self, name: &str, now: Instant) -> Option<String> {
        let group = name.strip_prefix("leader-").and_then(|number| number.parse().ok()).map(GroupId);
        // Before the first election, use the first server so that the fault is not lost.
        let leader = self.leader(group.unwrap_or_else(|| self.random_group(now))).unwrap_or(0);
        if name == "leader" || group.is_some() {
            return self.servers.get(leader).cloned();
        }
        match name.strip_prefix("follower-").map(str::parse::<usize>) {
            None => Some(name.to_owned()),
            Some(Err(_)) => None,
            Some(Ok(number)) => {
                let followers = self.servers.iter().enumerate().filter(|(index, _)| *index != leader);
                followers.map(|(_, server)| server.clone()).nth(number.checked_sub(1)?)
            }
        }
    }
}

/// A fault that is due.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Due {
    Inject(Fault),
    /// Injected when the node reaches the trigger's operation.
    Arm(Trigger),
}

#[derive(Default)]
pub(super) struct FaultSchedule {
    /// Keyed by due time and index in the plan.
    timed: BTreeMap<(Instant, usize), PlannedFault>,
    /// Faults that wait for a milestone, with its required count and their index in the plan.
    awaited: Vec<(Milestone, u32, usize, PlannedFault)>,
    counts: BTreeMap<Milestone, u32>,
    /// When each fault of the plan became due, if it did.
    pub(super) due_times: Vec<Option<Instant>>,
}

impl FaultSchedule {
    pub(super) fn new(faults: &[PlannedFault]) -> Self {
        let mut schedule = Self { due_times: vec![None; faults.len()], ..Self::default() };
        for (number, planned) in faults.iter().enumerate() {
            match planned.when.after {
                None => {
                    schedule.timed.insert((Instant::ZERO + planned.when.wait, number), planned.clone());
                }
                Some((milestone, count)) => {
                    schedule.awaited.push((milestone, count, number, planned.clone()))
                }
            }
        }
        schedule
    }

    pub(super) fn postpone(&mut self, span: Duration) {
        let timed = std::mem::take(&mut self.timed).into_iter();
        self.timed = timed.map(|((at, number), planned)| ((at + span, number), planned)).collect();
    }

    /// Drops all remaining faults.
    pub(super) fn close(&mut self) {
        self.timed.clear();
        self.awaited.clear();
    }

    /// When the next fault is due.
    pub(super) fn next(&self) -> Option<Instant> {
        self.timed.first_key_value().map(|((at, _), _)| *at)
    }

    /// Whether any fault waits for this milestone.
    pub(super) fn awaits(&self, milestone: Milestone) -> bool {
        self.awaited.iter().any(|(awaited, ..)| *awaited == milestone)
    }

    /// Counts a milestone, reached on `node` if that is a server. Returns true if this scheduled a fault.
    pub(super) fn on_milestone(&mut self, milestone: Milestone, node: Option<&str>, now: Instant) -> bool {
        let reached = self.counts.entry(milestone).or_default();
        *reached += 1;
        let reached = *reached;
        let before = self.timed.len();
        let is_ready =
            |entry: &mut (Milestone, u32, usize, PlannedFault)| entry.0 == milestone && entry.1 <= reached;
        for (_, _, number, planned) in self.awaited.extract_if(.., is_ready) {
            let there = |name: &str| match name {
                "there" => node.map(str::to_owned),
                other => Some(other.to_owned()),
            };
            if let Some(planned) = planned.renamed(&there) {
                self.timed.insert((now + planned.when.wait, number), planned);
            }
        }
        self.timed.len() > before
    }

    /// Removes and returns the faults that are due at `now`.
    pub(super) fn take(&mut self, now: Instant, roles: &Roles) -> Vec<Due> {
        let mut due = Vec::new();
        while let Some(entry) = self.timed.first_entry().filter(|entry| entry.key().0 <= now) {
            let ((_, number), planned) = entry.remove_entry();
            self.due_times[number] = Some(now);
            due.extend(resolve(&planned, roles, now));
        }
        due
    }
}

fn resolve(planned: &PlannedFault, roles: &Roles, now: Instant) -> Option<Due> {
    let fault = renamed(&planned.fault, &|name| roles.node(name, now))?;
    let Some(operations) = &planned.when.then else { return Some(Due::Inject(fault)) };
    let node = roles.node(&operations.node, now)?;
    Some(Due::Arm(Trigger {
        node,
        kind: operations.kind,
        count: operations.count,
        timing: operations.timing,
        prefix: operations.prefix.clone(),
        faults: vec![fault],
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_sim_machine::{OperationKind, Timing};
    use mooseng_sim_plan::When;

    fn crash(node: &str) -> Fault {
        Fault::Crash { node: node.to_owned(), restart_ms: None }
    }

    fn roles(leader: usize) -> Roles {
        let mut roles = Roles::new(["meta-1", "meta-2", "meta-3"].map(str::to_owned).to_vec(), 1, 0);
        roles.elected(GroupId(1), 1, leader);
        roles
    }

    #[test]
    fn a_leader_is_that_of_the_named_group_or_of_a_random_one() {
        let mut roles = Roles { groups: 2, ..roles(1) };
        roles.elected(GroupId(2), 5, 2);
        roles.elected(GroupId(2), 4, 0);
        let nodes = |name| {
            let nodes = (0..64).filter_map(|now| roles.node(name, Instant::from_nanos(now)));
            Vec::from_iter(std::collections::BTreeSet::from_iter(nodes))
        };
        assert_eq!(nodes("leader-1"), ["meta-2"]);
        assert_eq!(nodes("leader-2"), ["meta-3"]);
        assert_eq!(nodes("leader"), ["meta-2", "meta-3"]);
    }

    #[test]
    fn roles_are_resolved_at_injection_time() {
        let faults = [
            PlannedFault { when: When::at(Duration::from_secs(1)), fault: crash("leader") },
            PlannedFault { when: When::at(Duration::from_secs(1)), fault: crash("follower-2") },
            PlannedFault { when: When::at(Duration::from_secs(1)), fault: crash("follower-3") },
            PlannedFault { when: When::at(Duration::from_secs(2)), fault: crash("client-1") },
        ];
        let mut schedule = FaultSchedule::new(&faults);
        assert_eq!(schedule.take(Instant::from_nanos(999_999_999), &roles(1)), []);
        let due = schedule.take(Instant::from_nanos(1_000_000_000), &roles(1));
        assert_eq!(due, [Due::Inject(crash("meta-2")), Due::Inject(crash("meta-3"))]);
        assert_eq!(schedule.next(), Some(Instant::from_nanos(2_000_000_000)));
    }

    #[test]
    fn a_fault_waits_for_its_milestone_and_then_for_its_operation() {
        let when = When::after(Milestone::Elected, 2).then("leader", OperationKind::Sync, 2, Timing::Before);
        let mut schedule = FaultSchedule::new(&[PlannedFault { when, fault: crash("leader") }]);
        let now = Instant::from_nanos(5);
        assert!(!schedule.on_milestone(Milestone::Elected, Some("meta-3"), now));
        assert!(!schedule.on_milestone(Milestone::Applied, Some("meta-3"), now));
        assert!(schedule.on_milestone(Milestone::Elected, Some("meta-3"), now));
        let due = schedule.take(now, &roles(2));
        let [Due::Arm(trigger)] = &due[..] else { panic!("{due:?}") };
        assert_eq!((trigger.node.as_str(), &trigger.faults[..]), ("meta-3", &[crash("meta-3")][..]));
        assert!(!schedule.on_milestone(Milestone::Elected, Some("meta-3"), now));
    }

    #[test]
    fn there_resolves_to_the_node_that_reached_the_milestone() {
        let faults = [Milestone::Voted, Milestone::Answered]
            .map(|milestone| PlannedFault { when: When::after(milestone, 1), fault: crash("there") });
        let mut schedule = FaultSchedule::new(&faults);
        let now = Instant::from_nanos(5);
        assert!(schedule.on_milestone(Milestone::Voted, Some("meta-2"), now));
        assert!(!schedule.on_milestone(Milestone::Answered, None, now), "`there` cannot refer to a client");
        assert_eq!(schedule.take(now, &roles(0)), [Due::Inject(crash("meta-2"))]);
    }
}
