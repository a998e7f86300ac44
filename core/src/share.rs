//! The one rule by which tenants share a table, a queue or a budget.
//!
//! A holder may take more only while it has less than eight times what is free. So each holder leaves a ninth of what it
//! finds, and `n` holders that grow together leave `1 / (8n + 1)`. No holder has to know the others.

use crate::plant;
use std::collections::BTreeMap;

const FACTOR: u64 = 8;

/// How much of `free` a holder of `own` may take now.
pub fn left(own: u64, free: u64) -> u64 {
    free.min(free.saturating_mul(FACTOR).saturating_sub(plant!("largest-holder-takes-all", own, 0)))
}

/// May a holder add an entry to a table? `own` counts its entries, and is called only if the table is nearly full.
pub fn admits(used: usize, capacity: usize, own: impl FnOnce() -> usize) -> bool {
    let free = capacity.saturating_sub(used) as u64;
    left(used as u64, free) > 0 || (free > 0 && left(own() as u64, free) > 0)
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
        left(self.counts.get(&tenant).copied().unwrap_or(0), left(of_claim, free))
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
        assert_eq!(left(&holders, 2, 0), 1_000);
        holders.remove(Tenant { claim: 1, uid: 0 }, 7_000);
        assert!(left(&holders, 1, 0) > 0);
    }
}
