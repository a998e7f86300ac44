//! The interface to clock, disk, network and randomness. All logic is generic over [`Env`], a cheap handle
//! that is cloned into every task. The simulator and the daemons implement it, and both must pass the same
//! contract tests.
//!
//! Generics, not `dyn`: only static types tie a file's extent to the socket that sends it.

mod authority;
mod disk;
mod net;
mod wait;

pub mod contract;

pub use authority::Authority;
pub use disk::{Disk, DiskError, DiskSpace, Extent, File, OpenMode};
pub use net::{
    Accepted, Address, Body, Conn, FRAME_BODY_BYTES_MAX, FRAME_HEAD_BYTES_MAX, Frame, FrameReceiver,
    FrameSender, Listener, Net, NetError, Received,
};
pub use wait::{Elapsed, sleep, timeout, timeout_at};

use crate::event::Event;
use crate::time::{Instant, WallTime};
use rand_chacha::ChaCha8Rng;
use std::future::Future;

/// A node's handle on its machine.
pub trait Env: Clone + Send + Sync + 'static {
    type Authority: Authority;
    type Clock: Clock;
    type Disk: Disk;
    type Net: Net<Extent = <Self::Disk as Disk>::Extent>;

    fn authority(&self) -> &Self::Authority;
    fn clock(&self) -> &Self::Clock;
    fn disk(&self) -> &Self::Disk;
    fn net(&self) -> &Self::Net;

    /// Returns the random stream for (this node, `purpose`, `key`). It is deterministic in the simulator, and
    /// seeded from system entropy in production.
    fn rng(&self, purpose: &'static str, key: u64) -> ChaCha8Rng;

    /// Spawns a task that is dropped when its node stops. Its destructors must not do I/O.
    fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static);

    /// Runs a pure, CPU-bound job over `bytes` bytes. Production runs it off the reactor thread; the
    /// simulator charges virtual time.
    fn compute<T: Send + 'static>(
        &self,
        bytes: usize,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> impl Future<Output = T> + Send;

    /// Whether to take a rare but legal path at `point`. Always false in production.
    fn buggify(&self, point: &'static str) -> bool;

    /// Reports a state change.
    fn note(&self, event: Event);

    /// Stops this server, e.g. after a failed sync, with a one-line reason for the operator. The simulator
    /// drops the node's tasks before the caller's next await returns.
    fn halt(&self, reason: String);
}

/// A node's clocks.
pub trait Clock: Send + Sync + 'static {
    /// Monotonic, counting through suspensions (CLOCK_BOOTTIME). Clocks of two nodes may drift
    /// apart within the documented bound.
    fn now(&self) -> Instant;

    /// Wall time. It may jump, freeze or be wrong.
    fn wall(&self) -> WallTime;

    /// Resolves at or after `deadline`; at once if that has passed. Dropping it cancels it.
    fn sleep_until(&self, deadline: Instant) -> impl Future<Output = ()> + Send;
}
