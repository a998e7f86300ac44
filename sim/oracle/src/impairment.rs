//! G6: the cluster works around a fault that heartbeats do not show, while that fault lasts.
//!
//! - A single impaired server soon leads no group, and does not get one back.
//! - With one impaired server or client, calls soon get prompt replies again.
//! - If all servers are impaired, or only a client is, no election takes place.

use crate::{Fact, Observation, Oracle, Promise, Violation, seconds};
use mooseng_core::event::Event;
use mooseng_core::id::GroupId;
use mooseng_core::time::Instant;
use mooseng_sim_plan::NodeName;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

/// The limit that G6 guarantees.
const REACTION_MAX: Duration = Duration::from_secs(10);
/// Enough for a failover.
const CALL_MAX: Duration = Duration::from_secs(3);

#[derive(Default)]
pub struct Impairment {
    servers: usize,
    impaired_servers: BTreeSet<NodeName>,
    period: Option<Range<Instant>>,
    /// The server that each group has elected last.
    leaders: BTreeMap<GroupId, NodeName>,
    /// The start times of the calls in flight.
    calls: BTreeMap<usize, Instant>,
}

impl Impairment {
    pub fn new(servers: u32) -> Self {
        Self { servers: servers as usize, ..Self::default() }
    }

    fn check(&self, seen: &Observation<'_>) -> Option<String> {
        let due = self.period.as_ref().filter(|period| period.contains(&seen.at))?.start + REACTION_MAX;
        let count = self.impaired_servers.len();
        if let Fact::Event { node, event: Event::Elected { group, .. } } = seen.fact
            && [0, self.servers].contains(&count)
        {
            return Some(format!("{group} has elected {node}, which does no better than its leader"));
        }
        if count > 1 || seen.at < due {
            return None;
        }
        if let Some((group, node)) =
            self.leaders.iter().find(|(_, node)| self.impaired_servers.contains(node))
        {
            return Some(format!("{node} is impaired, and leads {group}"));
        }
        let (number, called) = self.calls.first_key_value()?;
        let waited = seen.at.since(due.max(*called));
        (waited > CALL_MAX)
            .then(|| format!("{} has no reply after {}", seen.history.operations()[*number], seconds(waited)))
    }
}

impl Oracle for Impairment {
    fn identity(&self) -> (&'static str, Promise) {
        ("impairment", Promise(6))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen.fact {
            Fact::Impaired { node, lasts } => {
                self.period = Some(seen.at..seen.at + lasts);
                self.impaired_servers.extend(matches!(node, NodeName::Server(_)).then_some(node));
            }
            Fact::Healed => self.period = None,
            Fact::Event { node, event: Event::Elected { group, .. } } => {
                _ = self.leaders.insert(*group, node)
            }
            Fact::Called { number } => _ = self.calls.insert(number, seen.at),
            Fact::Ended { number } => _ = self.calls.remove(&number),
            _ => {}
        }
        self.check(seen).map_or(Ok(()), |what| Err(self.violation(seen.at, what)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Script, feed};
    use mooseng_core::id::ReplicaId;

    #[test]
    fn an_election_is_needless_once_all_servers_are_impaired() {
        let script = Script::new();
        let mut oracle = Impairment::new(3);
        let event = Event::Elected { group: GroupId::ROOT, replica: ReplicaId(1), term: 2 };
        let verdicts = [1, 2, 3].map(NodeName::Server).map(|node| {
            assert_eq!(feed(&mut oracle, &script, Fact::Impaired { node, lasts: REACTION_MAX }), Ok(()));
            feed(&mut oracle, &script, Fact::Event { node, event: &event }).is_ok()
        });
        assert_eq!(verdicts, [true, true, false]);
    }
}
