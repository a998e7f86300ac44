//! The trait that the simulator and the daemons implement.

use super::{Authority, Disk, Env, Net};
use crate::event::Event;
use crate::time::{Instant, WallTime};
use async_trait::async_trait;
use futures::future::BoxFuture;
use rand_chacha::ChaCha8Rng;
use std::any::Any;
use std::sync::Arc;

/// A pure, CPU-bound computation.
pub type Job = Box<dyn FnOnce() -> JobOutput + Send>;
pub type JobOutput = Box<dyn Any + Send>;

/// What a node runs on. The logic reaches it through [`Env`].
#[async_trait]
pub trait Machine: Any + Send + Sync {
    fn authority(&self) -> &dyn Authority;
    fn clock(&self) -> &dyn Clock;
    fn disk(&self) -> &dyn Disk;
    fn net(&self) -> &dyn Net;

    /// Returns the random stream for (this node, `purpose`, `key`). It is deterministic in the simulator, and
    /// seeded from system entropy in production.
    fn rng(&self, purpose: &'static str, key: u64) -> ChaCha8Rng;

    /// A random word straight from the operating system. A simulated machine has none.
    fn entropy(&self) -> Option<u64> {
        None
    }

    /// Spawns a task that is dropped when its node stops. Its destructors must not do I/O.
    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>);

    /// Runs a pure, CPU-bound job over `bytes` bytes. Production runs it off the reactor thread; the
    /// simulator charges virtual time.
    async fn compute(&self, bytes: usize, job: Job) -> JobOutput;

    /// Whether to take a rare but legal path at `point`. Always false in production.
    fn buggify(&self, point: &'static str) -> bool;

    /// Reports a state change.
    fn note(&self, event: Event);

    /// Stops this server, e.g. after a failed sync, with a one-line reason for the operator. The simulator
    /// drops the node's tasks before the caller's next await returns.
    fn halt(&self, reason: String);

    /// A new handle on this machine.
    fn env(&self) -> Env
    where
        Self: Clone,
    {
        Env::new(Arc::new(self.clone()))
    }
}

/// A node's clocks.
pub trait Clock: Send + Sync + 'static {
    /// Monotonic, counting through suspensions (CLOCK_BOOTTIME). Clocks of two nodes may drift
    /// apart within the documented bound.
    fn now(&self) -> Instant;

    /// Wall time. It may jump, freeze or be wrong.
    fn wall(&self) -> WallTime;

    /// Resolves at or after `deadline`; at once if that has passed. Dropping it cancels it.
    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'_, ()>;
}
