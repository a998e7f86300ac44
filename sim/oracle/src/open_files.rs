//! G8: an open file exists even after it is unlinked, and an orphan that no client has open is deleted.
//!
//! Clients report a file as open from before they request the open until after they have sent the close,
//! or until their session has ended.
//! Leaked orphans are checked only if the run ended with a long enough idle period, every session on the
//! servers belongs to a client that has reached the last leader of the orphan's group or has sent a keep-alive
//! since, and a quorum remains to commit the deletion.

use crate::{Fact, FinalState, Observation, Oracle, Promise, Violation};
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, InodeId, SessionId, Slot};
use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// How soon an orphan must be deleted after the last activity that could keep it alive.
const DELETE_WITHIN: Duration = Duration::from_secs(3);

#[derive(Default)]
pub struct OpenFiles {
    /// If clocks exceed their drift bound, two leaders may serve at once.
    clocks_within_bound: bool,
    /// The session of each client.
    sessions: BTreeMap<usize, SessionId>,
    /// When each client last received each group's reply to a query.
    answered: BTreeMap<(usize, GroupId), Instant>,
    /// The owners of the slots that have moved.
    moved: BTreeMap<Slot, GroupId>,
    open: BTreeMap<(SessionId, InodeId), u32>,
    /// When each session ended.
    ended: BTreeMap<SessionId, Instant>,
    /// The time between two keep-alives of a session.
    renewal: Duration,
    /// The last election or slot move. After both, a leader asks the sessions for their open files.
    asked: Instant,
    elected: Instant,
    /// The time of the last change, open, close or new session.
    last_activity: Instant,
}

impl OpenFiles {
    pub fn new(clocks_within_bound: bool) -> Self {
        Self { clocks_within_bound, ..Self::default() }
    }

    pub fn with_session_lifetime(self, lifetime: Duration) -> Self {
        Self { renewal: lifetime / 3, ..self }
    }

    fn count(&mut self, session: SessionId, inode: InodeId, open: bool) {
        let times = self.open.entry((session, inode)).or_default();
        *times = if open { *times + 1 } else { times.saturating_sub(1) };
        if *times == 0 {
            self.open.remove(&(session, inode));
        }
    }

    /// Whether every session is accounted for and the run has been idle long enough to delete this orphan.
    fn is_quiet(&self, end: &FinalState<'_>, sessions: &[SessionId], orphan: InodeId) -> bool {
        let group = self.moved.get(&orphan.slot()).copied().unwrap_or(end.history.owners().of_inode(orphan));
        let latest = self.last_activity.max(self.asked);
        let is_renewed = self.asked + self.renewal + DELETE_WITHIN <= end.at;
        let known = |session: &SessionId| {
            let client = self.sessions.iter().find(|(_, held)| *held == session).map(|(client, _)| client);
            self.answered.iter().any(|((asker, answerer), at)| {
                let has_attached = is_renewed || (*answerer == group && *at > self.asked);
                Some(asker) == client && has_attached && *at > self.elected && *at + DELETE_WITHIN <= end.at
            })
        };
        latest + DELETE_WITHIN <= end.at && sessions.iter().all(known)
    }
}

impl Oracle for OpenFiles {
    fn identity(&self) -> (&'static str, Promise) {
        ("open-files", Promise(8))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen.fact {
            Fact::Session { client, session } => {
                self.last_activity = seen.at;
                self.sessions.insert(client, session);
            }
            Fact::OpenChanged { session, inode, open } => {
                self.last_activity = seen.at;
                self.count(session, inode, open);
            }
            Fact::OpenFileMissing { client, inode } if self.clocks_within_bound => {
                let what = format!("client-{} has {inode:?} open, but it was deleted", client + 1);
                return Err(self.violation(seen.at, what));
            }
            Fact::Event { event: Event::Elected { .. }, .. } => {
                self.elected = seen.at;
                self.asked = seen.at;
            }
            Fact::Event { event: Event::SessionEnded { session, .. }, .. } => {
                self.ended.insert(*session, seen.at);
            }
            Fact::SlotsMoved(moved) => {
                self.asked = seen.at;
                self.moved.extend(moved.slots.iter().map(|slot| (*slot, moved.target)));
            }
            Fact::Called { number } if seen.history.operations()[number].change().is_some() => {
                self.last_activity = seen.at;
            }
            Fact::Ended { number } => {
                let operation = &seen.history.operations()[number];
                if operation.change().is_none() && operation.answered().is_some() {
                    self.answered.insert((operation.client, operation.group), seen.at);
                }
            }
            _ => {}
        }
        Ok(())
    }

