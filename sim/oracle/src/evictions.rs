//! G5: an evicted session ends soon after its leases, whatever its client does. A new leader forgets evictions.
//!
//! The oracles for caches check that it does not end before its leases.

use crate::{Fact, Observation, Oracle, Promise, Violation, seconds};
use mooseng_core::event::Event;
use mooseng_core::id::SessionId;
use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// Covers the drift margin, the leader's housekeeping, and one repeated proposal.
const ENDING_MAX: Duration = Duration::from_secs(3);

pub struct Evictions {
    lease: Duration,
    /// The evictions that were requested from the current leader, and when it accepted them.
    requested: BTreeMap<SessionId, Option<Instant>>,
}

impl Evictions {
    pub fn new(lease: Duration) -> Self {
        Self { lease, requested: BTreeMap::new() }
    }
}

impl Oracle for Evictions {
    fn identity(&self) -> (&'static str, Promise) {
        ("evictions", Promise(5))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen.fact {
            Fact::Eviction { session, is_accepted: false } => _ = self.requested.entry(session).or_default(),
            Fact::Eviction { session, is_accepted: true } => {
                self.requested.entry(session).and_modify(|accepted| *accepted = accepted.or(Some(seen.at)));
            }
            Fact::Event { event: Event::Elected { .. }, .. } => self.requested.clear(),
            Fact::Event { event: Event::SessionEnded { session, .. }, .. } => {
                _ = self.requested.remove(session)
            }
            Fact::Quiet { since } => {
                for (session, accepted) in &self.requested {
                    let waited = seen.at.since(accepted.unwrap_or(seen.at).max(since));
                    if waited >= self.lease + ENDING_MAX {
                        let what = format!(
                            "{session} is evicted, but has outlived {} without a fault",
                            seconds(waited)
                        );
                        return Err(self.violation(seen.at, what));
                    }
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
    use mooseng_core::id::ReplicaId;
    use mooseng_sim_plan::NodeName;

    #[test]
    fn an_accepted_eviction_ends_its_session_unless_the_leader_changes() {
        let (group, replica, session) = (GROUP, ReplicaId(1), SessionId(4));
        let passes = |event: Event, is_accepted| {
            let (mut script, mut oracle) = (Script::new(), Evictions::new(Duration::ZERO));
            feed(&mut oracle, &script, Fact::Eviction { session, is_accepted: false }).unwrap();
            feed(&mut oracle, &script, Fact::Event { node: NodeName::Server(1), event: &event }).unwrap();
            feed(&mut oracle, &script, Fact::Eviction { session, is_accepted }).unwrap();
            script.wait(ENDING_MAX);
            feed(&mut oracle, &script, Fact::Quiet { since: Instant::ZERO }).is_ok()
        };
        assert!(!passes(Event::Note(String::new()), true) && passes(Event::Note(String::new()), false));
        assert!(passes(Event::SessionEnded { group, replica, index: 9, session }, true));
        assert!(passes(Event::Elected { group, replica, term: 3 }, true));
    }
}
