//! Decides when a rebuild may run: it limits the rate of repairs, and keeps other work on the same slice away.

use super::rate::Rate;
use futures::lock::{Mutex, MutexGuard};
use mooseng_core::env::{Clock, Env};
use mooseng_core::id::PartId;
use mooseng_core::plant;
use mooseng_core::random::mix;
use mooseng_core::time::Instant;
use std::collections::BTreeSet;
use std::time::Duration;

/// The number of slice locks, and so the max number of concurrent rebuilds.
const LOCKS: usize = 64;
/// Fixed cost of a rebuild, added to its bytes. Small parts cost disk operations, not bandwidth.
const REBUILD_COST_BYTES: u64 = 16 << 10;
/// Rebuilds may start this far ahead of the rate, because timers are too coarse for small parts.
const BURST: Duration = Duration::from_millis(20);

pub(super) struct RepairGate {
    pub(super) rate: Rate,
    /// When the rebuilds so far will have used up their share of the rate.
    paid_until: Mutex<Instant>,
    /// Each serializes the rebuilds, verifications and deletions of strays of some slices.
    locks: [Mutex<()>; LOCKS],
    verifying: Mutex<()>,
}

impl RepairGate {
    pub(super) fn new(bytes_per_second: u64) -> Self {
        Self {
            rate: Rate::new("repair.rate", bytes_per_second),
            paid_until: Mutex::default(),
            locks: std::array::from_fn(|_| Mutex::new(())),
            verifying: Mutex::new(()),
        }
    }

    /// Waits until the rate allows a rebuild that reads `bytes`. A cancelled wait costs nothing.
    pub(super) async fn pace<E: Env>(&self, env: &E, bytes: u32) {
        let mut paid_until = self.paid_until.lock().await;
        if plant!("repair-rate-ignored", *paid_until > env.clock().now() + BURST, false) {
            env.clock().sleep_until(*paid_until).await;
        }
        let time = self.rate.time_for(u64::from(bytes) + REBUILD_COST_BYTES);
        *paid_until =
            plant!("idle-time-buys-repair-rate", env.clock().now().max(*paid_until), *paid_until) + time;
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

fn lock_number(part: PartId) -> usize {
    mix(part.slice.raw()) as usize % LOCKS
}
