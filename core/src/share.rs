//! The one rule by which tenants share a table, a queue or a budget.
//!
//! A holder may take more only while it has less than eight times what is free, so the first one leaves a ninth. The
//! last 32nd is a reserve for holders that have less than a 1,024th. No holder has to know the others.

use crate::plant;
use std::collections::BTreeMap;

/// A holder stops at this many times what is free.
pub const FACTOR: u64 = 8;
/// The reserve, and what one holder gets of it, as divisors of the capacity.
const RESERVE: u64 = 32;
const SMALL: u64 = 1_024;

/// How much more a holder may take now. `own` is its part of `used`.
pub fn left(own: u64, used: u64, capacity: u64) -> u64 {
    let own = plant!("largest-holder-takes-all", own, 0);
    let free = capacity.saturating_sub(used);
    let above_reserve = free.saturating_sub(capacity / RESERVE);
    let as_large = above_reserve.min(free.saturating_mul(FACTOR).saturating_sub(own));
    let as_small = free.min((capacity / SMALL).max(1).saturating_sub(own));
    as_large.max(as_small)
}

/// May a holder add an entry to a table? `own` counts its entries, and is called only if the table is nearly full.
pub fn admits(used: usize, capacity: usize, own: impl FnOnce() -> usize) -> bool {
    let has_share = |own: usize| left(own as u64, used as u64, capacity as u64) > 0;
    has_share(used) || (used < capacity && has_share(own()))
}

/// A user of a mount. On a node of Kubernetes, the pods of different claims may have the same user.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Tenant {
    /// The inode of the claim, or 0.
    pub claim: u64,
    pub uid: u32,
}

/// Counts the entries of a mount's table. Claims share the table, and the users of a claim share its part.
#[derive(Default)]
pub struct Holders {
    counts: BTreeMap<Tenant, u64>,
    total: u64,
}

impl Holders {
    pub fn total(&self) -> u64 {
        self.total
    }

    pub fn add(&mut self, tenant: Tenant, count: u64) {
        if count > 0 {
            *self.counts.entry(tenant).or_default() += count;
            self.total += count;
        }
    }

    pub fn remove(&mut self, tenant: Tenant, count: u64) {
        let before = self.counts.remove(&tenant).unwrap_or(0);
        self.total -= before;
        self.add(tenant, before.saturating_sub(count));
    }

    /// How much of `free` a tenant may take now.
    pub fn left(&self, tenant: Tenant, free: u64) -> u64 {
        let users = self.counts.range(Tenant { uid: 0, ..tenant }..=Tenant { uid: u32::MAX, ..tenant });
        let of_claim = users.map(|(_, count)| count).sum();
        let own = self.counts.get(&tenant).copied().unwrap_or(0);
        let left_to_claim = left(of_claim, self.total, self.total.saturating_add(free));
        left(own, of_claim, of_claim + left_to_claim)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holders_that_grow_together_leave_space_for_a_small_one() {
        for greedy in [1, 2, 50] {
            let mut held = vec![0; greedy];
            for holder in (0..greedy).cycle().take(9_000) {
                held[holder] += usize::from(admits(held.iter().sum(), 9_000, || held[holder]));
            }
            let used = held.iter().sum();
            assert!(used >= 8_000 && admits(used, 9_000, || 0), "{greedy} holders take {used}");
        }
        assert!(admits(0, 1, || 0) && !admits(1, 1, || 0));
    }

    #[test]
    fn thirty_holders_that_take_all_they_can_in_turn_leave_space_for_a_small_one() {
        let mut used = 0;
        for _ in 0..30 {
            let mut own = 0;
            while admits(used + own, 8_192, || own) {
                own += 1;
            }
            assert!(own >= 8, "a holder gets only {own} beside {used}");
            used += own;
        }
    }

    #[test]
    fn the_users_of_one_claim_cannot_fill_the_table() {
        let mut holders = Holders::default();
        let left =
            |holders: &Holders, claim, uid| holders.left(Tenant { claim, uid }, 9_000 - holders.total());
        for uid in 0..100 {
            while left(&holders, 1, uid) > 0 {
                holders.add(Tenant { claim: 1, uid }, 1);
            }
            assert!(uid > 0 || left(&holders, 1, 1) > 0);
        }
        assert!(left(&holders, 2, 0) >= 9_000 / 13);
        holders.remove(Tenant { claim: 1, uid: 0 }, 7_000);
        assert!(left(&holders, 1, 0) > 0);
    }
}
