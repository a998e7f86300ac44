//! The human-readable trace of a run: one line per event, with simulated time, node and description. The
//! timeline page draws the same lines.
//!
//! This module only collects and formats events.

use mooseng_core::event::Event;
use mooseng_core::namespace::{Answer, FileExtent, FileLock, HeldRange, Op, Outcome, Query};
use mooseng_core::time::Instant;
use mooseng_sim_machine::{Fault, MachineEvent, NodeId, SimEvent, TraceLine};
use mooseng_sim_oracle::Violation;
use mooseng_sim_oracle::history::{CallInput, Ending, History, Operation};
use mooseng_sim_plan::{Action, NodeName, StepPath};
use std::fmt;

/// The contents of a trace line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum LineKind {
    /// An event of the machine or of the code under test.
    Event(SimEvent<NodeName>),
    /// A client began the call with this number.
    Called { number: usize, text: String },
    /// The call with this number ended.
    Ended { number: usize, text: String },
    /// A client began an operation on an open file or a mount.
    File { text: String, ended: Option<Instant> },
    /// A guarantee was violated.
    Violation(String),
}

/// A trace line. `who` is `None` for events that belong to no node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Line {
    pub at: Instant,
    pub who: Option<NodeName>,
    pub what: LineKind,
}

/// Collects the lines of a run.
#[derive(Clone, Debug, Default)]
pub struct TraceRecorder {
    lines: Vec<Line>,
}

impl TraceRecorder {
    /// Starts with lines that were collected during the run.
    pub fn new(lines: Vec<Line>) -> Self {
        Self { lines }
    }

    pub fn record(&mut self, at: Instant, who: Option<NodeName>, event: SimEvent<NodeName>) {
        self.lines.push(Line { at, who, what: LineKind::Event(event) });
    }

    /// Adds the machine's trace after the run, without polls and timers.
    pub fn machine(&mut self, lines: &[TraceLine], member: impl Fn(NodeId) -> NodeName) {
        for line in lines.iter().filter(|line| !matches!(line.what, SimEvent::Poll { .. } | SimEvent::Timer))
        {
            self.record(line.time, line.node.map(&member), line.what.clone().with_names(&member));
        }
    }

    /// Adds the clients' calls and their results.
    pub fn history(&mut self, history: &History) {
        for operation in history.operations() {
            let who = Some(NodeName::Client(operation.client as u32 + 1));
            let number = operation.number;
            let called = LineKind::Called { number, text: describe_input(&operation.input) };
            self.lines.push(Line { at: operation.called, who, what: called });
            if let Some(at) = operation.ended() {
                let ended = LineKind::Ended { number, text: describe_ending(operation) };
                self.lines.push(Line { at, who, what: ended });
            }
        }
    }

    pub fn violation(&mut self, failure: &Violation) {
        let text = format!("{} {}: {}", failure.promise, failure.oracle, failure.what);
        self.lines.push(Line { at: failure.at, who: None, what: LineKind::Violation(text) });
    }

    /// Returns all lines sorted by time. Lines with equal times stay in the order in which they were
    /// recorded.
    pub fn finish(mut self) -> Vec<Line> {
        self.lines.sort_by_key(|line| line.at);
        self.lines
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let micros = self.at.as_nanos() / 1_000;
        write!(f, "+{:>3}.{:06}  ", micros / 1_000_000, micros % 1_000_000)?;
        let who = self.who.map_or("-".to_owned(), |who| who.to_string());
        write!(f, "{who:<9} {}", self.what)
    }
}

impl fmt::Display for LineKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            LineKind::Event(SimEvent::Logic(event)) => f.write_str(&describe_event(event)),
            LineKind::Event(SimEvent::Machine(event)) => f.write_str(&describe_machine_event(event)),
            LineKind::Event(other) => other.fmt(f),
            LineKind::Called { number, text } => write!(f, "[{number}] {text}"),
            LineKind::Ended { number, text } => write!(f, "[{number}] = {text}"),
            LineKind::File { text, ended: Some(at) } => write!(f, "{text} (ends at {at})"),
            LineKind::File { text, ended: None } => write!(f, "{text} (does not end)"),
            LineKind::Violation(text) => write!(f, "VIOLATION: {text}"),
        }
    }
}

