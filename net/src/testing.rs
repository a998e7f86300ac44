//! A test environment: one thread, virtual time that jumps to the next timer, and an in-process network whose
//! connections can be stalled, silenced and broken. Tasks run in wake order; use the simulator to test other
//! orders.

mod network;
mod null_disk;

pub(crate) use network::TestNet;

use futures::future::BoxFuture;
use futures::task::{ArcWake, waker_ref};
use mooseng_core::env::{Authority, Clock, Disk, Job, JobOutput, Machine, Net, async_trait};
use mooseng_core::event::Event;
use mooseng_core::identity::records::Records;
use mooseng_core::random;
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_core::time::{Instant, WallTime};
use null_disk::NullDisk;
use rand_chacha::ChaCha8Rng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::Future;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

#[derive(Clone)]
pub(crate) struct TestEnv {
    net: Arc<TestNet>,
    scheduler: Arc<Mutex<Scheduler>>,
}

#[derive(Default)]
struct Scheduler {
    now: u64,
    tasks: BTreeMap<u64, Pin<Box<dyn Future<Output = ()> + Send>>>,
    task_next: u64,
    timers: BTreeMap<(u64, u64), Waker>,
    timer_next: u64,
    notes: Vec<String>,
    buggified: BTreeSet<&'static str>,
}

/// Task 0 is the test itself.
type Ready = Arc<Mutex<VecDeque<u64>>>;

struct Wake {
    task: u64,
    ready: Ready,
}

impl ArcWake for Wake {
    fn wake_by_ref(wake: &Arc<Self>) {
        let mut ready = wake.ready.lock();
        if !ready.contains(&wake.task) {
            ready.push_back(wake.task);
        }
    }
}

impl TestEnv {
    pub(crate) fn new() -> Self {
        let scheduler = Arc::new(Mutex::new(Scheduler { task_next: 1, ..Scheduler::default() }));
        Self { net: Arc::default(), scheduler }
    }

    /// Runs the test to completion. Spawned tasks are dropped with the last handle.
    pub(crate) fn run<T>(&self, test: impl Future<Output = T>) -> T {
        let ready: Ready = Arc::new(Mutex::new(VecDeque::from([0])));
        let mut test = pin!(test);
        let mut known = BTreeSet::new();
        loop {
            // Newly spawned tasks are ready.
            let spawned: Vec<u64> =
                self.scheduler().tasks.keys().filter(|task| known.insert(**task)).copied().collect();
            ready.lock().extend(spawned);
            let next = ready.lock().pop_front();
            let Some(task) = next else {
                self.jump();
                continue;
            };
            let wake = Arc::new(Wake { task, ready: ready.clone() });
            let waker = waker_ref(&wake);
            let mut context = Context::from_waker(&waker);
            if task == 0 {
                if let Poll::Ready(done) = test.as_mut().poll(&mut context) {
                    return done;
                }
                continue;
            }
            let Some(mut running) = self.scheduler().tasks.remove(&task) else { continue };
            if running.as_mut().poll(&mut context).is_pending() {
                self.scheduler().tasks.insert(task, running);
            }
        }
    }

    /// Advances time to the next timer.
    fn jump(&self) {
        let waker = {
            let mut scheduler = self.scheduler();
            let Some(((at, _), waker)) = scheduler.timers.pop_first() else {
                panic!("deadlock: all tasks are blocked and no timer is set");
            };
            scheduler.now = scheduler.now.max(at);
            waker
        };
        waker.wake();
    }

    pub(crate) fn network(&self) -> &TestNet {
        &self.net
    }

    pub(crate) fn notes(&self) -> Vec<String> {
        self.scheduler().notes.clone()
    }

    pub(crate) fn buggify_at(&self, point: &'static str) {
        self.scheduler().buggified.insert(point);
    }

    pub(crate) fn tasks(&self) -> usize {
        self.scheduler().tasks.len()
    }

    fn scheduler(&self) -> MutexGuard<'_, Scheduler> {
        self.scheduler.lock()
    }
}

#[async_trait]
impl Machine for TestEnv {
    fn authority(&self) -> &dyn Authority {
        static RECORDS: Records = Records::new();
        &RECORDS
    }

    fn clock(&self) -> &dyn Clock {
        self
    }

    fn disk(&self) -> &dyn Disk {
        &NullDisk
    }

    fn net(&self) -> &dyn Net {
        &*self.net
    }

    fn rng(&self, purpose: &'static str, key: u64) -> ChaCha8Rng {
        random::stream(0, purpose, 0, key)
    }

    fn spawn(&self, _name: &'static str, task: BoxFuture<'static, ()>) {
        let mut scheduler = self.scheduler();
        let number = scheduler.task_next;
        scheduler.task_next += 1;
        scheduler.tasks.insert(number, task);
    }

    async fn compute(&self, _bytes: usize, job: Job) -> JobOutput {
        job()
    }

    fn buggify(&self, point: &'static str) -> bool {
        self.scheduler().buggified.contains(point)
    }

    fn note(&self, event: Event) {
        if let Event::Note(line) = event {
            self.scheduler().notes.push(line);
        }
    }

    fn halt(&self, reason: String) {
        panic!("halted: {reason}");
    }
}

impl Clock for TestEnv {
    fn now(&self) -> Instant {
        Instant::from_nanos(self.scheduler().now)
    }

    fn wall(&self) -> WallTime {
        WallTime(0)
    }

    fn sleep_until(&self, deadline: Instant) -> BoxFuture<'_, ()> {
        Box::pin(TestSleep { scheduler: self.scheduler.clone(), deadline: deadline.as_nanos(), timer: None })
    }
}

struct TestSleep {
    scheduler: Arc<Mutex<Scheduler>>,
    deadline: u64,
    timer: Option<u64>,
}

impl Future for TestSleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let shared = self.scheduler.clone();
        let mut scheduler = shared.lock();
        if scheduler.now >= self.deadline {
            return Poll::Ready(());
        }
        let timer = *self.timer.get_or_insert_with(|| {
            scheduler.timer_next += 1;
            scheduler.timer_next
        });
        scheduler.timers.insert((self.deadline, timer), context.waker().clone());
        Poll::Pending
    }
}

impl Drop for TestSleep {
    fn drop(&mut self) {
        if let Some(timer) = self.timer {
            self.scheduler.lock().timers.remove(&(self.deadline, timer));
        }
    }
}