    fn finish(&mut self, end: &FinalState<'_>) -> Result<(), Violation> {
        let Some(replica) = end.newest_served() else { return Ok(()) };
        let is_over = |session| self.ended.get(session).is_some_and(|at| *at + DELETE_WITHIN <= end.at);
        let held =
            |inode: InodeId| self.open.keys().any(|(session, open)| *open == inode && !is_over(session));
        match replica
            .tree
            .orphans()
            .find(|inode| !held(*inode) && self.is_quiet(end, &replica.tree.sessions, *inode))
        {
            None => Ok(()),
            Some(inode) => {
                let node = replica.node;
                let what = format!("{node} keeps {inode:?}, an orphan that no client has open");
                Err(self.violation(end.at, what))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{GROUP, Script, feed};
    use super::*;
    use crate::history::{CallInput, Ending};
    use mooseng_core::id::ReplicaId;
    use mooseng_core::namespace::{Answer, Query};
    use mooseng_sim_model::testing::{attr, file, root_tree};
    use mooseng_sim_plan::NodeName;

    #[test]
    fn an_open_file_that_is_gone_is_reported() {
        let gone = || Fact::OpenFileMissing { client: 0, inode: file(7) };
        let violation = feed(&mut OpenFiles::new(true), &Script::new(), gone()).unwrap_err();
        assert_eq!(violation.what, "client-1 has f7 open, but it was deleted");
        assert_eq!(feed(&mut OpenFiles::new(false), &Script::new(), gone()), Ok(()));
    }

    fn get_attr(script: &mut Script, oracle: &mut OpenFiles) {
        let inode = file(7);
        let number = script.call(0, CallInput::Query(Query::GetAttr { inode }));
        let outcome = Ok(Answer::Attr(attr(inode, 0, 1)));
        script.history.end(number, Ending::Answered { at: script.now, outcome, index: 1, cached: false });
        feed(oracle, script, Fact::Ended { number }).unwrap();
    }

    #[test]
    fn a_session_that_has_ended_keeps_no_orphan() {
        let passes = [1, 9].map(|wait| {
            let (mut script, mut oracle, session) = (Script::new(), OpenFiles::new(true), SessionId(4));
            feed(&mut oracle, &script, Fact::OpenChanged { session, inode: file(7), open: true }).unwrap();
            script.wait(DELETE_WITHIN);
            let event = &Event::SessionEnded { group: GROUP, replica: ReplicaId(1), index: 9, session };
            feed(&mut oracle, &script, Fact::Event { node: NodeName::Server(1), event }).unwrap();
            script.wait(Duration::from_secs(wait));
            let mut tree = root_tree();
            tree.inodes.push(attr(file(7), 0, 1));
            let replicas = [script.replica(1, tree)];
            oracle.finish(&FinalState { quorum: 1, ..script.end(&replicas, &[]) }).is_ok()
        });
        assert_eq!(passes, [true, false]);
    }

    #[test]
    fn a_leaked_orphan_is_reported_after_an_idle_period() {
        let check = |wait: u64, known: bool, open: bool, quorum: bool| {
            let (mut script, mut oracle) = (Script::new(), OpenFiles::new(true));
            let session = SessionId(4);
            feed(&mut oracle, &script, Fact::Session { client: 0, session }).unwrap();
            for open in [true, open] {
                feed(&mut oracle, &script, Fact::OpenChanged { session, inode: file(7), open }).unwrap();
            }
            script.wait(Duration::from_millis(1));
            get_attr(&mut script, &mut oracle);
            script.wait(Duration::from_secs(wait));
            let mut tree = root_tree();
            tree.inodes.push(attr(file(7), 0, 1));
            tree.sessions = vec![SessionId(if known { 4 } else { 5 })];
            let replicas = [script.replica(1, tree)];
            let quorum = if quorum { 1 } else { 2 };
            oracle.finish(&FinalState { quorum, ..script.end(&replicas, &[]) }).err()
        };
        let violation = check(9, true, false, true).unwrap();
        assert!(violation.what.contains("keeps f7"), "{violation}");
        assert_eq!(check(9, true, true, true), None);
        assert_eq!(check(9, false, false, true), None);
        assert_eq!(check(1, true, false, true), None);
        assert_eq!(check(9, true, false, false), None, "deletion needs a quorum");
    }
}
