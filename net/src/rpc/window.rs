//! How many body bytes one direction of a connection may have in flight. Pure: the caller supplies the time.
//!
//! TCP fills every queue on its path, and the votes of Raft would wait there. So the sender puts a mark behind its
//! bytes, and the receiver acknowledges it. The bytes before the mark, over the time until then, are the delivery rate.
//! The window is what that rate carries in a round trip, if the mark waits for [`QUEUE_TIME`] on its way out. Each
//! connection adds about the root of its window, which moves those that share a link toward equal rates.

use mooseng_core::plant;
use mooseng_core::time::{Instant, WallTime};
use std::collections::VecDeque;
use std::time::Duration;

/// How long bytes should wait in the queue of a full link.
const QUEUE_TIME: Duration = Duration::from_millis(15);
/// Smaller pieces would lose a tenth to headers.
const WINDOW_BYTES_MIN: u64 = 4 << 10;
const WINDOW_BYTES_MAX: u64 = 256 << 20;
/// Others may have filled the link while a connection was idle, or has waited for an acknowledgement.
const IDLE_MAX: Duration = Duration::from_secs(1);
const WINDOW_BYTES_AFTER_IDLE: u64 = 128 << 10;
/// Many connections on a slow link overfill it even with the least windows. Beyond this queue, they leave gaps.
const GAPS_AFTER: Duration = Duration::from_millis(70);
const GAP_MAX: Duration = Duration::from_millis(500);
/// A window grows to at most this multiple of what was in flight.
const GROWTH_MAX: u64 = 4;
const MARK_INTERVAL: Duration = Duration::from_millis(10);
/// A peer that acknowledges nothing gets no more marks than this.
const MARKS_MAX: usize = 256;
/// A connection with a queue measures its least delay anew in each period, because a route may change. Periods follow
/// the wall clock, so that all connections of a link pause together, and find its queue empty.
const PERIOD_NANOS: i64 = 10_000_000_000;
/// A new connection takes the queue of the others for its least delay, and so pushes them aside. If that may be the
/// case, it begins with some short periods, which can only lower its least delay.
const EARLY_PERIOD_NANOS: i64 = 500_000_000;
const EARLY_PERIODS: u32 = 6;
const PAUSE_MAX: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Window {
    /// The latest results. The largest counts, so that one late acknowledgement shrinks nothing.
    sizes: [u64; 3],
    /// Body bytes so far.
    sent: u64,
    sent_at: Instant,
    marked: u64,
    acknowledged: u64,
    marks: VecDeque<Mark>,
    mark_last: u64,
    marked_at: Instant,
    /// The least delays since the last pause began.
    least: Delay,
    /// The latest round trip, its time in the queue, and the wall time at its end.
    latest: Option<(Duration, Duration, WallTime)>,
    pause: Option<Pause>,
    early_pauses: u32,
    gap_until: Option<Instant>,
    has_met_queue: bool,
}

#[derive(Clone, Copy)]
struct Delay {
    round_trip: Duration,
    /// The way out, plus the difference between the two clocks.
    outward_micros: i128,
}

/// No bytes are sent until a mark without bytes before it returns after `until`.
struct Pause {
    until: Instant,
    least: Delay,
}

struct Mark {
    number: u64,
    at: Instant,
    sent: u64,
    in_flight: u64,
}

/// The acknowledgement of a mark, with the receiver's clock at its arrival.
#[derive(Clone, Copy)]
pub(super) struct Ack {
    pub(super) number: u64,
    pub(super) arrival_micros: u64,
}

impl Default for Delay {
    fn default() -> Self {
        Self { round_trip: Duration::MAX, outward_micros: i128::MAX }
    }
}

impl Delay {
    fn lower_to(&mut self, other: Self) {
        self.round_trip = self.round_trip.min(other.round_trip);
        self.outward_micros = self.outward_micros.min(other.outward_micros);
    }

    /// The time in queues on the way out. The round trip bounds it, because clocks drift.
    fn beyond(self, least: Self) -> Duration {
        let micros = u64::try_from(self.outward_micros - least.outward_micros).unwrap_or(u64::MAX);
        Duration::from_micros(micros).min(self.round_trip - least.round_trip)
    }
}

impl Window {
    fn bytes(&self) -> u64 {
        self.sizes.into_iter().fold(WINDOW_BYTES_MIN, u64::max)
    }

    /// A longer body goes in pieces of this length.
    pub(super) fn piece_bytes(&self) -> u64 {
        plant!("only-whole-frames-count", (self.bytes() / 4).max(WINDOW_BYTES_MIN), u64::MAX)
    }

    pub(super) fn is_open(&self) -> bool {
        let has_measured = self.latest.is_some();
        has_measured
            && self.pause.is_none()
            && self.gap_until.is_none()
            && self.sent - self.acknowledged < self.bytes()
    }

    /// When to call [`Self::on_timer`].
    pub(super) fn due(&self) -> Option<Instant> {
        self.gap_until
    }

