//! How many body bytes one direction of a connection may have in flight. Pure: the caller supplies the time.
//!
//! TCP fills every queue on its path, and the votes of Raft would wait there. So the sender puts a mark behind its
//! bytes, and the receiver acknowledges it. The bytes before the mark, over the time until then, are the delivery rate.
//! The window is that rate times the least round trip plus [`QUEUE_TIME`]. Each connection adds [`WINDOW_BYTES_MIN`],
//! which moves those that share a link toward equal rates.

use mooseng_core::time::{Instant, WallTime};
use std::collections::VecDeque;
use std::time::Duration;

/// How long bytes should wait in the queue of a full link.
const QUEUE_TIME: Duration = Duration::from_millis(15);
pub(super) const WINDOW_BYTES_MIN: u64 = 16 << 10;
const WINDOW_BYTES_FIRST: u64 = 32 << 10;
const WINDOW_BYTES_MAX: u64 = 256 << 20;
/// A window grows to at most this multiple of what was in flight.
const GROWTH_MAX: u64 = 4;
const MARK_INTERVAL: Duration = Duration::from_millis(10);
/// A peer that acknowledges nothing gets no more marks than this.
const MARKS_MAX: usize = 256;
/// The least round trip is measured anew in each period, because a route may change. Periods follow the wall clock,
/// so that all connections of a link pause together, and find its queue empty.
const PERIOD_NANOS: i64 = 10_000_000_000;

pub(super) struct Window {
    /// The latest results. The largest counts, so that one late acknowledgement shrinks nothing.
    sizes: [u64; 3],
    /// Body bytes so far.
    sent: u64,
    marked: u64,
    acknowledged: u64,
    marks: VecDeque<Mark>,
    mark_last: u64,
    marked_at: Instant,
    /// The least round trips of this period and the one before.
    round_trips: [Duration; 2],
    period: Option<i64>,
    /// Nothing is sent until a mark with no bytes before it has returned.
    is_paused: bool,
}

struct Mark {
    number: u64,
    at: Instant,
    sent: u64,
    in_flight: u64,
}

impl Default for Window {
    fn default() -> Self {
        Self {
            sizes: [0, 0, WINDOW_BYTES_FIRST],
            sent: 0,
            marked: 0,
            acknowledged: 0,
            marks: VecDeque::new(),
            mark_last: 0,
            marked_at: Instant::ZERO,
            round_trips: [Duration::MAX; 2],
            period: None,
            is_paused: false,
        }
    }
}

impl Window {
    pub(super) fn bytes(&self) -> u64 {
        self.sizes.into_iter().fold(WINDOW_BYTES_MIN, u64::max)
    }

    pub(super) fn is_open(&self) -> bool {
        !self.is_paused && self.sent - self.acknowledged < self.bytes()
    }

    pub(super) fn on_send(&mut self, bytes: u64) {
        self.sent += bytes;
    }

    /// The number of the mark to send now, if one is due. A closed window always has a mark under way.
    pub(super) fn next_mark(&mut self, now: Instant) -> Option<u64> {
        let unmarked = self.sent - self.marked;
        let is_due = if self.is_paused {
            unmarked > 0 || self.marks.is_empty()
        } else {
            unmarked >= self.bytes() / 2 || (unmarked > 0 && now >= self.marked_at + MARK_INTERVAL)
        };
        if !is_due || self.marks.len() >= MARKS_MAX {
            return None;
        }
        self.mark_last += 1;
        self.marked = self.sent;
        self.marked_at = now;
        let in_flight = self.sent - self.acknowledged;
        self.marks.push_back(Mark { number: self.mark_last, at: now, sent: self.sent, in_flight });
        Some(self.mark_last)
    }

    /// Records that a mark and all before it have arrived. Returns its round trip, or `None` if it is not under way.
    pub(super) fn on_ack(&mut self, number: u64, now: Instant, wall: WallTime) -> Option<Duration> {
        let position = self.marks.iter().position(|mark| mark.number == number)?;
        let mark = self.marks.drain(..=position).next_back()?;
        let round_trip = now.since(mark.at);
        self.acknowledged = mark.sent;
        self.is_paused &= mark.in_flight > 0;
        let period = wall.0.div_euclid(PERIOD_NANOS);
        if self.period.replace(period).is_some_and(|before| before != period) {
            self.round_trips = [Duration::MAX, self.round_trips[0]];
            self.is_paused = mark.in_flight > 0;
        }
        self.round_trips[0] = self.round_trips[0].min(round_trip);
        if mark.in_flight > 0 {
            let size = self.size_for(mark.in_flight, round_trip);
            self.sizes = [self.sizes[1], self.sizes[2], size];
        }
        Some(round_trip)
    }

    fn size_for(&self, in_flight: u64, round_trip: Duration) -> u64 {
        let least = self.round_trips[0].min(self.round_trips[1]);
        // The quarter lets the window of a long path grow in a few round trips.
        let wanted = least + least / 4 + QUEUE_TIME;
        let delivered = u128::from(in_flight) * wanted.as_nanos() / round_trip.as_nanos().max(1);
        let size = delivered.min(WINDOW_BYTES_MAX.into()) as u64 + WINDOW_BYTES_MIN;
        if round_trip > wanted {
            return size;
        }
        // A sender with little to send has not tried the link's rate.
        size.min(in_flight * GROWTH_MAX).max(self.bytes())
    }
}
