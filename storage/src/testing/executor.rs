//! A single-threaded executor. Polls ready tasks in random order and advances time when none is ready.

use super::disk::DiskImages;
use super::{Faults, TestMachine};
use futures::future::BoxFuture;
use mooseng_core::env::DiskError;
use mooseng_core::event::Event;
use mooseng_core::random::{self, Rng};
use rand_chacha::ChaCha8Rng;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// A task that is running. The main task may borrow from the test.
type Task<'a> = (Pin<Box<dyn Future<Output = ()> + 'a>>, Arc<ReadyFlag>);

/// Polls after which a run is considered stuck.
const POLLS_MAX: u64 = 2_000_000;

pub(super) struct MachineState {
    pub(super) images: DiskImages,
    pub(super) rng: ChaCha8Rng,
    pub(super) faults: Faults,
    pub(super) now: u64,
    pub(super) spawned: Vec<BoxFuture<'static, ()>>,
    pub(super) halted: Option<String>,
    pub(super) notes: Vec<Event>,
    pub(super) operations: u64,
    pub(super) syncs: u64,
    crashed: bool,
    timers: BTreeMap<(u64, u64), Waker>,
    last_timer_id: u64,
}

/// How a run ended.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum MachineEnd<T> {
    Done(T),
    Crashed,
    Halted(String),
}

impl MachineState {
    pub(super) fn new(seed: u64) -> Self {
        Self {
            images: DiskImages::default(),
            rng: random::stream(seed, "test machine", 0, 0),
            faults: Faults::default(),
            now: 0,
            spawned: Vec::new(),
            halted: None,
            notes: Vec::new(),
            operations: 0,
            syncs: 0,
            crashed: false,
            timers: BTreeMap::new(),
            last_timer_id: 0,
        }
    }

    /// Counts a disk operation and returns its result. `None` if the power is lost and it never completes.
    pub(super) fn operation(&mut self, sync: bool) -> Option<Result<(), DiskError>> {
        let number = self.operations;
        self.operations += 1;
        let syncs = self.syncs;
        self.syncs += u64::from(sync);
        if self.crashed || self.faults.crash_at == Some(number) {
            self.crashed = true;
            return None;
        }
        let failure = || DiskError::Io { path: "test".to_owned(), what: "the disk failed".to_owned() };
        Some(if sync && self.faults.fail_sync_at == Some(syncs) { Err(failure()) } else { Ok(()) })
    }
}

pub(super) async fn sleep_until(machine: TestMachine, deadline: u64) {
    let mut timer = TestTimer { machine, deadline, id: 0 };
    poll_fn(|context| timer.poll(context)).await;
}

/// A timer that is registered only once, however often it is polled.
struct TestTimer {
    machine: TestMachine,
    deadline: u64,
    /// 0 until the timer is registered.
    id: u64,
}

impl TestTimer {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let mut state = self.machine.state();
        if state.now >= self.deadline {
            return Poll::Ready(());
        }
        if self.id == 0 {
            state.last_timer_id += 1;
            self.id = state.last_timer_id;
        }
        state.timers.insert((self.deadline, self.id), context.waker().clone());
        Poll::Pending
    }
}

impl Drop for TestTimer {
    fn drop(&mut self) {
        self.machine.state().timers.remove(&(self.deadline, self.id));
    }
}

struct ReadyFlag(AtomicBool);

impl Wake for ReadyFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

pub(super) fn run<T>(machine: &TestMachine, faults: Faults, main: impl Future<Output = T>) -> MachineEnd<T> {
    let left = {
        let mut state = machine.state();
        let MachineState { faults: current, operations, syncs, crashed, halted, spawned, timers, .. } =
            &mut *state;
        (*current, *operations, *syncs, *crashed, *halted) = (faults, 0, 0, false, None);
        timers.clear();
        std::mem::take(spawned)
    };
    drop(left);
    let result = Cell::new(None);
    let ready = || Arc::new(ReadyFlag(AtomicBool::new(true)));
    let main = Box::pin(async { result.set(Some(main.await)) });
    let mut tasks: Vec<Option<Task<'_>>> = vec![Some((main, ready()))];
    for _ in 0..POLLS_MAX {
        for task in std::mem::take(&mut machine.state().spawned) {
            tasks.push(Some((task, ready())));
        }
        if let Some(ready) = pick(machine, &tasks) {
            poll(&mut tasks[ready]);
        } else {
            wake_next(machine);
        }
        // Task destructors may lock the machine state, so release the lock before tasks are dropped.
        let (crashed, halted) = {
            let state = machine.state();
            (state.crashed, state.halted.clone())
        };
        if let Some(value) = result.take() {
            return MachineEnd::Done(value);
        }
        if crashed {
            return MachineEnd::Crashed;
        }
        if let Some(why) = halted {
            return MachineEnd::Halted(why);
        }
    }
    panic!("the run exceeded POLLS_MAX");
}

fn pick(machine: &TestMachine, tasks: &[Option<Task<'_>>]) -> Option<usize> {
    let ready: Vec<usize> = (0..tasks.len())
        .filter(|index| tasks[*index].as_ref().is_some_and(|(_, flag)| flag.0.load(Ordering::Relaxed)))
        .collect();
    (!ready.is_empty()).then(|| *machine.state().rng.pick(&ready))
}

fn poll(slot: &mut Option<Task<'_>>) {
    let (task, flag) = slot.as_mut().unwrap();
    flag.0.store(false, Ordering::Relaxed);
    let waker = Waker::from(flag.clone());
    if task.as_mut().poll(&mut Context::from_waker(&waker)).is_ready() {
        *slot = None;
    }
}

fn wake_next(machine: &TestMachine) {
    let mut state = machine.state();
    let ((deadline, _), waker) = state.timers.pop_first().expect("deadlock: no ready task or timer");
    state.now = state.now.max(deadline);
    drop(state);
    waker.wake();
}
