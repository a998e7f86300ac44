//! G9 beyond the fault budget: losses are reported and no call hangs. A server that is not serving at the end
//! must have reported why. If all servers serve, the `progress` checks apply. Every call returns by its
//! deadline, if only with a timeout. If a client finds a file lost in the final check, a metadata server must
//! already have reported slices with too few parts.

use super::progress::Progress;
use crate::{Down, Fact, FinalState, Observation, Oracle, Promise, Violation, seconds};
use mooseng_core::event::Event;
use mooseng_sim_plan::NodeName;
use std::collections::BTreeSet;
use std::time::Duration;

/// Extra time after a call's deadline for the error to reach the client.
const DEADLINE_SLACK: Duration = Duration::from_secs(2);

pub struct Reported {
    servers: u32,
    /// How long a call may take.
    call_max: Duration,
    /// `None` if losses may be undetectable, in which case servers cannot report them.
    progress: Option<Progress>,
    reported_reason: BTreeSet<NodeName>,
    /// Whether a server reported slices with too few parts.
    reported_loss: bool,
}

impl Reported {
    pub fn new(servers: u32, call_max: Duration, progress: Option<Progress>) -> Self {
        Self { servers, call_max, progress, reported_reason: BTreeSet::new(), reported_loss: false }
    }

    fn every_call_ended(&self, end: &FinalState<'_>) -> Result<(), Violation> {
        let limit = self.call_max + DEADLINE_SLACK;
        let waits = |called: mooseng_core::time::Instant| end.at.since(called) > limit;
        let hanging = end.history.operations().iter().find(|one| one.ended().is_none() && waits(one.called));
        let Some(operation) = hanging else { return Ok(()) };
        let what = format!("{operation} hangs: no result after {}", seconds(end.at.since(operation.called)));
        Err(self.violation(end.at, what).of_operation(operation.number))
    }
}

/// Whether the event reports that a replica's state is lost or uncertain.
fn is_report(event: &Event) -> bool {
    match event {
        Event::Fenced { .. } | Event::Recovered { waits: true, .. } => true,
        Event::Note(note) => note.contains("no replica here"),
        _ => false,
    }
}

impl Oracle for Reported {
    fn identity(&self) -> (&'static str, Promise) {
        ("reported", Promise(9))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        match seen.fact {
            Fact::Event { node, event } if is_report(event) => drop(self.reported_reason.insert(node)),
            Fact::Event { event: Event::Note(note), .. } if note.contains("too few parts to be read") => {
                self.reported_loss = true;
            }
            Fact::Unreadable { client, file, what, lost: true, last: true, .. } if !self.reported_loss => {
                let what = format!("client-{} cannot read {file:?} ({what}), an unreported loss", client + 1);
                return Err(self.violation(seen.at, what));
            }
            Fact::WentDown { node, how: Down::Halted } => drop(self.reported_reason.insert(node)),
            _ => {}
        }
        self.progress.as_mut().map_or(Ok(()), |progress| progress.observe(seen))
    }

    fn finish(&mut self, end: &FinalState<'_>) -> Result<(), Violation> {
        self.every_call_ended(end)?;
        let Some(progress) = &mut self.progress else { return Ok(()) };
        let serves = |node| end.replicas.iter().any(|replica| replica.node == node && replica.serving);
        let mut absent = (1..=self.servers).map(NodeName::Server).filter(|node| !serves(*node)).peekable();
        if absent.peek().is_none() {
            return progress.finish(end);
        }
        match absent.find(|node| !self.reported_reason.contains(node)) {
            None => Ok(()),
            Some(silent) => {
                Err(self.violation(end.at, format!("{silent} does not serve and reported no reason")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{GROUP, Script, feed, verdict};
    use super::*;
    use mooseng_core::id::{InodeId, ReplicaId};
    use mooseng_sim_model::testing::root_tree;

    const LIMIT: Duration = Duration::from_secs(5);

    fn oracle() -> Reported {
        Reported::new(1, LIMIT, Some(Progress::new(1, LIMIT)))
    }

    #[test]
    fn a_server_that_is_not_serving_must_report_why() {
        let script = Script::new();
        let violation = verdict(oracle(), &script, &[]).unwrap();
        assert_eq!((violation.oracle, violation.promise), ("reported", Promise(9)));
        assert_eq!(violation.what, "meta-1 does not serve and reported no reason");

        let mut oracle = oracle();
        let event = Event::Fenced { group: GROUP, replica: ReplicaId(1), reason: "it differs".to_owned() };
        let fact = Fact::Event { node: NodeName::Server(1), event: &event };
        assert_eq!(feed(&mut oracle, &script, fact), Ok(()));
        assert_eq!(verdict(oracle, &script, &[]), None);
    }

    #[test]
    fn an_unreported_loss_is_found() {
        let lost = |last| {
            let (client, file, what) = (0, InodeId::ROOT, "too few parts");
            Fact::Unreadable { client, file, what, promised: false, lost: true, last }
        };
        let script = Script::new();
        let mut oracle = oracle();
        assert_eq!(feed(&mut oracle, &script, lost(false)), Ok(()), "the report may still come");
        let violation = feed(&mut oracle, &script, lost(true)).unwrap_err();
        assert!(violation.what.ends_with("an unreported loss"), "{violation}");
        let event = Event::Note("2 slices have too few parts to be read, 7 among them".to_owned());
        let report = Fact::Event { node: NodeName::Server(1), event: &event };
        assert_eq!(feed(&mut oracle, &script, report), Ok(()));
        assert_eq!(feed(&mut oracle, &script, lost(true)), Ok(()));
    }

    #[test]
    fn progress_is_required_if_all_servers_serve() {
        let mut script = Script::new();
        let mut oracle = oracle();
        assert_eq!(feed(&mut oracle, &script, Fact::Healed), Ok(()));
        script.wait(LIMIT * 2);
        let replica = script.replica(1, root_tree());
        let violation = verdict(oracle, &script, &[replica]).unwrap();
        assert_eq!(violation.oracle, "progress");
    }

    #[test]
    fn a_hanging_call_is_found_even_with_undetectable_faults() {
        let mut script = Script::new();
        let number = script.call_mkdir(0, "a");
        let silent = || Reported::new(1, LIMIT, None);
        script.wait(LIMIT);
        assert_eq!(verdict(silent(), &script, &[]), None);
        script.wait(LIMIT);
        assert_eq!(verdict(silent(), &script, &[]).unwrap().operation, Some(number));
    }
}
