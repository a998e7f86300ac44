//! G1: each term has at most one leader, and no replica serves lease reads once a later leader exists.
//!
//! Also catches the causes of a second leader or a lost commit: a replica votes for two candidates in one
//! term, a replica accepts entries from a node that does not lead the term, or a leader counts a majority for
//! an entry of an earlier term, which a later leader may still lack.
//!
//! Leases are checked in true time, which only the simulation knows. A lease read is wrong if another replica
//! has been elected for a later term, or if the serving replica has not applied an acknowledged index.

use crate::{Fact, Observation, Oracle, Promise, Violation};
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, ReplicaId};
use std::collections::BTreeMap;

#[derive(Default)]
pub struct Leaders {
    by_term: BTreeMap<(GroupId, u64), ReplicaId>,
    votes: BTreeMap<(GroupId, u64, ReplicaId), ReplicaId>,
    latest: BTreeMap<GroupId, (u64, ReplicaId)>,
    /// The highest index in any reply that a client received.
    acknowledged: u64,
}

impl Leaders {
    /// Checks an election, vote, acknowledgement or commit against the other events of its term.
    pub fn check_term(&mut self, event: &Event) -> Result<(), String> {
        match event {
            Event::Elected { group, replica, term } => {
                let first = *self.by_term.entry((*group, *term)).or_insert(*replica);
                let latest = self.latest.entry(*group).or_insert((*term, *replica));
                *latest = (*latest).max((*term, *replica));
                if first != *replica {
                    return Err(format!("{group} has two leaders in term {term}: {first} and {replica}"));
                }
            }
            Event::Voted { group, replica, term, candidate } => {
                let first = *self.votes.entry((*group, *term, *replica)).or_insert(*candidate);
                if first != *candidate {
                    return Err(format!("{replica} votes in term {term} for {first} and for {candidate}"));
                }
            }
            Event::Acknowledged { group, replica, term, leader, .. } => {
                let first = *self.by_term.entry((*group, *term)).or_insert(*leader);
                if first != *leader {
                    return Err(format!(
                        "{replica} follows {leader} in term {term} of {group}, whose leader is {first}"
                    ));
                }
            }
            Event::Committed { replica, term, index, counted, .. } if counted != term => {
                return Err(format!(
                    "{replica}, the leader of term {term}, counts a majority for entry {index} of term {counted}"
                ));
            }
            _ => {}
        }
        Ok(())
    }
}

impl Oracle for Leaders {
    fn identity(&self) -> (&'static str, Promise) {
        ("leaders", Promise(1))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen.fact {
            Fact::Event { event: Event::LeaseRead { group, replica, term, applied }, .. } => {
                if let Some((later, leader)) = self.latest.get(group)
                    && later > term
                {
                    let what = format!(
                        "{replica} serves {group} by a lease of term {term}, but {leader} leads in term {later}"
                    );
                    return Err(self.violation(seen.at, what));
                }
                if *applied < self.acknowledged {
                    let what = format!(
                        "{replica} serves {group} by a lease from index {applied}, but index {} was acknowledged",
                        self.acknowledged
                    );
                    return Err(self.violation(seen.at, what));
                }
                Ok(())
            }
            Fact::Event { event, .. } => self.check_term(event).map_err(|what| self.violation(seen.at, what)),
            Fact::Ended { number } => {
                if let Some((_, _, index)) = seen.history.operations()[number].answered() {
                    self.acknowledged = self.acknowledged.max(index);
                }
                Ok(())
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{GROUP, Script, elected, feed, observe};
    use super::*;

    fn lease_read(replica: u64, term: u64, applied: u64) -> Event {
        Event::LeaseRead { group: GROUP, replica: ReplicaId(replica), term, applied }
    }

    #[test]
    fn two_leaders_of_one_term_are_found() {
        let (mut oracle, script) = (Leaders::default(), Script::new());
        assert_eq!(observe(&mut oracle, &script, &elected(1, 4)), Ok(()));
        assert_eq!(observe(&mut oracle, &script, &elected(2, 5)), Ok(()));
        let violation = observe(&mut oracle, &script, &elected(3, 5)).unwrap_err();
        assert_eq!((violation.oracle, violation.promise), ("leaders", Promise(1)));
        assert_eq!(violation.what, "group 1 has two leaders in term 5: replica 2 and replica 3");
    }

    fn acknowledged(leader: u64, term: u64) -> Event {
        let leader = ReplicaId(leader);
        Event::Acknowledged { group: GROUP, replica: ReplicaId(9), term, leader, index: 1 }
    }

    #[test]
    fn two_votes_of_one_term_are_found() {
        let (mut oracle, script) = (Leaders::default(), Script::new());
        let voted = |term, candidate| {
            let candidate = ReplicaId(candidate);
            Event::Voted { group: GROUP, replica: ReplicaId(1), term, candidate }
        };
        for right in [voted(4, 2), voted(4, 2), voted(5, 3)] {
            assert_eq!(observe(&mut oracle, &script, &right), Ok(()));
        }
        let violation = observe(&mut oracle, &script, &voted(4, 3)).unwrap_err();
        assert_eq!(violation.what, "replica 1 votes in term 4 for replica 2 and for replica 3");
    }

    #[test]
    fn entries_accepted_from_a_non_leader_are_found() {
        for after in [false, true] {
            let (mut oracle, script) = (Leaders::default(), Script::new());
            assert_eq!(observe(&mut oracle, &script, &acknowledged(1, 3)), Ok(()));
            let mut wrong = [elected(2, 4), acknowledged(1, 4)];
            wrong.rotate_left(usize::from(after));
            assert_eq!(observe(&mut oracle, &script, &wrong[0]), Ok(()));
            assert!(observe(&mut oracle, &script, &wrong[1]).is_err());
        }
    }

    #[test]
    fn a_majority_for_an_entry_of_an_earlier_term_is_found() {
        let (mut oracle, script) = (Leaders::default(), Script::new());
        let committed = |counted| {
            let (replica, term, index) = (ReplicaId(1), 4, 7);
            Event::Committed { group: GROUP, replica, term, index, counted }
        };
        assert_eq!(observe(&mut oracle, &script, &committed(4)), Ok(()));
        assert!(observe(&mut oracle, &script, &committed(3)).is_err());
    }

    #[test]
    fn a_deposed_leader_that_serves_reads_is_found() {
        let (mut oracle, script) = (Leaders::default(), Script::new());
        assert_eq!(observe(&mut oracle, &script, &elected(1, 4)), Ok(()));
        assert_eq!(observe(&mut oracle, &script, &lease_read(1, 4, 0)), Ok(()));
        assert_eq!(observe(&mut oracle, &script, &elected(2, 5)), Ok(()));
        let violation = observe(&mut oracle, &script, &lease_read(1, 4, 0)).unwrap_err();
        assert!(violation.what.contains("replica 2 leads in term 5"), "{violation}");
    }

    #[test]
    fn a_lease_that_misses_an_acknowledged_change_is_found() {
        let mut oracle = Leaders::default();
        let mut script = Script::new();
        let created = script.mkdir(0, "a");
        assert_eq!(feed(&mut oracle, &script, Fact::Ended { number: created.number }), Ok(()));
        assert_eq!(observe(&mut oracle, &script, &lease_read(1, 4, 1)), Ok(()));
        assert!(observe(&mut oracle, &script, &lease_read(1, 4, 0)).is_err());
    }
}
