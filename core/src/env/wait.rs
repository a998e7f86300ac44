//! Sleeps and timeouts built on [`Clock::sleep_until`].

use super::Env;
use crate::time::Instant;
use futures::future::{Either, select};
use std::future::Future;
use std::pin::pin;
use std::time::Duration;

/// The timeout expired.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the deadline passed")]
pub struct Elapsed;

pub async fn sleep(env: &Env, wait: Duration) {
    env.clock().sleep_until(env.clock().now() + wait).await;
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
