//! G6: the leader changes the voters only as documented, so that a change never weakens the group.
//!
//! - A voter leaves on an operator's request, for a newer replica on its server, or after a leader has waited for it.
//! - A learner that has been down for a while is not promoted.
//! - Until a leader has waited that long, a learner is not promoted beside a voter that went down before it started.
//!
//! The oracle sees when a leader applies a change, not when it decided on it. The last two rules therefore apply only
//! on a calm machine, and while crashes are the only faults.

use crate::{Down, Fact, Observation, Oracle, Promise, RunSettings, Violation};
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, ReplicaId};
use mooseng_core::time::Instant;
use mooseng_sim_plan::NodeName;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A leader takes a replica for alive until this long after its last message.
const ALIVE_FOR: Duration = Duration::from_secs(2);
/// Max time for a leader that keeps its quorum to apply a change.
const APPLYING_MAX: Duration = Duration::from_secs(3);
/// Max time that a message is in flight.
const IN_FLIGHT_MAX: Duration = Duration::from_millis(50);

#[derive(Default)]
pub struct VoterChanges {
    /// How long a leader waits for a silent voter, on the fastest clock.
    dead_after: Duration,
    /// The servers that the operator may remove.
    retiring: BTreeSet<NodeName>,
    /// The operator chooses the voters of these groups.
    placed: BTreeSet<GroupId>,
    /// Only crashes delay messages and commits.
    is_prompt: bool,
    /// The server of each replica that has started.
    servers: BTreeMap<ReplicaId, NodeName>,
    /// The voters that each server reported last.
    views: BTreeMap<NodeName, Vec<ReplicaId>>,
    leading_since: BTreeMap<NodeName, Instant>,
    /// A leader has been in office for `dead_after`.
    has_waited: bool,
    first_start: BTreeMap<NodeName, Instant>,
    down_since: BTreeMap<NodeName, Instant>,
}

impl VoterChanges {
    pub fn new(settings: &RunSettings) -> Self {
        Self {
            dead_after: settings.voter_dead_after * 98 / 100,
            retiring: settings.retiring.clone(),
            placed: settings.placed.clone(),
            is_prompt: settings.calm,
            ..Self::default()
        }
    }

    fn leave_office(&mut self, node: NodeName, now: Instant) {
        self.has_waited |= self.leading_since.remove(&node).is_some_and(|at| now >= at + self.dead_after);
    }

    /// The replica's server, unless that has had other replicas, which follow other rules.
    fn sole_server(&self, replica: &ReplicaId) -> Option<NodeName> {
        let server = *self.servers.get(replica)?;
        (self.servers.values().filter(|other| **other == server).count() == 1).then_some(server)
    }

    fn check(&mut self, node: NodeName, voters: &[ReplicaId], now: Instant) -> Option<String> {
        let before = self.views.insert(node, voters.to_vec())?;
        let elected = *self.leading_since.get(&node)?;
        self.has_waited |= self.leading_since.values().any(|at| now >= *at + self.dead_after);
        let left = before.iter().filter(|voter| !voters.contains(voter));
        let mut left = left.filter_map(|voter| self.sole_server(voter));
        if let (Some(server), false) = (left.find(|server| !self.retiring.contains(server)), self.has_waited)
        {
            return Some(format!("{node} removed the voter on {server} before any leader had waited for it"));
        }
        let promoted = voters.iter().find(|voter| !before.contains(voter)).filter(|_| self.is_prompt)?;
        let learner = self.sole_server(promoted)?;
        let is_down_since = |server: &NodeName, span: Duration, until: Instant| {
            self.down_since.get(server).is_some_and(|at| *at + span <= until)
        };
        if now >= elected + APPLYING_MAX && is_down_since(&learner, ALIVE_FOR + APPLYING_MAX, now) {
            return Some(format!("{node} promoted the learner on {learner}, which is down"));
        }
        let started = *self.first_start.get(&learner).filter(|_| !self.has_waited)?;
        let mut staying = voters.iter().filter_map(|voter| self.sole_server(voter));
        let down = staying.find(|server| is_down_since(server, IN_FLIGHT_MAX, started))?;
        Some(format!(
            "{node} added a voter on {learner}, although {down} has been down since before that started"
        ))
    }
}

impl Oracle for VoterChanges {
    fn identity(&self) -> (&'static str, Promise) {
        ("voters", Promise(6))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen.fact {
            Fact::WentDown { node, how: Down::Crashed } => {
                self.leave_office(node, seen.at);
                self.down_since.entry(node).or_insert(seen.at);
            }
            Fact::WentDown { .. } | Fact::FaultBegan { .. } => self.is_prompt = false,
            Fact::CameUp { node } => {
                self.first_start.entry(node).or_insert(seen.at);
                self.down_since.remove(&node);
            }
            Fact::Event { node, event: Event::Recovered { replica, .. } } => {
                self.leave_office(node, seen.at);
                self.servers.insert(*replica, node);
                self.views.remove(&node);
            }
            Fact::Event { node, event: Event::Elected { .. } } => {
                self.leave_office(node, seen.at);
                self.leading_since.insert(node, seen.at);
            }
            Fact::Event { node, event: Event::SteppedDown { .. } } => self.leave_office(node, seen.at),
            Fact::Event { node, event: Event::Members { group, voters, .. } } => {
                self.has_waited |= self.placed.contains(group);
                return self
                    .check(node, voters, seen.at)
                    .map_or(Ok(()), |what| Err(self.violation(seen.at, what)));
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{GROUP, Script, elected, feed};
    use super::*;

    /// Server 1 leads three voters, and server 4 starts at 2 s. `down` is a server and the second of its crash.
    fn may_change(voters: &[u64], second: u64, down: (u32, u64)) -> bool {
        let settings = RunSettings { calm: true, ..RunSettings::default() };
        let (mut script, mut oracle) = (Script::new(), VoterChanges::new(&settings));
        let (group, node) = (GROUP, NodeName::Server(1));
        let members = |voters: &[u64]| {
            let voters = voters.iter().copied().map(ReplicaId).collect();
            Event::Members { group, replica: ReplicaId(1), voters, learners: Vec::new() }
        };
        oracle.servers = (1..=4).map(|one| (ReplicaId(one.into()), NodeName::Server(one))).collect();
        for event in &[members(&[1, 2, 3]), elected(1, 1)] {
            feed(&mut oracle, &script, Fact::Event { node, event }).unwrap();
        }
        for now in 0..second {
            if now == 2 {
                feed(&mut oracle, &script, Fact::CameUp { node: NodeName::Server(4) }).unwrap();
            }
            if now == down.1 {
                let fact = Fact::WentDown { node: NodeName::Server(down.0), how: Down::Crashed };
                feed(&mut oracle, &script, fact).unwrap();
            }
            script.wait(Duration::from_secs(1));
        }
        feed(&mut oracle, &script, Fact::Event { node, event: &members(voters) }).is_ok()
    }

    #[test]
    fn a_voter_that_is_replaced_too_early_is_found() {
        assert!(may_change(&[1, 2, 4], 61, (3, 1)) && !may_change(&[1, 2, 4], 50, (3, 1)));
    }

    #[test]
    fn a_promotion_that_weakens_the_group_is_found() {
        assert!(may_change(&[1, 2, 3, 4], 4, (4, 3)) && !may_change(&[1, 2, 3, 4], 9, (4, 3)));
        assert!(may_change(&[1, 2, 3, 4], 4, (3, 3)) && !may_change(&[1, 2, 3, 4], 4, (3, 1)));
    }
}