/// Describes a state change of the node that reported it.
pub fn describe_event(event: &Event) -> String {
    match event {
        Event::Recovered { group, replica, term, last, applied, waits, .. } => {
            let waits = if *waits { ", log tail uncertain" } else { "" };
            format!(
                "recovered {replica:?} of {group:?}: term {term}, log to {last}, applied to {applied}{waits}"
            )
        }
        Event::Cleared { replica, end, vouched, .. } => {
            let known = if *vouched { "nothing is missing" } else { "entries may be missing" };
            format!("{replica:?} is cleared: {known} up to {end}")
        }
        Event::Elected { group, replica, term } => {
            format!("{replica:?} is elected leader of {group:?}, term {term}")
        }
        Event::SteppedDown { group, replica, term } => {
            format!("{replica:?} steps down as leader of {group:?}, term {term}")
        }
        Event::Voted { replica, term, candidate, .. } => {
            format!("{replica:?} votes for {candidate:?} in term {term}")
        }
        Event::Acknowledged { replica, term, leader, index, .. } => {
            format!("{replica:?} acknowledges the log up to {index} to {leader:?} in term {term}")
        }
        Event::Committed { replica, term, index, counted, .. } => {
            format!("{replica:?} counts a majority up to {index} (term {counted}) in term {term}")
        }
        Event::HandingOver { group, replica, term, target } => {
            format!("{replica:?} hands {group:?} over to {target:?}, term {term}")
        }
        Event::Applied { index, term, request, .. } => match request {
            Some((session, sequence)) => {
                format!("applied {index} (term {term}): request {session:?}.{sequence}")
            }
            None => format!("applied {index} (term {term})"),
        },
        Event::LeaseRead { replica, term, applied, .. } => {
            format!("{replica:?} serves a lease read in term {term}, at index {applied}")
        }
        Event::SnapshotTaken { replica, index, .. } => format!("{replica:?} took a snapshot at {index}"),
        Event::SnapshotInstalled { replica, index, .. } => {
            format!("{replica:?} installed a snapshot of {index}")
        }
        Event::SnapshotFetchFailed { index, why, .. } => {
            format!("snapshot {index} could not be fetched: {why}")
        }
        Event::Members { group, voters, learners, .. } => {
            format!("{group:?} has the voters {voters:?} and the learners {learners:?}")
        }
        Event::Fenced { replica, reason, .. } => format!("{replica:?} is fenced: {reason}"),
        Event::SessionEnded { index, session, .. } => format!("{session:?} ended at index {index}"),
        Event::WriteBackFailed { file, why, .. } => {
            format!("{file:?}: write-back failed: {why}")
        }
        Event::DiskSpace { free_bytes, reserved_bytes, short: true, .. } => {
            format!("disk is nearly full: {free_bytes} bytes are free, {reserved_bytes} are reserved")
        }
        Event::DiskSpace { free_bytes, .. } => format!("disk has space again: {free_bytes} bytes are free"),
        Event::DiskStalled { is_stalled: true } => "disk has not answered for 10 s".to_owned(),
        Event::DiskStalled { is_stalled: false } => "disk answers again".to_owned(),
        Event::MapsFull { session, sequence, extents } => {
            format!("no map memory for {session:?}.{sequence}: {extents} extents are in use")
        }
        Event::Info(text) | Event::Note(text) => text.clone(),
    }
}

pub(crate) fn describe_machine_event(event: &MachineEvent) -> String {
    match event {
        MachineEvent::Booted { incarnation: 1 } => "boots".to_owned(),
        MachineEvent::Booted { incarnation } => format!("boots again (incarnation {incarnation})"),
        MachineEvent::Halted { reason } => format!("stops itself: {reason}"),
        MachineEvent::Fault(fault) => format!("FAULT {}", describe_fault(fault)),
        MachineEvent::FaultOver(fault) => format!("fault ended: {}", describe_fault(fault)),
        MachineEvent::Struck { kind, what } => format!("FAULT hit: {kind}, {what}"),
        MachineEvent::Triggered(trigger) => {
            format!("trigger fired at {:?} number {}", trigger.kind, trigger.count)
        }
        MachineEvent::Probe(name) => format!("reaches the probe `{name}`"),
        MachineEvent::Healed => "everything is healed".to_owned(),
        other => format!("{other:?}").to_lowercase(),
    }
}

