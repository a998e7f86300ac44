//! The machine on which one disk's store runs. A halt ends only the tasks of that disk, and its log lines name it.

use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{BoxFuture, Shared, select};
use mooseng_core::env::{Authority, Clock, Disk, Env, Job, JobOutput, Machine, Net, async_trait};
use mooseng_core::event::Event;
use mooseng_core::id::ServerId;
use mooseng_core::plant;
use mooseng_core::random::mix;
use mooseng_core::sync::Mutex;
use rand_chacha::ChaCha8Rng;
use std::sync::Arc;

/// Resolves with the reason when a disk is halted.
pub(super) type Halted = Shared<oneshot::Receiver<String>>;

pub(super) struct DiskMachine {
    process: Env,
    server: ServerId,
    disk: Arc<dyn Disk>,
    /// Gives each opening of each disk its own random streams.
    salt: u64,
    halt: Mutex<Option<oneshot::Sender<String>>>,
    halted: Halted,
}

impl DiskMachine {
    pub(super) fn start(process: &Env, server: ServerId, disk: Arc<dyn Disk>) -> (Env, Halted) {
        let (halt, halted) = oneshot::channel();
        let halted = halted.shared();
        let machine = Self {
            process: process.clone(),
            server,
            disk,
            salt: mix(mix(server.0) ^ process.clock().now().as_nanos()),
            halt: Mutex::new(Some(halt)),
            halted: halted.clone(),
        };
        (process.with_machine(Arc::new(machine)), halted)
    }
}

#[async_trait]
impl Machine for DiskMachine {
    fn authority(&self) -> &dyn Authority {
        self.process.authority()
    }

    fn clock(&self) -> &dyn Clock {
        self.process.clock()
    }

    fn disk(&self) -> &dyn Disk {
        &*self.disk
    }

    fn net(&self) -> &dyn Net {
        self.process.net()
    }

    fn rng(&self, purpose: &'static str, key: u64) -> ChaCha8Rng {
        self.process.rng(purpose, key ^ self.salt)
    }

    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        self.process.spawn(name, select(self.halted.clone(), task).map(drop));
    }

    async fn compute(&self, bytes: usize, job: Job) -> JobOutput {
        Machine::compute(&*self.process, bytes, job).await
    }

    fn buggify(&self, point: &'static str) -> bool {
        self.process.buggify(point)
    }

    fn note(&self, event: Event) {
        let named = |line: &str| format!("disk {}: {line}", self.server.0);
        self.process.note(match event {
            Event::Info(line) => Event::Info(named(&line)),
            Event::Note(line) => Event::Note(named(&line)),
            Event::DiskStalled { is_stalled: true } => Event::Note(named("has not answered for 10 s")),
            Event::DiskStalled { is_stalled: false } => Event::Note(named("answers again")),
            other => other,
        });
    }

    fn halt(&self, reason: String) {
        plant!("failed-disk-stops-its-process", (), self.process.halt(reason.clone()));
        let halt = self.halt.lock().take();
        if let Some(halt) = halt {
            // This machine holds a receiver.
            let _ = halt.send(reason);
        }
    }
}
