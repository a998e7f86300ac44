//! `Env` for madsim: a cheap handle that serves as a process's clock, disk and network. Once the process is
//! dead, the handle does nothing and its futures never complete.

use crate::disk::Storage;
use crate::host::{HostState, Process};
use futures::future::BoxFuture;
use madsim::time::Sleep;
use mooseng_core::env::{Authority, Clock, Disk, Job, JobOutput, Machine, Net, async_trait};
use mooseng_core::event::Event;
use mooseng_core::random;
use mooseng_core::time::{Instant, WallTime};
use rand_chacha::ChaCha8Rng;
use std::future::{Future, pending};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

#[derive(Clone)]
pub(crate) struct MadEnv {
    process: Arc<Process>,
}

impl MadEnv {
    pub(crate) fn new(process: Arc<Process>) -> Self {
        Self { process }
    }

    pub(crate) fn process(&self) -> &Process {
        &self.process
    }

    pub(crate) fn host(&self) -> &HostState {
        self.process.host()
    }

    pub(crate) fn storage(&self) -> &Storage {
        self.host().storage()
    }

    /// Returns at once if the process is alive, and never otherwise.
    pub(crate) async fn hang_if_dead(&self) {
        if !self.process.is_alive() {
            pending::<()>().await;
        }
    }
}

#[async_trait]
impl Machine for MadEnv {
    fn authority(&self) -> &dyn Authority {
        self.host().run_state().records()
    }

    fn clock(&self) -> &dyn Clock {
        self
    }

    fn disk(&self) -> &dyn Disk {
        self
    }

    fn net(&self) -> &dyn Net {
        self
    }

    /// Each incarnation has its own random streams, as in production.
    fn rng(&self, purpose: &'static str, key: u64) -> ChaCha8Rng {
        let host = self.host();
        let seed = random::once(host.run_state().seed(), "life", host.number(), self.process.incarnation());
        random::stream(seed, purpose, host.number(), key)
    }

    fn spawn(&self, _name: &'static str, task: BoxFuture<'static, ()>) {
        if self.process.is_alive() {
            self.process.node().spawn(task);
        }
    }

    async fn compute(&self, _bytes: usize, job: Job) -> JobOutput {
        self.hang_if_dead().await;
        job()
    }

    fn buggify(&self, _point: &'static str) -> bool {
        false
    }

    fn note(&self, event: Event) {
        if self.process.is_alive() {
            self.host().note(event);
        }
    }

    fn halt(&self, reason: String) {
        self.process.halt(reason);
    }
}

impl Clock for MadEnv {
    fn now(&self) -> Instant {
        self.host().clock().local(self.host().run_state().elapsed())
    }

    fn wall(&self) -> WallTime {
        let host = self.host();
        host.clock().wall(host.run_state().elapsed())
    }

    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'_, ()> {
        Box::pin(LocalSleep { env: self, deadline, sleep: None })
    }
}

/// A sleep that registers only one madsim timer per waker.
struct LocalSleep<'a> {
    env: &'a MadEnv,
    deadline: Instant,
    sleep: Option<(Sleep, Waker)>,
}

impl Future for LocalSleep<'_> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if !self.env.process.is_alive() {
            return Poll::Pending;
        }
        if self.env.now() >= self.deadline {
            return Poll::Ready(());
        }
        if let Some((sleep, waker)) = &self.sleep
            && !sleep.is_elapsed()
            && waker.will_wake(context.waker())
        {
            return Poll::Pending;
        }
        let host = self.env.host();
        // The clock never reaches this deadline, so no timer is needed.
        let Some(when) = host.clock().when(self.deadline) else { return Poll::Pending };
        let mut sleep = host.run_state().sleep_until(when);
        let polled = Pin::new(&mut sleep).poll(context);
        assert!(polled.is_pending(), "madsim sleeps for a millisecond at least");
        self.sleep = Some((sleep, context.waker().clone()));
        Poll::Pending
    }
}
