//! G9: a restarted replica returns to service by itself.
//!
//! - It is fenced only after a fault has damaged a disk, or a group other than the root has removed it.
//!   Rejoining would hide that it could not read its own journal.
//! - A healed group resolves its uncertain log tail without the help of a client's next change.
//!
//! Both are reported at the end, because they are also symptoms of the defects that other oracles name.

use crate::{Fact, FinalState, Observation, Oracle, Promise, Violation, seconds};
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, ReplicaId};
use mooseng_core::time::Instant;
use mooseng_sim_plan::NodeName;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

#[derive(Default)]
pub struct Restarts {
    /// A fault may have damaged or exchanged a disk.
    may_be_damaged: bool,
    /// How soon after healing the cluster must have recovered.
    limit: Duration,
    healed: Option<Instant>,
    started: BTreeMap<NodeName, Instant>,
    /// The members that each replica has reported last, and those that any has seen go.
    views: BTreeMap<ReplicaId, BTreeSet<ReplicaId>>,
    removed: BTreeSet<ReplicaId>,
    first: Option<Violation>,
}

impl Restarts {
    pub fn new(swaps_disks: bool, limit: Duration) -> Self {
        Self { may_be_damaged: swaps_disks, limit, ..Self::default() }
    }

    fn check(&mut self, seen: &Observation<'_>) -> Option<String> {
        match seen.fact {
            Fact::DiskFault { .. } => self.may_be_damaged = true,
            Fact::Healed => self.healed = Some(seen.at),
            Fact::Event { node, event: Event::Recovered { replica, .. } } => {
                self.started.insert(node, seen.at);
                self.views.remove(replica);
            }
            Fact::Event { event: Event::Members { group, replica, voters, learners }, .. }
                if *group != GroupId::ROOT =>
            {
                let members: BTreeSet<_> = voters.iter().chain(learners).copied().collect();
                self.removed
                    .extend(&self.views.insert(*replica, members.clone()).unwrap_or_default() - &members);
            }
            Fact::Event { event: Event::Fenced { replica, .. }, .. } if self.removed.contains(replica) => {}
            Fact::Event { node, event: Event::Fenced { reason, .. } } if !self.may_be_damaged => {
                return Some(format!("{node} was fenced, although no disk was damaged: {reason}"));
            }
            Fact::Event { node, event: Event::Cleared { .. } } => {
                let waited = seen.at.since(self.healed?.max(*self.started.get(&node)?));
                return (waited >= self.limit)
                    .then(|| format!("the log tail of {node} stayed uncertain for {}", seconds(waited)));
            }
            _ => {}
        }
        None
    }
}

impl Oracle for Restarts {
    fn identity(&self) -> (&'static str, Promise) {
        ("restarts", Promise(9))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        if let (Some(what), None) = (self.check(seen), &self.first) {
            self.first = Some(self.violation(seen.at, what));
        }
        Ok(())
    }

    fn finish(&mut self, _: &FinalState<'_>) -> Result<(), Violation> {
        self.first.take().map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{GROUP, Script, feed, verdict};
    use super::*;
    use mooseng_core::id::ReplicaId;

    const NODE: NodeName = NodeName::Server(1);

    fn passes(before: Fact<'_>, wait_seconds: u64, event: &Event) -> bool {
        let (mut script, mut oracle) = (Script::new(), Restarts::new(false, Duration::from_secs(8)));
        oracle.started.insert(NODE, script.now);
        feed(&mut oracle, &script, before).unwrap();
        script.wait(Duration::from_secs(wait_seconds));
        feed(&mut oracle, &script, Fact::Event { node: NODE, event }).unwrap();
        verdict(oracle, &script, &[]).is_none()
    }

    #[test]
    fn only_a_disk_fault_excuses_a_fence() {
        let fenced = &Event::Fenced { group: GROUP, replica: ReplicaId(1), reason: "a gap".to_owned() };
        assert!(passes(Fact::DiskFault { node: NODE, silent: false }, 1, fenced));
        assert!(!passes(Fact::FaultBegan { excuses: true }, 1, fenced));
    }

    #[test]
    fn a_tail_that_stays_uncertain_after_healing_is_found() {
        let cleared = &Event::Cleared { group: GROUP, replica: ReplicaId(1), end: 7, vouched: true };
        assert!(passes(Fact::Healed, 7, cleared) && passes(Fact::FaultsOver, 9, cleared));
        assert!(!passes(Fact::Healed, 9, cleared));
    }
}