/// Formats a fault as a short label: `kind key=value`.
pub fn describe_fault(fault: &Fault) -> String {
    let mut label = fault.kind().to_owned();
    if let Ok(serde_json::Value::Object(fields)) = serde_json::to_value(fault) {
        for (key, value) in fields.iter().filter(|(key, _)| *key != "fault") {
            match value {
                serde_json::Value::Null => {}
                serde_json::Value::String(text) if text.is_empty() => {}
                serde_json::Value::String(text) => label.push_str(&format!(" {key}={text}")),
                value => label.push_str(&format!(" {key}={}", value.to_string().replace('"', ""))),
            }
        }
    }
    label
}

/// Describes a change or query. If a plan can contain it, it has the same form as there.
pub fn describe_input(input: &CallInput) -> String {
    match input {
        CallInput::Change(change) => match change {
            Op::GrantSlices { inode, count } => format!("request {count} slices for {inode:?}"),
            Op::AbandonSlices { slices } => format!("abandon {slices:?}"),
            Op::Commit { inode, extents, .. } => format!("commit {} to {inode:?}", describe_extents(extents)),
            Op::Compact { inode, replaced, extents, .. } => format!(
                "replace {} of {inode:?} by {}",
                describe_extents(replaced),
                describe_extents(extents)
            ),
            Op::StoreInline { slice, places } => {
                format!("store {} slices as {:?}", places.len(), slice.slice)
            }
            Op::Rewrite { old, slice } => format!("rewrite {old:?} as {:?}", slice.slice),
            Op::PurgeTrash { directory, .. } => format!("purge trash of {directory:?}"),
            Op::Lengthen { inode, size } => format!("lengthen {inode:?} to {size} bytes"),
            Op::Lock { inode, lock } => format!("lock {} of {inode:?}", describe_lock(lock)),
            Op::SetAccessTimes { times } => {
                let times: Vec<_> = times.iter().map(|time| (time.inode, time.atime.0)).collect();
                format!("report reads {times:?}")
            }
            other => Action::Change(other.clone().map(StepPath::from)).to_string(),
        },
        CallInput::Query(Query::ReadDir { directory, cookie, limit }) => {
            format!("list {directory:?} after {cookie}, at most {limit}")
        }
        CallInput::Query(Query::GetLock { inode, lock, .. }) => {
            format!("test lock {} of {inode:?}", describe_lock(lock))
        }
        CallInput::Query(other) => Action::Query(other.clone().map(StepPath::from)).to_string(),
    }
}

fn describe_lock(lock: &FileLock) -> String {
    let HeldRange { range, exclusive, .. } = lock.held;
    let mode = if exclusive { "exclusive" } else { "shared" };
    format!("{}..={} {mode} for {:?} {}", range.first(), range.last(), lock.owner.kind, lock.owner.number)
}

fn describe_extents(extents: &[FileExtent]) -> String {
    let describe = |extent: &FileExtent| {
        let FileExtent { offset, slice, slice_offset, .. } = extent;
        format!("{offset}..{}={slice}+{slice_offset}", extent.end())
    };
    format!("[{}]", extents.iter().map(describe).collect::<Vec<_>>().join(", "))
}

/// Describes how an operation ended.
pub fn describe_ending(operation: &Operation) -> String {
    match &operation.ending {
        Ending::Never => "no reply".to_owned(),
        Ending::NotExecuted { .. } => "not executed".to_owned(),
        Ending::Denied { .. } => "denied: its chunk server is retired".to_owned(),
        Ending::StoreFirst { .. } => "store the data first".to_owned(),
        Ending::Unknown { .. } => "gave up: outcome unknown".to_owned(),
        Ending::Answered { outcome, index, .. } => format!("{} (index {index})", describe_outcome(outcome)),
    }
}

