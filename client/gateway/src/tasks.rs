//! Tasks that end with their owner, and waits for shared state.

use futures::channel::oneshot;
use futures::future::select;
use mooseng_core::env::Env;
use mooseng_core::sync::Mutex;

/// Dropping it ends the task.
pub(crate) struct Task(oneshot::Sender<()>);

impl Task {
    pub(crate) fn spawn(
        env: &Env,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) -> Self {
        let (keep, dropped) = oneshot::channel::<()>();
        let work = Box::pin(work);
        env.spawn(name, async move {
            select(dropped, work).await;
        });
        Self(keep)
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.0.is_canceled()
    }
}

/// Announces changes of some state.
#[derive(Default)]
pub(crate) struct Signal(Mutex<Vec<oneshot::Sender<()>>>);

impl Signal {
    /// Resolves at the next notification. Call it before reading the state.
    pub(crate) fn listen(&self) -> oneshot::Receiver<()> {
        let (sender, receiver) = oneshot::channel();
        let mut waiters = self.0.lock();
        if waiters.len() == waiters.capacity() {
            waiters.retain(|waiter| !waiter.is_canceled());
        }
        waiters.push(sender);
        receiver
    }

    pub(crate) fn notify(&self) {
        let waiters = std::mem::take(&mut *self.0.lock());
        drop(waiters);
    }

    pub(crate) async fn until(&self, holds: impl Fn() -> bool) {
        loop {
            let changed = self.listen();
            if holds() {
                return;
            }
            let _ = changed.await;
        }
    }
}

/// The output of the future that ends first.
pub(crate) async fn race<T>(first: impl Future<Output = T>, second: impl Future<Output = T>) -> T {
    select(Box::pin(first), Box::pin(second)).await.factor_first().0
}
