//! Sleeps and timeouts built on [`Clock::sleep_until`].

use super::Env;
use crate::time::Instant;
use futures::future::{Either, select};
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::Poll;
use std::time::Duration;

/// The timeout expired.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the deadline passed")]
pub struct Elapsed;

pub async fn sleep(env: &Env, wait: Duration) {
    env.clock().sleep_until(env.clock().now() + wait).await;
}

/// Lets other tasks run.
pub fn yield_now() -> impl Future<Output = ()> {
    let mut has_yielded = false;
    poll_fn(move |context| {
        if std::mem::replace(&mut has_yielded, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
}

/// Runs `work` for at most `wait`. Work that is ready at the deadline counts as done.
pub async fn timeout<T>(env: &Env, wait: Duration, work: impl Future<Output = T>) -> Result<T, Elapsed> {
    timeout_at(env, env.clock().now() + wait, work).await
}

/// Like [`timeout`], with an absolute deadline.
pub async fn timeout_at<T>(
    env: &Env,
    deadline: Instant,
    work: impl Future<Output = T>,
) -> Result<T, Elapsed> {
    let alarm = env.clock().sleep_until(deadline);
    match select(pin!(work), alarm).await {
        Either::Left((done, _)) => Ok(done),
        Either::Right(((), _)) => Err(Elapsed),
    }
}

/// Runs `work` until it has made no progress for `idle_max`. `has_progressed` is asked four times in that time.
pub async fn timeout_if_idle<T>(
    env: &Env,
    idle_max: Duration,
    mut has_progressed: impl FnMut() -> bool,
    work: impl Future<Output = T>,
) -> Result<T, Elapsed> {
    let mut work = pin!(work);
    let pause = (idle_max / 4).max(Duration::from_millis(1));
    let mut now = env.clock().now();
    let mut deadline = now + idle_max;
    loop {
        if let Ok(done) = timeout_at(env, deadline.min(now + pause), work.as_mut()).await {
            return Ok(done);
        }
        now = env.clock().now();
        if has_progressed() {
            deadline = now + idle_max;
        } else if now >= deadline {
            return Err(Elapsed);
        }
    }
}

/// Counts the steps of some work. Clones share the count.
#[derive(Clone, Debug, Default)]
pub struct Progress(Arc<AtomicU64>);

impl Progress {
    pub fn advance(&self) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }

    /// A function that returns whether there was a step since its last call.
    pub fn watch(&self) -> impl FnMut() -> bool + Send + '_ {
        let mut seen = self.0.load(Ordering::Relaxed);
        move || {
            let count = self.0.load(Ordering::Relaxed);
            std::mem::replace(&mut seen, count) != count
        }
    }
}
