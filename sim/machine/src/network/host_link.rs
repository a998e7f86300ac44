//! One direction of the link that all connections of a host share: a rate and a bounded queue, as with `tc tbf`.
//!
//! ```text
//!   bulk pieces ──▶ turns, one piece per connection ──┐
//!   small frames ─────────────────────────────────────┴─▶ queue ──▶ wire
//! ```
//!
//! The turns stand for TCP's congestion control: bulk connections keep the queue nearly full, and share the rate evenly.
//! The link knows no connections. It only computes times, so an idle link needs no event.

/// `tc tbf` queues this much in addition to its latency.
const BURST_BYTES: u64 = 128 << 10;
/// Bulk pieces leave this much of the queue to small frames.
const HEADROOM_BYTES: u64 = 32 << 10;
const PIECE_BYTES_MAX: u64 = 64 << 10;
const PACKET_BYTES: u64 = 1_500;
/// A piece occupies a link for at most this long, unless it is a single packet.
const PIECE_NS: u64 = 5_000_000;

#[derive(Clone, Copy, Default)]
pub(super) struct Rate {
    picoseconds_per_byte: u64,
    pub(super) piece_bytes: u64,
}

impl Rate {
    pub(super) fn new(bytes_per_second: u64) -> Self {
        let piece_bytes = bytes_per_second / (1_000_000_000 / PIECE_NS);
        Self {
            picoseconds_per_byte: 1_000_000_000_000 / bytes_per_second.max(1),
            piece_bytes: piece_bytes.clamp(PACKET_BYTES, PIECE_BYTES_MAX),
        }
    }

    pub(super) fn time_ns(self, bytes: u64) -> u64 {
        bytes.saturating_mul(self.picoseconds_per_byte) / 1_000
    }
}

#[derive(Clone, Default)]
pub(super) struct HostLink {
    pub(super) rate: Rate,
    /// The time that the link needs to send a full queue, and a queue that only bulk pieces fill.
    limit_ns: u64,
    bulk_limit_ns: u64,
    /// When the last queued byte leaves.
    busy_until: u64,
    /// The time to send all that was ever queued.
    queued_ns: u64,
    /// The pieces that wait for their turns.
    waiting_bytes: u64,
}

impl HostLink {
    pub(super) fn new(bytes_per_second: u64, queue_ns: u64) -> Self {
        let mut link = Self::default();
        link.set_rate(bytes_per_second, queue_ns);
        link
    }

    pub(super) fn set_rate(&mut self, bytes_per_second: u64, queue_ns: u64) {
        self.rate = Rate::new(bytes_per_second);
        self.limit_ns = queue_ns + self.rate.time_ns(BURST_BYTES);
        self.bulk_limit_ns = self.limit_ns - self.rate.time_ns(HEADROOM_BYTES);
    }

    /// How long a packet waits in the queue.
    pub(super) fn delay_ns(&self, now: u64) -> u64 {
        self.busy_until.saturating_sub(now)
    }

    /// For how long the link has been sending.
    pub(super) fn busy_ns(&self, now: u64) -> u64 {
        self.queued_ns - self.delay_ns(now)
    }

    /// Returns the time of a bulk piece's turn, if it must wait. [`Self::end_wait`] must then follow.
    pub(super) fn begin_wait(&mut self, now: u64, bytes: u64) -> Option<u64> {
        let backlog_ns = self.delay_ns(now) + self.rate.time_ns(self.waiting_bytes + bytes);
        if backlog_ns <= self.bulk_limit_ns {
            return None;
        }
        self.waiting_bytes += bytes;
        Some(now + backlog_ns - self.bulk_limit_ns)
    }

    pub(super) fn end_wait(&mut self, bytes: u64) {
        self.waiting_bytes -= bytes;
    }

    /// Returns when the last of these bytes leaves, or `None` if the queue is full.
    pub(super) fn enqueue(&mut self, now: u64, bytes: u64) -> Option<u64> {
        let time_ns = self.rate.time_ns(bytes);
        let backlog_ns = self.delay_ns(now) + time_ns;
        if backlog_ns > self.limit_ns {
            return None;
        }
        self.queued_ns += time_ns;
        self.busy_until = now + backlog_ns;
        Some(self.busy_until)
    }
}
