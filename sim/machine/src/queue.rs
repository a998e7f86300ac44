//! The event queue, ordered by time, with ties broken by the seed. `world` handles the events.

use super::slab::SlabKey;
use mooseng_core::random;
use std::cmp::Ordering;
use std::collections::BinaryHeap;

/// A scheduled event. Its key may be stale by the time it is due.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Scheduled {
    /// A timer expires.
    Timer(SlabKey),
    /// The first in-flight frame from `side` reaches the peer, if `delivery_id` is still current.
    Deliver { connection: SlabKey, side: u8, delivery_id: u16 },
    /// A piece of a frame gets its turn at a link, or is retransmitted.
    Piece(SlabKey),
    /// A connection request reaches the peer.
    Syn(SlabKey),
    /// The reply to a connection request arrives.
    SynAck { connection: SlabKey, refused: bool },
    /// A connection request times out.
    ConnectTimeout(SlabKey),
    /// A reset reaches the end on this side.
    Reset { connection: SlabKey, side: u8 },
    /// A window update reaches the sender on this side.
    Credit { connection: SlabKey, side: u8 },
    /// This side times out waiting for acknowledgements, if `timeout_id` is still current.
    AckTimeout { connection: SlabKey, side: u8, timeout_id: u16 },
    /// A disk operation completes.
    Disk(SlabKey),
    /// A deferred action is due, such as the end of a fault, a restart or a trigger.
    Deferred(SlabKey),
}

impl Scheduled {
    /// Distinguishes events scheduled for the same time.
    fn identity(self) -> u64 {
        let (kind, side, key) = match self {
            Scheduled::Timer(key) => (1, 0, key),
            Scheduled::Deliver { connection, side, .. } => (2, side, connection),
            Scheduled::Syn(key) => (3, 0, key),
            Scheduled::SynAck { connection, .. } => (4, 0, connection),
            Scheduled::ConnectTimeout(key) => (5, 0, key),
            Scheduled::Reset { connection, side } => (6, side, connection),
            Scheduled::Credit { connection, side } => (7, side, connection),
            Scheduled::AckTimeout { connection, side, .. } => (8, side, connection),
            Scheduled::Disk(key) => (9, 0, key),
            Scheduled::Deferred(key) => (10, 0, key),
            Scheduled::Piece(key) => (11, 0, key),
        };
        kind << 40 | u64::from(side) << 32 | u64::from(key.index)
    }
}

struct QueueEntry {
    /// The time in the high 64 bits, the tie-breaker in the low 64 bits.
    order: u128,
    event: Scheduled,
}

impl PartialEq for QueueEntry {
    fn eq(&self, other: &Self) -> bool {
        self.order == other.order
    }
}

impl Eq for QueueEntry {}

impl PartialOrd for QueueEntry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Reversed, because `BinaryHeap` is a max-heap.
impl Ord for QueueEntry {
    fn cmp(&self, other: &Self) -> Ordering {
        other.order.cmp(&self.order)
    }
}

pub(crate) struct EventQueue {
    heap: BinaryHeap<QueueEntry>,
    key: u64,
    /// Entries whose timer was cancelled.
    stale: usize,
}

impl EventQueue {
    pub(crate) fn new(seed: u64) -> Self {
        Self { heap: BinaryHeap::new(), key: random::once(seed, "ties", 0, 0), stale: 0 }
    }

    pub(crate) fn push(&mut self, time: u64, event: Scheduled) {
        // Derive the tie-breaker from the event and its time, not from the push order, so that other events
        // do not affect it.
        let tie = random::mix(self.key ^ random::mix(time) ^ event.identity());
        self.heap.push(QueueEntry { order: u128::from(time) << 64 | u128::from(tie), event });
    }

    pub(crate) fn next_time(&self) -> Option<u64> {
        self.heap.peek().map(|entry| (entry.order >> 64) as u64)
    }

    pub(crate) fn pop(&mut self) -> Option<(u64, Scheduled)> {
        self.heap.pop().map(|entry| ((entry.order >> 64) as u64, entry.event))
    }

    /// Records a cancelled timer, and sweeps the queue once most entries are stale. Otherwise distant
    /// deadlines that are nearly always cancelled would slow down every push.
    pub(crate) fn cancelled(&mut self, alive: impl Fn(SlabKey) -> bool) {
        self.stale += 1;
        if self.stale > 256 && self.stale * 2 > self.heap.len() {
            self.heap.retain(|entry| match entry.event {
                Scheduled::Timer(key) => alive(key),
                _ => true,
            });
            self.stale = 0;
        }
    }

    /// Records that a cancelled timer's entry was popped.
    pub(crate) fn popped_stale(&mut self) {
        self.stale = self.stale.saturating_sub(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn timer(index: u32) -> Scheduled {
        Scheduled::Timer(SlabKey { index, generation: 0 })
    }

    #[test]
    fn the_earliest_comes_first_and_the_seed_breaks_ties() {
        let order = |seed| {
            let mut queue = EventQueue::new(seed);
            queue.push(9, timer(100));
            (0..8).for_each(|index| queue.push(7, timer(index)));
            std::iter::from_fn(|| queue.pop()).map(|(_, event)| event).collect::<Vec<_>>()
        };
        assert_eq!(order(1).last(), Some(&timer(100)));
        assert_eq!(order(1), order(1));
        assert_ne!(order(1), order(2));
    }

    #[test]
    fn cancelled_timers_are_swept_out() {
        let mut queue = EventQueue::new(1);
        (0..1_000).for_each(|index| queue.push(7, timer(index)));
        (0..1_000).for_each(|_| queue.cancelled(|key| key.index == 3));
        let left = queue.heap.len();
        assert!(left < 300, "{left} entries are left");
    }
}
