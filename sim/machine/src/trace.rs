//! A rolling hash of all events and, optionally, a readable line for each. Two runs are identical exactly if
//! their hashes are equal. If they differ, the lines show the first divergence.

use super::node::NodeId;
use super::observe::SimEvent;
use mooseng_core::event::Event;
use mooseng_core::time::Instant;
use std::fmt;

/// One traced event.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TraceLine {
    pub time: Instant,
    pub node: Option<NodeId>,
    pub what: SimEvent,
    /// The rolling hash after it.
    pub hash: u128,
}

impl fmt::Display for TraceLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let nanos = self.time.as_nanos();
        write!(f, "+{}.{:09}s ", nanos / 1_000_000_000, nanos % 1_000_000_000)?;
        match self.node {
            Some(node) => write!(f, "n{:<3} ", node.0)?,
            None => write!(f, "     ")?,
        }
        write!(f, "{}", self.what.clone().with_names(|node| format!("n{}", node.0)))
    }
}

/// The kind of event, as input to the hash.
#[derive(Clone, Copy)]
pub(crate) enum Tag {
    Poll = 1,
    Timer,
    Sent,
    Delivered,
    Connection,
    DiskBegun,
    DiskDone,
    Noted,
    Machine,
}

pub(crate) struct Trace {
    low: u64,
    high: u64,
    lines: Option<Vec<TraceLine>>,
}

const LOW: u64 = 0xa076_1d64_78bd_642f;
const HIGH: u64 = 0xe703_7ed1_a0b4_28db;

/// Multiplies to 128 bits and folds: every bit of both words reaches every bit of the result.
fn fold(left: u64, right: u64) -> u64 {
    let product = u128::from(left) * u128::from(right);
    (product as u64) ^ (product >> 64) as u64
}

impl Trace {
    pub(crate) fn new() -> Self {
        Self { low: LOW, high: HIGH, lines: None }
    }

    pub(crate) fn record(&mut self) {
        self.lines.get_or_insert_default();
    }

    /// Hashes one event. Calls `line` only if lines are being recorded.
    pub(crate) fn absorb(
        &mut self,
        tag: Tag,
        time: u64,
        node: Option<NodeId>,
        details: [u64; 2],
        line: impl FnOnce() -> SimEvent,
    ) {
        let tag_and_node = (tag as u64) << 32 | node.map_or(0xffff_ffff, |node| u64::from(node.0));
        self.low = fold(self.low ^ time, LOW ^ tag_and_node);
        self.high = fold(self.high ^ self.low ^ details[0], HIGH ^ details[1]);
        if let Some(lines) = &mut self.lines {
            let hash = u128::from(self.high) << 64 | u128::from(self.low);
            lines.push(TraceLine { time: Instant::from_nanos(time), node, what: line(), hash });
        }
    }

    pub(crate) fn hash(&self) -> u128 {
        u128::from(self.high) << 64 | u128::from(self.low)
    }

    pub(crate) fn take_lines(&mut self) -> Vec<TraceLine> {
        self.lines.as_mut().map(std::mem::take).unwrap_or_default()
    }
}

/// Hashes formatted text. Used for events too rare to need a fast path.
struct TextHash(u64);

impl fmt::Write for TextHash {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for chunk in text.as_bytes().chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.0 = fold(self.0 ^ u64::from_le_bytes(word), LOW ^ chunk.len() as u64);
        }
        Ok(())
    }
}

pub(crate) fn text_hash(text: fmt::Arguments<'_>) -> u64 {
    let mut hash = TextHash(HIGH);
    // Writing to the hash cannot fail.
    let _ = fmt::write(&mut hash, text);
    hash.0
}

/// The hash input for an event. Frequent events avoid the cost of formatting.
pub(crate) fn event_details(event: &Event) -> [u64; 2] {
    match event {
        Event::Applied { group, replica, index, term, hash, .. } => {
            let origin = fold(group.0 ^ LOW, replica.0 ^ HIGH) ^ fold(index ^ LOW, term ^ HIGH);
            [origin, fold(*hash as u64 ^ LOW, (hash >> 64) as u64 ^ HIGH)]
        }
        Event::LeaseRead { group, replica, term, applied } => {
            [fold(group.0 ^ HIGH, replica.0 ^ LOW), fold(term ^ HIGH, applied ^ LOW)]
        }
        Event::Acknowledged { group, replica, term, leader, index } => {
            let origin = fold(group.0 ^ LOW, replica.0 ^ LOW) ^ fold(leader.0 ^ HIGH, 1);
            [origin, fold(term ^ LOW, index ^ HIGH)]
        }
        Event::Committed { group, replica, term, index, counted } => {
            let origin = fold(group.0 ^ HIGH, replica.0 ^ HIGH) ^ fold(counted ^ LOW, 2);
            [origin, fold(term ^ LOW, index ^ HIGH)]
        }
        other => [text_hash(format_args!("{other:?}")), 0],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hash_of(events: &[(u64, u32, [u64; 2])]) -> u128 {
        let mut trace = Trace::new();
        for (time, node, details) in events {
            trace.absorb(Tag::Timer, *time, Some(NodeId(*node)), *details, || SimEvent::Timer);
        }
        trace.hash()
    }

    #[test]
    fn the_hash_depends_on_every_field_and_on_order() {
        let base = hash_of(&[(1, 2, [3, 4]), (5, 6, [7, 8])]);
        for other in [
            hash_of(&[(2, 2, [3, 4]), (5, 6, [7, 8])]),
            hash_of(&[(1, 3, [3, 4]), (5, 6, [7, 8])]),
            hash_of(&[(1, 2, [4, 4]), (5, 6, [7, 8])]),
            hash_of(&[(1, 2, [3, 5]), (5, 6, [7, 8])]),
            hash_of(&[(5, 6, [7, 8]), (1, 2, [3, 4])]),
            hash_of(&[(1, 2, [3, 4])]),
        ] {
            assert_ne!(base, other);
        }
    }

    #[test]
    fn lines_are_recorded_only_when_enabled() {
        let mut trace = Trace::new();
        trace.absorb(Tag::Timer, 1, None, [0, 0], || unreachable!("lines are not being recorded"));
        trace.record();
        trace.absorb(Tag::Poll, 2_000_000_001, Some(NodeId(1)), [0, 0], || SimEvent::Poll { task: "main" });
        let lines = trace.take_lines();
        assert_eq!(lines[0].to_string(), "+2.000000001s n1   poll main");
        assert_eq!(lines[0].hash, trace.hash());
    }
}
