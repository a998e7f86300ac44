//! The simulated `Machine`: one cheap handle that is a node's clock, disk and network. Once its process has
//! stopped, the handle does nothing and its futures never complete.

use super::clock::NodeTimer;
use super::node::{NodeId, StopCause};
use super::queue::Scheduled;
use super::slab::SlabKey;
use super::world::{SharedWorld, SimWorld, Spawned};
use futures::future::BoxFuture;
use mooseng_core::env::{Authority, Clock, Disk, Job, JobOutput, Machine, Net, async_trait};
use mooseng_core::event::Event;
use mooseng_core::identity::records::Keyring;
use mooseng_core::random;
use mooseng_core::sync::MutexGuard;
use mooseng_core::time::{Instant, WallTime};
use rand_chacha::ChaCha8Rng;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

#[derive(Clone)]
pub(crate) struct SimProcess {
    pub(crate) shared: Arc<SharedWorld>,
    pub(crate) node: NodeId,
    pub(crate) epoch: u32,
    /// Replaces the credential of the process.
    pub(crate) keyring: Option<Arc<Keyring>>,
}

impl SimProcess {
    /// Locks the world. `None` if this handle's process has stopped.
    pub(super) fn world(&self) -> Option<MutexGuard<'_, SimWorld>> {
        Some(self.shared.lock()).filter(|world| world.is_alive(self.node, self.epoch))
    }
}

#[async_trait]
impl Machine for SimProcess {
    fn authority(&self) -> &dyn Authority {
        &*self.shared.records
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

    fn rng(&self, purpose: &'static str, key: u64) -> ChaCha8Rng {
        // As on a real machine, no stream repeats: neither after a restart, nor for a second call with one key.
        let mut world = self.shared.lock();
        let seed = world.seed;
        let host = world.node_mut(self.node);
        let process = u64::from(host.incarnation) << 32 | u64::from(self.node.0);
        let taken = host.streams.entry((key, purpose)).or_default();
        let mut rng = random::stream(seed, purpose, process, key);
        rng.set_stream(*taken);
        *taken += 1;
        rng
    }

    fn spawn(&self, name: &'static str, future: BoxFuture<'static, ()>) {
        let Some(mut world) = self.world() else { return };
        world.actions.spawned.push(Spawned { node: self.node, epoch: self.epoch, name, future });
        world.actions.pending = true;
    }

    async fn compute(&self, bytes: usize, job: Job) -> JobOutput {
        let deadline = {
            let world = self.shared.lock();
            let config = &world.config;
            let cost = config.compute_ns + (bytes as u64).div_ceil(1024) * config.compute_kib_ns;
            let node = world.node(self.node);
            let cost = cost.saturating_mul(u64::from(node.cpu_factor));
            Instant::from_nanos(node.clock.local(world.now).saturating_add(cost))
        };
        self.sleep_until(deadline).await;
        job()
    }

    fn buggify(&self, point: &'static str) -> bool {
        self.shared.lock().buggify(self.node, point)
    }

    fn note(&self, event: Event) {
        let Some(mut world) = self.world() else { return };
        world.note(self.node, event);
        if world.observed {
            drop(world);
            self.shared.clone().notify_observers();
        }
    }

    fn halt(&self, reason: String) {
        if let Some(mut world) = self.world() {
            world.stop(self.node, StopCause::Halt(reason));
        }
    }
}

impl Clock for SimProcess {
    fn now(&self) -> Instant {
        let world = self.shared.lock();
        Instant::from_nanos(world.node(self.node).clock.local(world.now))
    }

    fn wall(&self) -> WallTime {
        let world = self.shared.lock();
        WallTime(world.node(self.node).clock.wall(world.now))
    }

    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'_, ()> {
        Box::pin(SimSleep { env: self, deadline: deadline.as_nanos(), timer: None })
    }
}

struct SimSleep<'a> {
    env: &'a SimProcess,
    deadline: u64,
    timer: Option<SlabKey>,
}

impl Future for SimSleep<'_> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let env = self.env;
        let Some(mut guard) = env.world() else { return Poll::Pending };
        let world = &mut *guard;
        let clock = &world.nodes[env.node.0 as usize].clock;
        if clock.local(world.now) >= self.deadline {
            // A loop of already expired sleeps would never yield.
            world.expired_sleeps += 1;
            assert!(
                world.expired_sleeps < world.config.polls_per_instant_max,
                "a task loops on expired sleeps without yielding"
            );
            return Poll::Ready(());
        }
        if let Some(timer) = self.timer.and_then(|key| world.timers.get_mut(key)) {
            if !timer.waker.will_wake(context.waker()) {
                let old = std::mem::replace(&mut timer.waker, context.waker().clone());
                world.actions.retire(old);
            }
            return Poll::Pending;
        }
        let when = clock.when(world.now, self.deadline);
        let timer = NodeTimer { node: env.node.0, deadline: self.deadline, waker: context.waker().clone() };
        let key = world.timers.insert(timer);
        if let Some(when) = when {
            world.queue.push(when, Scheduled::Timer(key));
        }
        drop(guard);
        self.timer = Some(key);
        Poll::Pending
    }
}

impl Drop for SimSleep<'_> {
    fn drop(&mut self) {
        let Some(key) = self.timer else { return };
        let mut guard = self.env.shared.lock();
        let world = &mut *guard;
        let timer = world.timers.remove(key);
        if timer.is_some() {
            let timers = &world.timers;
            world.queue.cancelled(|key| timers.get(key).is_some());
        }
        drop(guard);
        drop(timer);
    }
}
