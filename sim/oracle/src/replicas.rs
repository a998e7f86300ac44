//! G2: replicas agree. At each index they apply the same entry and reach the same state, and no replica skips
//! an entry.

use crate::history::Committed;
use crate::{Fact, FinalState, Observation, Oracle, Promise, Violation};
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, ReplicaId};
use mooseng_core::time::Instant;
use std::collections::BTreeMap;

/// The state of the first replica that reached an index.
struct FirstReport {
    replica: ReplicaId,
    hash: u128,
    /// `None` if the state comes from a snapshot.
    term: Option<u64>,
}

#[derive(Default)]
pub struct Replicas {
    states: BTreeMap<(GroupId, u64), FirstReport>,
    applied: BTreeMap<(GroupId, ReplicaId), u64>,
}

/// The violation for two replicas that reported different entries at one index.
pub(super) fn disagreement(at: Instant, index: u64, known: &Committed, entry: &Committed) -> Violation {
    let describe = |entry: &Committed| {
        let request = entry.request.map_or("no change".to_owned(), |request| format!("request {request}"));
        let outcome = entry.outcome.as_ref().map_or(String::new(), |outcome| format!(" ({outcome:?})"));
        format!("{request} of term {}{outcome}", entry.term)
    };
    let what = format!(
        "index {index} holds {} for one replica and {} for another",
        describe(known),
        describe(entry)
    );
    Replicas::default().violation(at, what)
}

impl Replicas {
    fn compare(
        &mut self,
        at: Instant,
        key: (GroupId, u64),
        replica: ReplicaId,
        term: Option<u64>,
        hash: u128,
    ) -> Result<(), Violation> {
        let first = self.states.entry(key).or_insert(FirstReport { replica, hash, term });
        let other_term = matches!((first.term, term), (Some(first), Some(term)) if first != term);
        if first.hash == hash && !other_term {
            first.term = first.term.or(term);
            return Ok(());
        }
        let (other, index) = (first.replica, key.1);
        let what = if other_term {
            format!("{replica} and {other} applied entries of different terms at index {index}")
        } else {
            format!("{replica} and {other} differ in their state after index {index}")
        };
        Err(self.violation(at, what))
    }
}

impl Oracle for Replicas {
    fn identity(&self) -> (&'static str, Promise) {
        ("replicas", Promise(2))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        let Fact::Event { event, .. } = seen.fact else { return Ok(()) };
        match event {
            Event::Recovered { group, replica, applied, .. } => {
                self.applied.insert((*group, *replica), *applied);
                Ok(())
            }
            Event::Applied { group, replica, index, term, hash, .. } => {
                let before = self.applied.insert((*group, *replica), *index);
                if let Some(before) = before
                    && *index != before + 1
                {
                    let what = format!("{replica} applied index {index} after index {before}");
                    return Err(self.violation(seen.at, what));
                }
                self.compare(seen.at, (*group, *index), *replica, Some(*term), *hash)
            }
            Event::SnapshotTaken { group, replica, index, hash } => {
                self.compare(seen.at, (*group, *index), *replica, None, *hash)
            }
            Event::SnapshotInstalled { group, replica, index, hash } => {
                self.applied.insert((*group, *replica), *index);
                self.compare(seen.at, (*group, *index), *replica, None, *hash)
            }
            _ => Ok(()),
        }
    }

    fn finish(&mut self, end: &FinalState<'_>) -> Result<(), Violation> {
        for one in end.replicas {
            self.compare(end.at, (one.group, one.applied), one.replica, None, one.hash)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{GROUP, Script, observe, verdict};
    use super::*;
    use mooseng_sim_model::testing::root_tree;

    fn applied(replica: u64, index: u64, term: u64, hash: u128) -> Event {
        let (group, replica) = (GROUP, ReplicaId(replica));
        Event::Applied { group, replica, index, term, hash, request: None, stamp: None }
    }

    #[test]
    fn replicas_that_differ_are_found() {
        let mut oracle = Replicas::default();
        let script = Script::new();
        for event in [applied(1, 1, 1, 10), applied(2, 1, 1, 10), applied(1, 2, 1, 20)] {
            assert_eq!(observe(&mut oracle, &script, &event), Ok(()));
        }
        let violation = observe(&mut oracle, &script, &applied(2, 2, 1, 21)).unwrap_err();
        assert_eq!((violation.oracle, violation.promise), ("replicas", Promise(2)));
        assert!(
            violation.what.contains("replica 2 and replica 1 differ in their state after index 2"),
            "{violation}"
        );
        let violation = observe(&mut oracle, &script, &applied(3, 2, 2, 20)).unwrap_err();
        assert!(violation.what.contains("different terms"), "{violation}");
    }

    #[test]
    fn a_skipped_entry_is_found_but_replay_after_restart_passes() {
        let mut oracle = Replicas::default();
        let script = Script::new();
        assert_eq!(observe(&mut oracle, &script, &applied(1, 1, 1, 10)), Ok(()));
        let recovered = Event::Recovered {
            group: GROUP,
            replica: ReplicaId(1),
            term: 1,
            vote: None,
            last: 1,
            applied: 0,
            waits: false,
        };
        assert_eq!(observe(&mut oracle, &script, &recovered), Ok(()));
        assert_eq!(observe(&mut oracle, &script, &applied(1, 1, 1, 10)), Ok(()));
        let violation = observe(&mut oracle, &script, &applied(1, 3, 1, 30)).unwrap_err();
        assert!(violation.what.contains("applied index 3 after index 1"), "{violation}");
    }

    #[test]
    fn a_snapshot_and_a_final_state_are_compared_too() {
        let mut oracle = Replicas::default();
        let mut script = Script::new();
        script.mkdir(0, "a");
        let taken = Event::SnapshotTaken { group: GROUP, replica: ReplicaId(1), index: 1, hash: 10 };
        let installed = Event::SnapshotInstalled { group: GROUP, replica: ReplicaId(2), index: 1, hash: 11 };
        assert_eq!(observe(&mut oracle, &script, &taken), Ok(()));
        assert!(observe(&mut oracle, &script, &installed).is_err());
        let mut replica = script.replica(3, root_tree());
        replica.hash = 12;
        assert!(verdict(oracle, &script, &[replica]).is_some());
    }
}
