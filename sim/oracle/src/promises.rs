//! G2: a restarted replica retains the term and vote that it sent, and the log that it acknowledged to a
//! leader. Quorums rely on these promises, so a replica must not lose them without reporting it.
//!
//! - A replica that reports an uncertain log withdraws its promises and starts over from what it recovered.
//! - A replica that is fenced at startup has lost its voter state. Only a disk fault excuses that:
//!   a server with a working disk recovers its state after any number of power failures.
//! - Disk losses that the server cannot detect are exempt.

use crate::{Down, Fact, Observation, Oracle, Promise, Violation};
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, ReplicaId};
use mooseng_sim_plan::NodeName;
use std::collections::{BTreeMap, BTreeSet};

/// A replica's latest vote and acknowledgement.
#[derive(Clone, Copy, Default)]
struct Promised {
    /// The term and the candidate.
    vote: Option<(u64, ReplicaId)>,
    /// The term, and the index in its leader's log.
    log: (u64, u64),
}

impl Promised {
    /// Describes the promise that the recovered state breaks, if any.
    fn forgotten(&self, term: u64, vote: Option<ReplicaId>, last: u64) -> Option<String> {
        if let Some((voted, candidate)) = self.vote
            && (term < voted || (term == voted && vote != Some(candidate)))
        {
            return Some(format!("its vote for {candidate} in term {voted}"));
        }
        // A leader of a later term may have truncated the log.
        let (acknowledged, index) = self.log;
        if term < acknowledged || (term == acknowledged && last < index) {
            return Some(format!("the log up to {index}, acknowledged in term {acknowledged}"));
        }
        None
    }
}

#[derive(Default)]
pub struct Promises {
    by_replica: BTreeMap<(GroupId, ReplicaId), Promised>,
    /// Servers that had a disk fault. `silently_faulty` holds those that cannot detect it.
    faulty: BTreeSet<NodeName>,
    silently_faulty: BTreeSet<NodeName>,
    /// Servers whose replica has recovered in their current incarnation.
    recovered: BTreeSet<NodeName>,
}

impl Promises {
    pub fn check_event(&mut self, node: NodeName, event: &Event) -> Result<(), String> {
        match event {
            Event::Voted { group, replica, term, candidate } => {
                let promised = self.by_replica.entry((*group, *replica)).or_default();
                if promised.vote.is_none_or(|(voted, _)| voted < *term) {
                    promised.vote = Some((*term, *candidate));
                }
                Ok(())
            }
            Event::Acknowledged { group, replica, term, index, .. } => {
                let promised = self.by_replica.entry((*group, *replica)).or_default();
                promised.log = promised.log.max((*term, *index));
                Ok(())
            }
            Event::Recovered { group, replica, term, vote, last, waits, .. } => {
                self.recovered.insert(node);
                if *waits || self.silently_faulty.contains(&node) {
                    self.by_replica.remove(&(*group, *replica));
                }
                let promised = self.by_replica.get(&(*group, *replica)).copied().unwrap_or_default();
                match promised.forgotten(*term, *vote, *last) {
                    None => Ok(()),
                    Some(what) => Err(format!(
                        "{replica} restarted with term {term} and a log to {last}, and lost {what}"
                    )),
                }
            }
            Event::Fenced { replica, reason, .. }
                if !self.recovered.contains(&node) && !self.faulty.contains(&node) =>
            {
                Err(format!("{replica} lost its state on {node} without a disk fault: {reason}"))
            }
            _ => Ok(()),
        }
    }
}

