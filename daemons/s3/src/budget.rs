//! What the access keys share: the memory of requests in progress, and connections.
//!
//! A key may grow only while it holds no more than is free, so a full budget refuses its largest holders first. A key
//! that holds little always gets in, even beyond the total. The operator's grants bound that excess.

use mooseng_core::sync::Mutex;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::Notify;

pub(crate) struct Budget {
    limits: Limits,
    usage: Mutex<Usage>,
    released: Notify,
}

pub(crate) struct Limits {
    pub(crate) total: usize,
    /// A key gets this much whatever the others hold, and never more than `of_key_max`.
    pub(crate) of_key_min: usize,
    pub(crate) of_key_max: usize,
}

#[derive(Default)]
struct Usage {
    used: usize,
    is_closed: bool,
}

impl Budget {
    pub(crate) fn new(limits: Limits) -> Arc<Self> {
        Arc::new(Self { limits, usage: Mutex::default(), released: Notify::new() })
    }

    pub(crate) fn new_share(self: &Arc<Self>) -> Arc<Share> {
        Arc::new(Share { budget: self.clone(), held: AtomicUsize::new(0), turn: tokio::sync::Mutex::new(()) })
    }

    pub(crate) fn used(&self) -> usize {
        self.usage.lock().used
    }

    /// Refuses further reservations, and waits for the end of all others.
    pub(crate) async fn drain(&self) {
        self.usage.lock().is_closed = true;
        self.wait_for(|| (self.used() == 0).then_some(())).await;
    }

    async fn wait_for<T>(&self, attempt: impl Fn() -> Option<T>) -> T {
        loop {
            // It notices each release from now on.
            let released = pin!(self.released.notified());
            if let Some(result) = attempt() {
                return result;
            }
            released.await;
        }
    }
}

/// The account of one access key.
pub(crate) struct Share {
    budget: Arc<Budget>,
    /// It changes only under the budget's lock.
    held: AtomicUsize,
    /// The key's requests wait in line, so a release wakes only one of them.
    turn: tokio::sync::Mutex<()>,
}

impl Share {
    pub(crate) fn held(&self) -> usize {
        self.held.load(Ordering::Relaxed)
    }

    pub(crate) fn try_reserve(self: &Arc<Self>, amount: usize) -> Option<Reservation> {
        self.take(amount).then(|| Reservation { share: self.clone(), amount })
    }

    /// A request waits only while it holds nothing, so waits form no cycle.
    pub(crate) async fn reserve(self: &Arc<Self>, amount: usize) -> Reservation {
        let _turn = self.turn.lock().await;
        self.budget.wait_for(|| self.try_reserve(amount)).await
    }

    fn take(&self, amount: usize) -> bool {
        let Limits { total, of_key_min, of_key_max } = self.budget.limits;
        let mut usage = self.budget.usage.lock();
        let allowed = total.saturating_sub(usage.used).min(of_key_max).max(of_key_min);
        let fits = !usage.is_closed && self.held() + amount <= allowed;
        if fits {
            usage.used += amount;
            self.held.fetch_add(amount, Ordering::Relaxed);
        }
        fits
    }
}

pub(crate) struct Reservation {
    share: Arc<Share>,
    amount: usize,
}

impl Reservation {
    /// Returns whether it has grown to this amount. It does not wait.
    pub(crate) fn cover(&mut self, amount: usize) -> bool {
        if amount > self.amount && self.share.take(amount - self.amount) {
            self.amount = amount;
        }
        amount <= self.amount
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let budget = &self.share.budget;
        let mut usage = budget.usage.lock();
        usage.used -= self.amount;
        self.share.held.fetch_sub(self.amount, Ordering::Relaxed);
        drop(usage);
        budget.released.notify_waiters();
    }
}