    /// Returns whether a gap has ended.
    pub(super) fn on_timer(&mut self, now: Instant) -> bool {
        self.gap_until.take_if(|until| now >= *until).is_some()
    }

    pub(super) fn on_send(&mut self, bytes: u64, now: Instant) {
        self.sent += bytes;
        self.sent_at = now;
    }

    /// The number of the mark to send now, if one is due. A closed window always has a mark under way, or a timer.
    pub(super) fn next_mark(&mut self, now: Instant, has_backlog: bool) -> Option<u64> {
        if has_backlog && now.since(self.sent_at) >= IDLE_MAX.saturating_add(self.least.round_trip) {
            self.sizes = [self.bytes().min(WINDOW_BYTES_AFTER_IDLE); 3];
            self.has_met_queue = false;
        }
        let unmarked = self.sent - self.marked;
        let is_due = if self.pause.is_some() {
            unmarked > 0 || self.marks.is_empty()
        } else if self.mark_last == 0 {
            // All bytes wait for the first one, which finds the least delay.
            has_backlog
        } else {
            unmarked >= self.bytes() / 4 || (unmarked > 0 && now >= self.marked_at + MARK_INTERVAL)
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
    pub(super) fn on_ack(&mut self, ack: Ack, now: Instant, wall: WallTime) -> Option<Duration> {
        let position = self.marks.iter().position(|mark| mark.number == ack.number)?;
        let mark = self.marks.drain(..=position).next_back()?;
        self.acknowledged = mark.sent;
        let round_trip = now.since(mark.at);
        let outward_micros = i128::from(ack.arrival_micros) - i128::from(mark.at.as_nanos() / 1_000);
        let queue = self.measure(Delay { round_trip, outward_micros }, &mark, now);
        self.pause_if_due(now, wall);
        self.latest = Some((round_trip, queue, wall));
        if mark.in_flight > 0 {
            let size = self.size_for(mark.in_flight, round_trip, queue);
            self.sizes = [self.sizes[1], self.sizes[2], size];
            if self.bytes() == WINDOW_BYTES_MIN && queue > GAPS_AFTER {
                self.gap_until = Some(now + (2 * (queue - GAPS_AFTER)).min(GAP_MAX));
            }
        }
        Some(round_trip)
    }

    /// Returns how long the mark has waited in the queue.
    fn measure(&mut self, delay: Delay, mark: &Mark, now: Instant) -> Duration {
        self.least.lower_to(delay);
        if let Some(pause) = &mut self.pause {
            pause.least.lower_to(delay);
        }
        if let Some(pause) = self.pause.take_if(|pause| now >= pause.until && mark.in_flight == 0) {
            self.least = pause.least;
        }
        delay.beyond(self.least)
    }

    fn pause_if_due(&mut self, now: Instant, wall: WallTime) {
        let Some((round_trip, queue, before)) = self.latest else { return };
        let has_begun = |period: i64| {
            let is_on_time = Duration::from_nanos(wall.0.rem_euclid(period) as u64) < 4 * round_trip;
            before.0.div_euclid(period) != wall.0.div_euclid(period) && is_on_time
        };
        // Even without a queue, a least delay may contain that of other connections.
        let may_queue = self.is_long(queue) || self.least.round_trip > QUEUE_TIME / 8;
        if !may_queue || self.pause.is_some() {
            return;
        }
        let is_suspect =
            self.is_long(queue) && (QUEUE_TIME / 8..QUEUE_TIME * 5).contains(&self.least.round_trip);
        if has_begun(PERIOD_NANOS) {
            // After two round trips, the other connections have paused, and their bytes have left the queue.
            self.pause =
                Some(Pause { until: now + (2 * round_trip).min(PAUSE_MAX), least: Delay::default() });
        } else if is_suspect && self.early_pauses < EARLY_PERIODS && has_begun(EARLY_PERIOD_NANOS) {
            self.early_pauses += 1;
            self.pause = Some(Pause { until: now + round_trip.min(PAUSE_MAX), least: self.least });
        }
    }

    /// The quarter lets the window of a long path grow in a few round trips.
    fn queue_time(&self) -> Duration {
        self.least.round_trip / 4 + QUEUE_TIME
    }

    fn is_long(&self, queue: Duration) -> bool {
        queue > self.queue_time() / 2
    }

    fn size_for(&mut self, in_flight: u64, round_trip: Duration, queue: Duration) -> u64 {
        let wanted = round_trip - queue + self.queue_time();
        let delivered = u128::from(in_flight) * wanted.as_nanos() / round_trip.as_nanos().max(1);
        let delivered = delivered.min(WINDOW_BYTES_MAX.into()) as u64;
        let size = delivered + (delivered << 10).isqrt();
        self.has_met_queue |= self.is_long(queue);
        if round_trip > wanted {
            return size;
        }
        // A sender with little to send has not tried the link's rate.
        let size_max = if self.has_met_queue { size } else { WINDOW_BYTES_MAX };
        size_max.min(in_flight * GROWTH_MAX).max(self.bytes())
    }
}
