//! Limits the leases of a server. The groups that it leads divide one budget, and each divides its part among sessions.
//!
//! ```text
//!   0 ─────────────── 3/4 ─────────────────── 7/8 ───────────────────────────── limit
//!                      │ the largest holders   │ only sessions with few leases
//!                      │ get recalls           │ get further ones
//! ```

use super::LeaseTable;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::plant;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use std::sync::Arc;

/// The leader's memory for one lease, with its indexes.
pub const LEASE_BYTES: usize = 256;
/// Max leases of one session, and of all sessions, that one round takes back.
const SESSION_ROUND_MAX: usize = 1_024;
const ROUND_MAX: usize = 16_384;

/// The number of leases that a server may keep.
pub struct LeaseBudget {
    leases_max: usize,
    usage: Mutex<Usage>,
}

#[derive(Default)]
struct Usage {
    leases: usize,
    /// The groups that have any.
    groups: usize,
}

impl LeaseBudget {
    pub fn new(leases_max: usize) -> Self {
        Self { leases_max, usage: Mutex::default() }
    }
}

/// One group's use of the budget.
pub(crate) struct BudgetShare {
    budget: Arc<LeaseBudget>,
    leases: usize,
}

impl BudgetShare {
    pub(crate) fn new(budget: Arc<LeaseBudget>) -> Self {
        Self { budget, leases: 0 }
    }

    /// Records the group's number of leases. Returns its limit: all that the others leave, and at least an equal part.
    pub(crate) fn update(&mut self, leases: usize) -> usize {
        let mut usage = self.budget.usage.lock();
        let others =
            Usage { leases: usage.leases - self.leases, groups: usage.groups - usize::from(self.leases > 0) };
        *usage = Usage { leases: others.leases + leases, groups: others.groups + usize::from(leases > 0) };
        self.leases = leases;
        let equal_part = self.budget.leases_max / (others.groups + 1);
        self.budget.leases_max.saturating_sub(others.leases).max(equal_part)
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.update(0);
    }
}

impl LeaseTable {
    /// The number of leases of all sessions.
    pub fn count(&self) -> usize {
        self.holders.pairs()
    }

    pub fn set_limit(&mut self, leases_max: usize) {
        self.leases_max = leases_max;
    }

    /// How many further leases a session may get.
    pub(super) fn capacity(&self, session: SessionId) -> usize {
        let Some(entry) = self.sessions.get(&session) else { return 0 };
        let free = self.leases_max.saturating_sub(self.count());
        let reserve = self.leases_max / 8;
        let reserved = (reserve / self.sessions.len()).saturating_sub(entry.leases.len());
        free.saturating_sub(reserve).max(reserved.min(free))
    }

    /// If the table is nearly full, recalls leases from the sessions that have more than an equal part.
    ///
    /// The leader cannot see cache hits, so it takes a session's inodes in turn. It spares none once it has to
    /// refuse new leases.
    pub fn reclaim(&mut self, is_spared: impl Fn(SessionId, InodeId) -> bool, now: Instant) {
        let target = self.leases_max - self.leases_max / 4;
        if self.count() <= target || plant!("full-lease-table-stays-full", false, true) {
            return;
        }
        let recalled: usize = self.sessions.values().map(|entry| entry.recalls.len()).sum();
        let excess = (self.count() - target).saturating_sub(recalled).min(ROUND_MAX);
        let equal_part = target / self.sessions.len().max(1);
        let may_spare = self.count() < self.leases_max - self.leases_max / 8;
        let mut holders = Vec::from_iter(self.sessions.iter_mut());
        holders.sort_by_key(|(_, entry)| std::cmp::Reverse(entry.leases.len()));
        let mut chosen = Vec::new();
        // A backlog of these recalls would delay those that a change waits for.
        for (session, entry) in
            holders.into_iter().filter(|(_, entry)| entry.recalls.len() < SESSION_ROUND_MAX)
        {
            let surplus = entry.leases.len().saturating_sub(equal_part + entry.recalls.len());
            let count = surplus.min(SESSION_ROUND_MAX).min(excess - chosen.len());
            let first = entry.next_reclaimed.unwrap_or(InodeId::UNUSED);
            let mut inodes =
                entry.leases.range(first..).chain(entry.leases.range(..first)).map(|(inode, _)| *inode);
            let taken =
                inodes.by_ref().take(count).filter(|inode| !(may_spare && is_spared(*session, *inode)));
            chosen.extend(taken.map(|inode| (*session, inode)));
            entry.next_reclaimed = inodes.next();
        }
        for (session, inode) in chosen {
            self.take_back(session, inode, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_gets_what_the_others_leave_and_at_least_an_equal_part() {
        let budget = Arc::new(LeaseBudget::new(100));
        let mut first = BudgetShare::new(budget.clone());
        let mut second = BudgetShare::new(budget);
        assert_eq!(first.update(75), 100);
        assert_eq!(second.update(30), 50);
        assert_eq!(first.update(75), 70);
        drop(second);
        assert_eq!(first.update(75), 100);
    }
}
