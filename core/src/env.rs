//! The interface to clock, disk, network and randomness. All logic takes an [`Env`], a cheap handle on a
//! [`Machine`]. The simulator and the daemons each implement that trait, and must pass the same [`contract`].
//!
//! `Env` is not a type parameter, so the logic is compiled once for all machines.

mod authority;
mod bucket;
mod disk;
mod machine;
mod net;
mod wait;

pub mod contract;

pub use async_trait::async_trait;
pub use authority::Authority;
pub use bucket::{Bucket, BucketError, ObjectPage, ObjectRange};
pub use disk::{
    Disk, DiskError, DiskSpace, Extent, File, OpenMode, list_if_exists, open_if_exists, remove_if_exists,
};
pub use machine::{Clock, Job, JobOutput, Machine};
pub use net::{
    Accepted, Address, Arrival, Body, Conn, FRAME_BODY_BYTES_MAX, FRAME_HEAD_BYTES_MAX, Frame, FrameReceiver,
    FrameSender, Listener, Net, NetError, Received,
};
pub use wait::{Elapsed, Progress, sleep, timeout, timeout_at, timeout_if_idle, yield_now};

use crate::telemetry::Recorder;
use std::any::Any;
use std::ops::Deref;
use std::sync::Arc;

/// A node's handle on its machine. It is cloned into every task.
#[derive(Clone)]
pub struct Env {
    machine: Arc<dyn Machine>,
    recorder: Option<Arc<Recorder>>,
}

/// Draws each word from the operating system, so that no generator's state can give away earlier or later secrets.
pub struct Secrets {
    machine: Arc<dyn Machine>,
    simulated: rand_chacha::ChaCha8Rng,
}

impl crate::random::Rng for Secrets {
    fn word(&mut self) -> u64 {
        self.machine.entropy().unwrap_or_else(|| self.simulated.word())
    }
}

impl Env {
    pub fn new(machine: Arc<dyn Machine>) -> Self {
        Self { machine, recorder: None }
    }

    /// The source of keys and tokens.
    pub fn secrets(&self, purpose: &'static str) -> Secrets {
        Secrets { machine: self.machine.clone(), simulated: self.machine.rng(purpose, 0) }
    }

    /// A handle whose operations and calls are measured.
    pub fn recording(self, recorder: Arc<Recorder>) -> Self {
        Self { recorder: Some(recorder), ..self }
    }

    /// A handle on another machine, with the same measurements.
    pub fn with_machine(&self, machine: Arc<dyn Machine>) -> Self {
        Self { machine, ..self.clone() }
    }

    pub fn recorder(&self) -> Option<&Recorder> {
        self.recorder.as_deref()
    }

    /// [`Machine::spawn`] for any future.
    pub fn spawn(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.machine.spawn(name, Box::pin(task));
    }

    /// [`Machine::compute`] for any result.
    pub async fn compute<T: Send + 'static>(
        &self,
        bytes: usize,
        job: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        let output = self.machine.compute(bytes, Box::new(|| Box::new(job()))).await;
        *output.downcast().expect("a machine returns the output of its job")
    }

    /// The machine, if it is an `M`. Only its own crate knows that type.
    pub fn machine<M: Machine>(&self) -> Option<&M> {
        (&*self.machine as &dyn Any).downcast_ref()
    }
}

impl Deref for Env {
    type Target = dyn Machine;

    fn deref(&self) -> &dyn Machine {
        &*self.machine
    }
}
