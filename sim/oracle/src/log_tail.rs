//! G2: a journal remembers a defect of its tail exactly until its replica has dealt with it.
//!
//! - A replica with an uncertain tail is still uncertain after another restart. Otherwise it would vote too early.
//! - Damage costs one replica. It does not also cost that replica's successor.

use crate::{Fact, Observation, Oracle, Promise, Violation};
use mooseng_core::event::Event;
use mooseng_core::id::ReplicaId;
use mooseng_sim_plan::NodeName;
use std::collections::{BTreeMap, BTreeSet};

/// The starts of the log lines for an uncertain and for a damaged tail. The second continues with positions.
const UNCERTAIN: &str = "the journal's tail is uncertain";
const DAMAGED: &str = "nothing readable at";

#[derive(Default)]
pub struct LogTail {
    /// Servers that have found an uncertain tail, and have not started their replica yet.
    starting: BTreeSet<NodeName>,
    uncertain: BTreeSet<ReplicaId>,
    /// The damage that last fenced a replica of each server, and that replica.
    damage: BTreeMap<NodeName, (String, ReplicaId)>,
    /// The replicas that have started, which a successor does once the damage is dealt with.
    started: BTreeSet<ReplicaId>,
}

impl LogTail {
    fn check(&mut self, node: NodeName, event: &Event) -> Option<String> {
        match event {
            Event::Note(line) if line.starts_with(UNCERTAIN) => _ = self.starting.insert(node),
            Event::Recovered { replica, waits, .. } => {
                self.started.insert(*replica);
                if self.starting.remove(&node) && *waits {
                    self.uncertain.insert(*replica);
                }
                if !waits && self.uncertain.contains(replica) {
                    return Some(format!(
                        "{replica} restarted on {node} and forgot that its log tail is uncertain"
                    ));
                }
            }
            Event::Cleared { replica, .. } => _ = self.uncertain.remove(replica),
            Event::Fenced { replica, reason, .. } if reason.starts_with(DAMAGED) => {
                let (earlier, old) = self.damage.insert(node, (reason.clone(), *replica))?;
                if earlier == *reason && old != *replica && self.started.contains(replica) {
                    return Some(format!("{replica} was fenced for the damage that {old} had: {reason}"));
                }
            }
            _ => {}
        }
        None
    }
}

impl Oracle for LogTail {
    fn identity(&self) -> (&'static str, Promise) {
        ("log-tail", Promise(2))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen.fact {
            Fact::Event { node, event } => {
                return self.check(node, event).map_or(Ok(()), |what| Err(self.violation(seen.at, what)));
            }
            Fact::CameUp { node } => _ = self.starting.remove(&node),
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{GROUP, Script, observe};
    use super::*;

    fn passes(events: &[Event]) -> bool {
        let mut oracle = LogTail::default();
        events.iter().all(|event| observe(&mut oracle, &Script::new(), event).is_ok())
    }

    fn recovered(replica: u64, waits: bool) -> Event {
        Event::Recovered {
            group: GROUP,
            replica: ReplicaId(replica),
            term: 1,
            vote: None,
            last: 1,
            applied: 1,
            waits,
        }
    }

    #[test]
    fn a_restart_does_not_clear_an_uncertain_tail() {
        let found = Event::Note(UNCERTAIN.into());
        let cleared = Event::Cleared { group: GROUP, replica: ReplicaId(1), end: 1, vouched: true };
        assert!(passes(&[found.clone(), recovered(1, true), cleared, recovered(1, false)]));
        assert!(!passes(&[found, recovered(1, true), recovered(1, false)]));
    }

    #[test]
    fn the_same_damage_does_not_fence_two_replicas() {
        let fenced = |replica, at: u64| Event::Fenced {
            group: GROUP,
            replica: ReplicaId(replica),
            reason: format!("{DAMAGED} {at}"),
        };
        assert!(passes(&[fenced(1, 512), recovered(4, false), fenced(4, 1_024)]));
        assert!(!passes(&[fenced(1, 512), recovered(4, false), fenced(4, 512)]));
    }
}
