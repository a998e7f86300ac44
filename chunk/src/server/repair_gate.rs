//! Decides when a rebuild may run: it limits the rate of repairs and their share of the time, and keeps other work on
//! the same slice away. Waiting rebuilds start in order of urgency, whichever metadata group has sent them.

use super::rate::Rate;
use super::repair_share::RepairShare;
use futures::lock::{Mutex, MutexGuard};
use mooseng_core::env::{Env, timeout};
use mooseng_core::id::PartId;
use mooseng_core::plant;
use mooseng_core::random::mix;
use mooseng_core::time::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

/// The number of slice locks, and so the max number of concurrent rebuilds.
const LOCKS: usize = 64;
/// Fixed cost of a rebuild, added to its bytes. Small parts cost disk operations, not bandwidth.
const REBUILD_COST_BYTES: u64 = 16 << 10;
/// Rebuilds may start this far ahead of the rate, because timers are too coarse for small parts.
const BURST: Duration = Duration::from_millis(20);

pub(super) struct RepairGate {
    pub(super) rate: Rate,
    queue: mooseng_core::sync::Mutex<Queue>,
    /// Locked after `queue`, if both are needed.
    pub(super) share: mooseng_core::sync::Mutex<RepairShare>,
    /// Each serializes the rebuilds, verifications and deletions of strays of some slices.
    locks: [Mutex<()>; LOCKS],
    verifying: Mutex<()>,
}

impl RepairGate {
    pub(super) fn new(bytes_per_second: u64, share_percent: u32) -> Self {
        Self {
            rate: Rate::new("repair.rate", bytes_per_second),
            queue: mooseng_core::sync::Mutex::default(),
            share: mooseng_core::sync::Mutex::new(RepairShare::new(share_percent)),
            locks: std::array::from_fn(|_| Mutex::new(())),
            verifying: Mutex::new(()),
        }
    }

    /// Waits until the rate and the share allow a rebuild that reads `bytes`. Returns false if `wait_max` passes first.
    /// A wait that expires or is cancelled costs nothing.
    pub(super) async fn pace(&self, env: &Env, bytes: u32, urgency: u32, wait_max: Option<Duration>) -> bool {
        let waiter = Waiter::new(self, plant!("repair-urgency-ignored", urgency, 0));
        let turn = async {
            loop {
                let next_turn = poll_fn(|context| waiter.poll_first(context)).await;
                if waiter.try_start(env.clock().now(), bytes) {
                    return true;
                }
                // A more urgent rebuild may take the first place during this sleep.
                env.clock().sleep_until(next_turn).await;
            }
        };
        match wait_max {
            Some(wait_max) => timeout(env, wait_max, turn).await.is_ok(),
            None => turn.await,
        }
    }

    pub(super) async fn lock(&self, part: PartId) -> MutexGuard<'_, ()> {
        self.locks[lock_number(part)].lock().await
    }

    /// Locks a reported part. Only one is verified at a time, so that reports cannot overload the disk.
    pub(super) async fn lock_to_verify(&self, part: PartId) -> [MutexGuard<'_, ()>; 2] {
        [self.lock(part).await, self.verifying.lock().await]
    }

    /// Locks several parts, in an order that cannot deadlock.
    pub(super) async fn lock_all(&self, parts: Vec<PartId>) -> Vec<MutexGuard<'_, ()>> {
        let numbers: BTreeSet<usize> = parts.into_iter().map(lock_number).collect();
        let mut guards = Vec::new();
        for number in numbers {
            guards.push(self.locks[number].lock().await);
        }
        guards
    }
}

/// The rebuilds that wait for their turn. The RPC server's limit on calls bounds their number.
#[derive(Default)]
struct Queue {
    /// When the rebuilds so far will have used up their share of the rate.
    paid_until: Instant,
    arrivals: u64,
    /// Sorted by urgency, then by arrival.
    waiters: BTreeMap<(u32, u64), Option<Waker>>,
}

/// A place in the queue. Dropping it wakes the first of the other waiters.
struct Waiter<'a> {
    gate: &'a RepairGate,
    key: (u32, u64),
}

impl<'a> Waiter<'a> {
    fn new(gate: &'a RepairGate, urgency: u32) -> Self {
        let mut queue = gate.queue.lock();
        queue.arrivals += 1;
        let key = (urgency, queue.arrivals);
        queue.waiters.insert(key, None);
        Self { gate, key }
    }

    fn is_first(&self, queue: &Queue) -> bool {
        queue.waiters.keys().next() == Some(&self.key)
    }

    /// Returns the time of the next turn once this waiter is the first.
    fn poll_first(&self, context: &Context<'_>) -> Poll<Instant> {
        let mut queue = self.gate.queue.lock();
        if self.is_first(&queue) {
            return Poll::Ready(queue.paid_until.max(self.gate.share.lock().pause_end()));
        }
        queue.waiters.insert(self.key, Some(context.waker().clone()));
        Poll::Pending
    }

    /// Takes the turn if it is due. The rebuild's size delays only the next turn, so any size can start at any rate.
    fn try_start(&self, now: Instant, bytes: u32) -> bool {
        let mut queue = self.gate.queue.lock();
        if !self.is_first(&queue) || queue.paid_until > now + BURST {
            return false;
        }
        if now < self.gate.share.lock().pause_end() {
            return false;
        }
        let start = now.max(queue.paid_until);
        queue.paid_until = start + self.gate.rate.time_for(u64::from(bytes) + REBUILD_COST_BYTES);
        true
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut queue = self.gate.queue.lock();
        queue.waiters.remove(&self.key);
        let first = queue.waiters.values_mut().next().and_then(Option::take);
        drop(queue);
        if let Some(waker) = first {
            waker.wake();
        }
    }
}

fn lock_number(part: PartId) -> usize {
    mix(part.slice.raw()) as usize % LOCKS
}
