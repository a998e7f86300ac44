//! A memory budget in bytes, shared by all files of a mount. Tasks can wait for memory to be released.
//!
//! The files of a group or volume without a quorum release nothing. So the others may exceed the budget by a quarter. Each
//! takes at most half of what is left of that, and always gets one permit.

use crate::waiters::Waiters;
use futures::channel::oneshot;
use mooseng_core::sync::Mutex;
use mooseng_net::convert::FailureDomain;
use std::collections::BTreeMap;
use std::sync::Arc;

#[derive(Debug)]
pub(super) struct MemoryBudget {
    bytes_max: usize,
    inner: Mutex<BudgetState>,
}

#[derive(Debug, Default)]
struct BudgetState {
    used: usize,
    used_by: BTreeMap<FailureDomain, usize>,
    waiting: Waiters,
}

impl BudgetState {
    fn add(&mut self, domain: FailureDomain, bytes: usize) {
        self.used += bytes;
        *self.used_by.entry(domain).or_default() += bytes;
    }

    fn subtract(&mut self, domain: FailureDomain, bytes: usize) {
        self.used -= bytes;
        *self.used_by.entry(domain).or_default() -= bytes;
    }
}

/// Bytes reserved from a budget. Dropping the permit releases them.
#[derive(Debug)]
pub(super) struct MemoryPermit {
    budget: Arc<MemoryBudget>,
    domain: FailureDomain,
    bytes: usize,
}

impl MemoryBudget {
    pub(super) fn new(bytes_max: usize) -> Arc<Self> {
        Arc::new(Self { bytes_max, inner: Mutex::default() })
    }

    /// Reserves `bytes` for a file of this domain, if they are available.
    pub(super) fn try_acquire(self: &Arc<Self>, domain: FailureDomain, bytes: usize) -> Option<MemoryPermit> {
        let mut inner = self.inner.lock();
        let own = inner.used_by.get(&domain).copied().unwrap_or(0);
        let excess = (inner.used + bytes).saturating_sub(self.bytes_max);
        let is_first = own == 0 && bytes <= self.bytes_max;
        if excess > 0 && !is_first && excess + own + bytes > self.bytes_max / 4 {
            return None;
        }
        inner.add(domain, bytes);
        Some(MemoryPermit { budget: self.clone(), domain, bytes })
    }

    pub(super) fn used(&self) -> usize {
        self.inner.lock().used
    }

    pub(super) fn available(&self) -> usize {
        self.bytes_max.saturating_sub(self.used())
    }

    /// Resolves when memory is released.
    pub(super) fn released(&self) -> oneshot::Receiver<()> {
        self.inner.lock().waiting.add()
    }

    /// Wakes all tasks that wait in [`Self::released`].
    pub(super) fn wake(&self) {
        let mut waiting = std::mem::take(&mut self.inner.lock().waiting);
        waiting.wake();
    }
}

impl MemoryPermit {
    /// Releases all but `bytes`.
    pub(super) fn shrink(&mut self, bytes: usize) {
        let excess = self.bytes.saturating_sub(bytes);
        self.bytes -= excess;
        self.release(excess);
    }

    /// Merges another permit into this one.
    pub(super) fn join(&mut self, mut other: MemoryPermit) {
        // The file's slot has moved.
        if self.domain != other.domain {
            let mut inner = self.budget.inner.lock();
            inner.subtract(self.domain, self.bytes);
            inner.add(other.domain, self.bytes);
            self.domain = other.domain;
        }
        self.bytes += std::mem::take(&mut other.bytes);
    }

    /// Moves up to `bytes` into a new permit.
    pub(super) fn split(&mut self, bytes: usize) -> MemoryPermit {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        MemoryPermit { budget: self.budget.clone(), domain: self.domain, bytes }
    }

    fn release(&self, bytes: usize) {
        if bytes == 0 {
            return;
        }
        self.budget.inner.lock().subtract(self.domain, bytes);
        self.budget.wake();
    }
}

impl Drop for MemoryPermit {
    fn drop(&mut self) {
        self.release(self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use mooseng_core::id::GroupId;

    #[test]
    fn groups_that_release_nothing_leave_memory_for_the_next() {
        let budget = MemoryBudget::new(64);
        let fill = |group| {
            Vec::from_iter(std::iter::from_fn(|| budget.try_acquire(FailureDomain::Group(GroupId(group)), 1)))
        };
        let permits = [1, 2, 3, 4, 5, 6, 7].map(fill);
        assert_eq!(permits.map(|permits| permits.len()), [64, 8, 4, 2, 1, 1, 1]);
    }

    #[test]
    fn split_and_joined_permits_release_all_their_bytes() {
        let budget = MemoryBudget::new(100);
        let mut permit = budget.try_acquire(FailureDomain::Group(GroupId::ROOT), 80).unwrap();
        assert!(budget.try_acquire(FailureDomain::Group(GroupId::ROOT), 21).is_none());
        let receiver = budget.released();
        permit.shrink(50);
        assert_eq!(receiver.now_or_never(), Some(Ok(())));
        let other = permit.split(20);
        permit.join(budget.try_acquire(FailureDomain::Group(GroupId::ROOT), 50).unwrap());
        drop(permit);
        assert!(budget.try_acquire(FailureDomain::Group(GroupId::ROOT), 81).is_none());
        drop(other);
        assert!(budget.try_acquire(FailureDomain::Group(GroupId::ROOT), 100).is_some());
    }
}
