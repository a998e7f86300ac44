//! G9: while no fault is active, every voter catches up and resolves its uncertain log tail.
//!
//! The other oracles demand recovery only after healing. By then a later log entry has often repaired a replica that
//! was stuck.

use crate::{Down, Fact, Observation, Oracle, Promise, Violation, seconds};
use mooseng_core::event::Event;
use mooseng_core::id::ReplicaId;
use mooseng_core::time::Instant;
use mooseng_sim_plan::NodeName;
use std::collections::BTreeMap;
use std::time::Duration;

/// Enough for an election, or for the transfer of a snapshot.
const CATCH_UP_MAX: Duration = Duration::from_secs(3);

#[derive(Default)]
pub struct CatchUp {
    replicas: BTreeMap<NodeName, RunningReplica>,
    leader: Option<NodeName>,
    /// An index that was applied somewhere at this time, and that all voters must reach.
    goal: (Instant, u64),
    /// A snapshot could not be fetched, and some voter is still behind. The leader's timeout for its offer then decides.
    has_failed_fetch: bool,
}

struct RunningReplica {
    replica: ReplicaId,
    applied: u64,
    is_uncertain: bool,
    voters: Vec<ReplicaId>,
}

impl CatchUp {
    fn record(&mut self, node: NodeName, event: &Event) {
        match (event, self.replicas.get_mut(&node)) {
            (&Event::Recovered { replica, applied, waits, .. }, _) => {
                self.replicas.insert(
                    node,
                    RunningReplica { replica, applied, is_uncertain: waits, voters: Vec::new() },
                );
            }
            (Event::Applied { index, .. } | Event::SnapshotInstalled { index, .. }, Some(own)) => {
                own.applied = *index
            }
            (Event::Cleared { .. }, Some(own)) => own.is_uncertain = false,
            (Event::Members { voters, .. }, Some(own)) => own.voters.clone_from(voters),
            (Event::Fenced { .. }, _) => _ = self.replicas.remove(&node),
            (Event::SnapshotFetchFailed { .. }, _) => self.has_failed_fetch = true,
            (Event::Elected { .. }, _) => self.leader = Some(node),
            _ => {}
        }
    }

    /// A voter that has not reached the goal.
    fn straggler(&self) -> Option<(&NodeName, &RunningReplica)> {
        let voters = &self.replicas.get(&self.leader?)?.voters;
        let is_behind = |own: &RunningReplica| own.is_uncertain || own.applied < self.goal.1;
        self.replicas.iter().find(|(_, own)| voters.contains(&own.replica) && is_behind(own))
    }
}

impl Oracle for CatchUp {
    fn identity(&self) -> (&'static str, Promise) {
        ("catch-up", Promise(9))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen.fact {
            Fact::Event { node, event } => self.record(node, event),
            Fact::WentDown { node, how: Down::Crashed | Down::Halted } => _ = self.replicas.remove(&node),
            Fact::Quiet { since } => {
                let waited = seen.at.since(since.max(self.goal.0));
                match self.straggler() {
                    None => {
                        self.has_failed_fetch = false;
                        self.goal =
                            (seen.at, self.replicas.values().map(|own| own.applied).max().unwrap_or(0))
                    }
                    Some((node, own)) if waited >= CATCH_UP_MAX && !self.has_failed_fetch => {
                        let state = match own.is_uncertain {
                            true => "still has an uncertain log tail".to_owned(),
                            false => format!("has applied only {} of {} entries", own.applied, self.goal.1),
                        };
                        let what = format!("{node} {state} after {} without a fault", seconds(waited));
                        return Err(self.violation(seen.at, what));
                    }
                    Some(_) => {}
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{GROUP, Script, feed};
    use super::*;

    /// Server 1 leads and has applied 9 entries. Server 2 restarts with this replica, and then nothing happens.
    fn passes(replica: u64, applied: u64, waits: bool, quiet: Duration) -> bool {
        let (mut script, mut oracle) = (Script::new(), CatchUp::default());
        let (group, leader, since) = (GROUP, ReplicaId(1), script.now);
        let recovered = |replica, applied, waits| Event::Recovered {
            group,
            replica,
            term: 1,
            vote: None,
            last: 9,
            applied,
            waits,
        };
        for (server, event) in [
            (1, recovered(leader, 9, false)),
            (
                1,
                Event::Members {
                    group,
                    replica: leader,
                    voters: vec![leader, ReplicaId(2)],
                    learners: vec![],
                },
            ),
            (1, Event::Elected { group, replica: leader, term: 1 }),
            (2, recovered(ReplicaId(replica), applied, waits)),
        ] {
            feed(&mut oracle, &script, Fact::Event { node: NodeName::Server(server), event: &event })
                .unwrap();
        }
        feed(&mut oracle, &script, Fact::Quiet { since }).unwrap();
        script.wait(quiet);
        feed(&mut oracle, &script, Fact::Quiet { since }).is_ok()
    }

    #[test]
    fn a_voter_that_stays_behind_or_uncertain_is_found() {
        assert!(!passes(2, 8, false, CATCH_UP_MAX) && !passes(2, 9, true, CATCH_UP_MAX));
        assert!(passes(2, 9, false, CATCH_UP_MAX) && passes(2, 8, true, CATCH_UP_MAX / 2));
        assert!(passes(7, 0, false, CATCH_UP_MAX), "it is no voter");
    }
}