fn describe_outcome(outcome: &Outcome) -> String {
    match outcome {
        Err(refusal) => format!("refused: {refusal}"),
        Ok(answer @ (Answer::Usage { .. } | Answer::Space { .. } | Answer::Batch(_))) => {
            format!("{answer:?}")
        }
        Ok(Answer::Done) => "done".to_owned(),
        Ok(Answer::Target(target)) => format!("{target:?}"),
        Ok(Answer::Parent(parent)) => format!("{parent:?}"),
        Ok(Answer::Value(value)) => mooseng_sim_model::acl::print(value)
            .unwrap_or_else(|| format!("{:?}", String::from_utf8_lossy(value))),
        Ok(Answer::XattrNames(names)) => format!("{names:?}"),
        Ok(Answer::Elsewhere { inode, .. }) => format!("{inode:?} in another group"),
        Ok(Answer::Lock(lock)) => lock.as_ref().map_or("nothing".to_owned(), describe_lock),
        Ok(Answer::Attr(attr)) => format!(
            "{:?}: {:?}, mode {:o}, {} links, {}:{}, {} bytes, version {}",
            attr.inode, attr.kind, attr.mode, attr.links, attr.uid, attr.gid, attr.size, attr.version
        ),
        Ok(Answer::Entries { entries, end }) => {
            let names: Vec<String> =
                entries.owned().map(|entry| format!("{:?} {:?}", entry.name, entry.inode)).collect();
            format!("[{}]{}", names.join(", "), if *end { ", the end" } else { "" })
        }
        Ok(Answer::Slices { first, count }) => format!("{count} slices from {first} on"),
        Ok(Answer::Map { extents, end, .. }) => format!("{} up to {end}", describe_extents(extents)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::{ReplicaId, SessionId};
    use mooseng_sim_oracle::Oracle;
    use mooseng_sim_oracle::testing::{GROUP, Script};
    use mooseng_sim_oracle::tree::WellFormed;
    use std::time::Duration;

    fn render(lines: &[Line]) -> Vec<String> {
        lines.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn events_are_formatted_in_time_order() {
        let mut script = Script::new();
        script.wait(Duration::from_millis(1_500));
        script.mkdir(0, "a");
        let mut recorder = TraceRecorder::default();
        recorder.history(&script.history);
        let one = Some(NodeName::Server(1));
        let at = Instant::from_nanos(1_000_000_000);
        let elected = Event::Elected { group: GROUP, replica: ReplicaId(1), term: 4 };
        recorder.record(at, one, SimEvent::Logic(elected));
        let request = Some((SessionId(1), 1));
        let (index, term, hash, replica) = (7, 4, 0, ReplicaId(1));
        let applied = Event::Applied { group: GROUP, replica, index, term, hash, request, stamp: None };
        recorder.record(at, one, SimEvent::Logic(applied));
        let fault = Fault::Crash { node: "meta-2".to_owned(), restart_ms: Some(80) };
        recorder.record(at, Some(NodeName::Server(2)), SimEvent::Machine(MachineEvent::Fault(fault)));
        let node = Some(NodeId(0));
        let line = |what| TraceLine { time: Instant::from_nanos(1_250_000), node, what, hash: 0 };
        let lines = [
            line(SimEvent::Timer),
            line(SimEvent::Sent { target: NodeId(1), serial: 3, bytes: 120 }),
            line(SimEvent::DiskBegun { what: "sync", path: "journal/1".to_owned(), offset: 0, bytes: 0 }),
        ];
        recorder.machine(&lines, |node| NodeName::Server(node.0 + 1));
        assert_eq!(
            render(&recorder.finish()),
            [
                "+  0.001250  meta-1    -> meta-2 #3, 120 bytes",
                "+  0.001250  meta-1    sync journal/1",
                "+  1.000000  meta-1    r1 is elected leader of g1, term 4",
                "+  1.000000  meta-1    applied 7 (term 4): request n1.1",
                "+  1.000000  meta-2    FAULT crash node=meta-2 restart_ms=80",
                "+  1.500000  client-1  [0] mkdir d1/a",
                "+  1.500001  client-1  [0] = d2: Directory, mode 755, 2 links, 0:0, 0 bytes, version 1 (index 1)",
            ]
        );
    }

    #[test]
    fn a_violation_gets_its_own_line() {
        let mut recorder = TraceRecorder::default();
        let at = Instant::from_nanos(12_417_000_000);
        let failure = WellFormed.violation(at, "a cycle".to_owned());
        recorder.violation(&failure);
        assert_eq!(render(&recorder.finish()), ["+ 12.417000  -         VIOLATION: G8 tree: a cycle"]);
    }
}
