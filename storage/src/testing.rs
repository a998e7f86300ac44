//! A minimal machine for this crate's tests: one thread, virtual time, and a disk that can lose unsynced
//! data. It is small enough to be obviously correct; the full simulator injects many more faults.

mod disk;
mod executor;
mod hex;
mod net;

pub(crate) use executor::MachineEnd;
pub(crate) use hex::hex;

use disk::DiskImages;
use executor::MachineState;
use futures::future::BoxFuture;
use mooseng_core::env::{
    Authority, Clock, Disk, DiskError, Job, JobOutput, Machine, Net, async_trait, sleep,
};
use mooseng_core::event::Event;
use mooseng_core::identity::records::Records;
use mooseng_core::random::{self, Rng};
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_core::time::{Instant, WallTime};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::future::{Future, pending};
use std::sync::Arc;
use std::time::Duration;

/// A node whose disk persists across runs.
#[derive(Clone)]
pub(crate) struct TestMachine {
    seed: u64,
    state: Arc<Mutex<MachineState>>,
}

/// Faults to inject into a run.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Faults {
    /// Power fails at this disk operation, counted from 0.
    pub(crate) crash_at: Option<u64>,
    /// This sync fails, counted from 0.
    pub(crate) fail_sync_at: Option<u64>,
    /// How often a buggify point fires, in millionths.
    pub(crate) buggify: u32,
}

impl TestMachine {
    pub(crate) fn new(seed: u64) -> Self {
        Self { seed, state: Arc::new(Mutex::new(MachineState::new(seed))) }
    }

    /// Creates an independent machine with a copy of this disk.
    pub(crate) fn copy(&self, seed: u64) -> Self {
        let machine = Self::new(seed);
        machine.state().images = self.state().images.clone();
        machine
    }

    fn state(&self) -> MutexGuard<'_, MachineState> {
        self.state.lock()
    }

    /// Runs `main` and what it spawns until it is done, or a fault ends it.
    pub(crate) fn run<T>(&self, faults: Faults, main: impl Future<Output = T>) -> MachineEnd<T> {
        executor::run(self, faults, main)
    }

    /// Like `run`, without faults. Panics unless `main` completes.
    pub(crate) fn finish<T>(&self, main: impl Future<Output = T>) -> T {
        match self.run(Faults::default(), main) {
            MachineEnd::Done(value) => value,
            MachineEnd::Crashed => panic!("crashed without an injected fault"),
            MachineEnd::Halted(why) => panic!("the server stopped: {why}"),
        }
    }

    /// Simulates a power loss. Any part of the unsynced data may survive.
    pub(crate) fn lose_power(&self) {
        let mut state = self.state();
        let MachineState { images, rng, .. } = &mut *state;
        images.lose_power(rng);
    }

    /// How many disk operations and syncs the last run did.
    pub(crate) fn operations(&self) -> (u64, u64) {
        let state = self.state();
        (state.operations, state.syncs)
    }

    pub(crate) fn notes(&self) -> Vec<Event> {
        self.state().notes.clone()
    }

    /// Lets a test inspect or modify the files directly.
    pub(crate) fn with_images<T>(&self, access: impl FnOnce(&mut DiskImages) -> T) -> T {
        access(&mut self.state().images)
    }

    /// The files as readers see them.
    pub(crate) fn dump(&self) -> Dump {
        self.state().images.dump()
    }

    /// Modifies a file directly, in both the live and the durable image.
    pub(crate) fn alter(&self, path: &str, alter: impl Fn(&mut Vec<u8>)) {
        self.state().images.alter(path, alter);
    }

    /// Applies a random delay and any injected fault to the next disk operation.
    async fn operate(&self, sync: bool) -> Result<(), DiskError> {
        let delay = self.state().rng.between(1_000, 100_000);
        sleep(&self.env(), Duration::from_nanos(delay)).await;
        let outcome = self.state().operation(sync);
        let Some(result) = outcome else { return pending().await };
        result
    }
}

#[async_trait]
impl Machine for TestMachine {
    fn authority(&self) -> &dyn Authority {
        static RECORDS: Records = Records::new();
        &RECORDS
    }

    fn clock(&self) -> &dyn Clock {
        self
    }

    fn disk(&self) -> &dyn Disk {
        self
    }

    fn net(&self) -> &dyn Net {
        &net::NoNet
    }

    fn rng(&self, purpose: &'static str, key: u64) -> ChaCha8Rng {
        random::stream(self.seed, purpose, 0, key)
    }

    fn spawn(&self, _name: &'static str, task: BoxFuture<'static, ()>) {
        self.state().spawned.push(task);
    }

    async fn compute(&self, _bytes: usize, job: Job) -> JobOutput {
        job()
    }

    fn buggify(&self, _point: &'static str) -> bool {
        let mut state = self.state();
        let millionths = state.faults.buggify;
        millionths > 0 && state.rng.chance(millionths)
    }

    fn note(&self, event: Event) {
        self.state().notes.push(event);
    }

    fn halt(&self, reason: String) {
        self.state().halted = Some(reason);
    }
}

impl Clock for TestMachine {
    fn now(&self) -> Instant {
        Instant::from_nanos(self.state().now)
    }

    fn wall(&self) -> WallTime {
        WallTime(0)
    }

    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'_, ()> {
        Box::pin(executor::sleep_until(self.clone(), deadline.as_nanos()))
    }
}

/// The names and bytes of all files, for a test to compare.
pub(crate) type Dump = BTreeMap<String, Vec<u8>>;
