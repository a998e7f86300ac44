//! Counts what each tenant has used lately, for budgets whose records do not name their holder. Pure.

use mooseng_core::capability::PrincipalId;
use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// A user, with the export through which it works.
pub(crate) type User = (Option<PrincipalId>, u32);

pub(crate) struct RecentUse {
    half_life: Duration,
    halved_at: Instant,
    bytes: BTreeMap<User, u64>,
    pub(super) largest: u64,
}

impl RecentUse {
    pub(crate) fn new(half_life: Duration) -> Self {
        Self { half_life, halved_at: Instant::ZERO, bytes: BTreeMap::new(), largest: 0 }
    }

    pub(crate) fn add(&mut self, user: User, bytes: u64, now: Instant) {
        self.age(now);
        if bytes > 0 {
            let sum = self.bytes.entry(user).or_default();
            *sum = sum.saturating_add(bytes);
            self.largest = self.largest.max(*sum);
        }
    }

    pub(crate) fn age(&mut self, now: Instant) {
        if now >= self.halved_at + self.half_life {
            self.halved_at = now;
            self.largest /= 2;
            self.bytes.values_mut().for_each(|bytes| *bytes /= 2);
            self.bytes.retain(|_, bytes| *bytes > 0);
        }
    }

    pub(crate) fn of(&self, user: User) -> u64 {
        self.bytes.get(&user).copied().unwrap_or(0)
    }
}