impl Oracle for Promises {
    fn identity(&self) -> (&'static str, Promise) {
        ("promises", Promise(2))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen.fact {
            Fact::Event { node, event } => {
                return self.check_event(node, event).map_err(|what| self.violation(seen.at, what));
            }
            Fact::WentDown { node, how: Down::Crashed | Down::Halted } => {
                self.recovered.remove(&node);
            }
            Fact::DiskFault { node, silent } => {
                self.faulty.insert(node);
                if silent {
                    self.silently_faulty.insert(node);
                }
            }
            _ => {}
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{GROUP, Script, feed, observe};
    use super::*;

    const REPLICA: ReplicaId = ReplicaId(1);
    const NODE: NodeName = NodeName::Server(1);

    fn voted(term: u64, candidate: u64) -> Event {
        Event::Voted { group: GROUP, replica: REPLICA, term, candidate: ReplicaId(candidate) }
    }

    fn acknowledged(term: u64, index: u64) -> Event {
        Event::Acknowledged { group: GROUP, replica: REPLICA, term, leader: ReplicaId(2), index }
    }

    fn recovered(term: u64, vote: Option<u64>, last: u64, waits: bool) -> Event {
        let vote = vote.map(ReplicaId);
        Event::Recovered { group: GROUP, replica: REPLICA, term, vote, last, applied: 0, waits }
    }

    fn fenced() -> Event {
        Event::Fenced { group: GROUP, replica: REPLICA, reason: "gone".into() }
    }

    /// The violation message, if any, for a recovery after the `promised` events.
    fn check(promised: &[Event], recovered: &Event) -> Option<String> {
        let (mut oracle, script) = (Promises::default(), Script::new());
        for event in promised {
            assert_eq!(observe(&mut oracle, &script, event), Ok(()));
        }
        let violation = observe(&mut oracle, &script, recovered).err()?;
        assert_eq!((violation.oracle, violation.promise), ("promises", Promise(2)));
        Some(violation.what)
    }

    #[test]
    fn a_forgotten_vote_is_found() {
        let promised = [voted(4, 3), voted(5, 2), voted(5, 2)];
        assert_eq!(check(&promised, &recovered(5, Some(2), 1, false)), None);
        assert_eq!(check(&promised, &recovered(6, None, 1, false)), None);
        let forgotten =
            "replica 1 restarted with term 4 and a log to 1, and lost its vote for replica 2 in term 5";
        assert_eq!(check(&promised, &recovered(4, Some(3), 1, false)).unwrap(), forgotten);
        assert!(check(&promised, &recovered(5, None, 1, false)).is_some());
        assert!(check(&promised, &recovered(5, Some(1), 1, false)).is_some());
    }

    #[test]
    fn a_lost_log_is_found_but_truncation_in_a_later_term_passes() {
        let promised = [acknowledged(4, 90), acknowledged(5, 20), acknowledged(5, 10)];
        assert_eq!(check(&promised, &recovered(5, None, 20, false)), None);
        assert_eq!(check(&promised, &recovered(6, None, 7, false)), None);
        assert!(check(&promised, &recovered(5, None, 19, false)).unwrap().contains("up to 20"));
        assert!(check(&promised, &recovered(4, None, 90, false)).is_some());
    }

    #[test]
    fn an_uncertain_replica_withdraws_its_promises() {
        let promised = [voted(5, 2), acknowledged(5, 20), recovered(3, None, 1, true)];
        assert_eq!(check(&promised, &recovered(3, None, 1, false)), None);
    }

    #[test]
    fn silent_disk_loss_is_exempt() {
        let (mut oracle, script) = (Promises::default(), Script::new());
        assert_eq!(observe(&mut oracle, &script, &voted(5, 2)), Ok(()));
        assert_eq!(feed(&mut oracle, &script, Fact::DiskFault { node: NODE, silent: true }), Ok(()));
        assert_eq!(observe(&mut oracle, &script, &recovered(1, None, 1, false)), Ok(()));
    }

    #[test]
    fn a_voter_that_is_lost_without_a_fault_is_found() {
        let (mut oracle, script) = (Promises::default(), Script::new());
        assert!(observe(&mut oracle, &script, &fenced()).is_err());
        // A replica fenced after recovery has diverged from its group, which another oracle checks.
        assert_eq!(observe(&mut oracle, &script, &recovered(1, None, 1, false)), Ok(()));
        assert_eq!(observe(&mut oracle, &script, &fenced()), Ok(()));
        assert_eq!(feed(&mut oracle, &script, Fact::WentDown { node: NODE, how: Down::Crashed }), Ok(()));
        assert!(observe(&mut oracle, &script, &fenced()).is_err());
        assert_eq!(feed(&mut oracle, &script, Fact::DiskFault { node: NODE, silent: false }), Ok(()));
        assert_eq!(observe(&mut oracle, &script, &fenced()), Ok(()));
    }
}
