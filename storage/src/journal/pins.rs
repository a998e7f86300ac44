//! Tracks which segments are still needed, from each stream's record positions and releases. No I/O.
//!
//! Segments are freed oldest first, so a stream that releases nothing pins everything after its oldest
//! record. [`Pins::pinned_bytes`] measures this.

use super::{Position, StreamId};
use std::collections::BTreeMap;

/// The positions of the first and the last record of a stream in a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct PinnedSpan {
    first: Position,
    last: Position,
}

#[derive(Debug, Default)]
pub(super) struct Pins {
    /// Every segment from the first needed one on that holds records, the one being written included.
    segments: BTreeMap<u64, BTreeMap<StreamId, PinnedSpan>>,
    released: BTreeMap<StreamId, Position>,
}

impl Pins {
    /// Registers a record of `stream` at `position` in segment `sequence`.
    pub(super) fn add(&mut self, sequence: u64, stream: StreamId, position: Position) {
        let spans = self.segments.entry(sequence).or_default();
        let span = spans.entry(stream).or_insert(PinnedSpan { first: position, last: position });
        assert!(span.last <= position, "records are added in order");
        span.last = position;
    }

    /// Releases the records of `stream` before `below`, which must not exceed the end of the log.
    pub(super) fn release(&mut self, stream: StreamId, below: Position) {
        let mark = self.released.entry(stream).or_default();
        *mark = below.max(*mark);
    }

    /// Forgets unneeded segments and returns the sequence of the first needed one. That is at most `active`,
    /// the segment being written.
    pub(super) fn first_needed(&mut self, active: u64) -> u64 {
        while let Some(entry) = self.segments.first_entry() {
            let needed = entry.get().iter().any(|(stream, span)| {
                let released = self.released.get(stream).copied().unwrap_or_default();
                span.last >= released
            });
            if needed || *entry.key() >= active {
                return *entry.key();
            }
            entry.remove();
        }
        active
    }

    /// Has `stream` an unreleased record in this segment or in an earlier one?
    pub(super) fn is_pinned_up_to(&self, stream: StreamId, sequence: u64) -> bool {
        let released = self.released.get(&stream).copied().unwrap_or_default();
        let mut spans = self.segments.range(..=sequence).filter_map(|(_, spans)| spans.get(&stream));
        spans.any(|span| span.last >= released)
    }

    /// Bytes from the oldest unreleased record of `stream` to `end`, the end of the log.
    pub(super) fn pinned_bytes(&self, stream: StreamId, end: Position) -> u64 {
        let released = self.released.get(&stream).copied().unwrap_or_default();
        let mut spans = self.segments.values().filter_map(|spans| spans.get(&stream));
        let oldest = spans.find(|span| span.last >= released).map(|span| span.first.max(released));
        oldest.map_or(0, |oldest| end.0.saturating_sub(oldest.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_stream_pins_all_later_segments() {
        let (slow, fast) = (StreamId(1), StreamId(2));
        let mut pins = Pins::default();
        pins.add(1, slow, Position(100));
        pins.add(1, fast, Position(200));
        pins.add(2, fast, Position(1_100));
        pins.add(3, fast, Position(2_100));
        assert_eq!(pins.first_needed(3), 1);
        pins.release(fast, Position(2_100));
        assert_eq!(pins.first_needed(3), 1, "the slow stream needs the first");
        assert_eq!(pins.pinned_bytes(slow, Position(3_000)), 2_900);
        assert_eq!(pins.pinned_bytes(fast, Position(3_000)), 900);
        pins.release(slow, Position(101));
        assert_eq!(pins.first_needed(3), 3);
        assert_eq!(pins.pinned_bytes(slow, Position(3_000)), 0);
    }

    #[test]
    fn the_segment_being_written_is_always_needed() {
        let mut pins = Pins::default();
        assert_eq!(pins.first_needed(7), 7);
        pins.add(7, StreamId(1), Position(10));
        pins.release(StreamId(1), Position(20));
        assert_eq!(pins.first_needed(7), 7);
        pins.release(StreamId(1), Position(5));
        assert_eq!(pins.first_needed(8), 8, "a release is never undone");
    }
}
