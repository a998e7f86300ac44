//! A memory budget in bytes, shared by all files of a mount. Tasks can wait for memory to be released.

use futures::channel::oneshot;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

#[derive(Debug)]
pub(super) struct MemoryBudget {
    inner: Mutex<BudgetState>,
}

#[derive(Debug)]
struct BudgetState {
    available: usize,
    waiting: VecDeque<oneshot::Sender<()>>,
}

/// Bytes reserved from a budget. Dropping the permit releases them.
#[derive(Debug)]
pub(super) struct MemoryPermit {
    budget: Arc<MemoryBudget>,
    bytes: usize,
}

impl MemoryBudget {
    pub(super) fn new(bytes: usize) -> Arc<Self> {
        Arc::new(Self { inner: Mutex::new(BudgetState { available: bytes, waiting: VecDeque::new() }) })
    }

    /// Reserves `bytes` if they are available.
    pub(super) fn try_acquire(self: &Arc<Self>, bytes: usize) -> Option<MemoryPermit> {
        let mut inner = self.lock();
        inner.available = inner.available.checked_sub(bytes)?;
        Some(MemoryPermit { budget: self.clone(), bytes })
    }

    pub(super) fn available(&self) -> usize {
        self.lock().available
    }

    /// Resolves when memory is released.
    pub(super) fn released(&self) -> oneshot::Receiver<()> {
        let (wake, receiver) = oneshot::channel();
        let mut inner = self.lock();
        inner.waiting.retain(|waiting| !waiting.is_canceled());
        inner.waiting.push_back(wake);
        receiver
    }

    /// Wakes all tasks that wait in [`Self::released`].
    pub(super) fn wake(&self) {
        let waiting = std::mem::take(&mut self.lock().waiting);
        for wake in waiting {
            let _ = wake.send(());
        }
    }

    fn lock(&self) -> MutexGuard<'_, BudgetState> {
        // Nothing panics while it holds the lock.
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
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
        self.bytes += std::mem::take(&mut other.bytes);
    }

    /// Moves up to `bytes` into a new permit.
    pub(super) fn split(&mut self, bytes: usize) -> MemoryPermit {
        let bytes = bytes.min(self.bytes);
        self.bytes -= bytes;
        MemoryPermit { budget: self.budget.clone(), bytes }
    }

    fn release(&self, bytes: usize) {
        if bytes == 0 {
            return;
        }
        self.budget.lock().available += bytes;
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

    #[test]
    fn split_and_joined_permits_release_all_their_bytes() {
        let budget = MemoryBudget::new(100);
        let mut permit = budget.try_acquire(80).unwrap();
        assert!(budget.try_acquire(21).is_none());
        let receiver = budget.released();
        permit.shrink(50);
        assert_eq!(receiver.now_or_never(), Some(Ok(())));
        let other = permit.split(20);
        permit.join(budget.try_acquire(50).unwrap());
        drop(permit);
        assert!(budget.try_acquire(81).is_none());
        drop(other);
        assert!(budget.try_acquire(100).is_some());
    }
}
