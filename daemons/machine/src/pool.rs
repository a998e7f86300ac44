//! A bounded thread pool for blocking work.
//!
//! Tokio's blocking pool wakes a thread while holding the lock that this thread needs next. That costs two
//! context switches instead of one.

use futures::channel::oneshot;
use mooseng_core::sync::Mutex;
use std::collections::VecDeque;
use std::future::pending;
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

/// A thread exits after being idle for this long.
const IDLE_MAX: Duration = Duration::from_secs(10);

type Job = Box<dyn FnOnce() + Send>;

/// Starts threads on demand, and queues jobs when all of them are busy.
#[derive(Clone)]
pub(super) struct ThreadPool(Arc<PoolCloseGuard>);

/// Stops the threads when the last `ThreadPool` clone is dropped.
struct PoolCloseGuard(Arc<PoolShared>);

struct PoolShared {
    threads_max: usize,
    state: Mutex<PoolState>,
}

#[derive(Default)]
struct PoolState {
    threads: usize,
    /// A stack, so that the worker with the warmest cache runs next.
    idle: Vec<Arc<PoolWorker>>,
    queue: VecDeque<Job>,
    closed: bool,
}

/// A thread, and the slot in which it receives a job while parked.
struct PoolWorker {
    thread: Thread,
    job: Mutex<Option<Job>>,
}

impl ThreadPool {
    pub(super) fn new(threads_max: usize) -> Self {
        assert!(threads_max > 0, "a pool needs at least one thread");
        Self(Arc::new(PoolCloseGuard(Arc::new(PoolShared { threads_max, state: Mutex::default() }))))
    }

    /// Runs `job`. Dropping the future cancels the job only if it has not started.
    pub(super) async fn run<T: Send + 'static>(&self, job: impl FnOnce() -> T + Send + 'static) -> T {
        let (done, result) = oneshot::channel();
        self.0.0.submit(Box::new(move || {
            if !done.is_canceled() {
                let _ = done.send(catch_unwind(AssertUnwindSafe(job)));
            }
        }));
        match result.await {
            Ok(Ok(result)) => result,
            Ok(Err(panic)) => resume_unwind(panic),
            // Only dropping the pool drops a job, and the pool outlives its callers.
            Err(oneshot::Canceled) => pending().await,
        }
    }
}

/// A value that is dropped on a pool, if it has one.
pub(super) struct DroppedOn<T: Send + 'static> {
    value: Option<T>,
    pool: Option<ThreadPool>,
}

impl<T: Send + 'static> DroppedOn<T> {
    pub(super) fn new(value: T, pool: Option<ThreadPool>) -> Self {
        Self { value: Some(value), pool }
    }
}

impl<T: Send + 'static> Deref for DroppedOn<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.value.as_ref().expect("only the destructor takes the value")
    }
}

impl<T: Send + 'static> Drop for DroppedOn<T> {
    fn drop(&mut self) {
        if let Some(pool) = &self.pool {
            let value = self.value.take();
            pool.0.0.submit(Box::new(move || drop(value)));
        }
    }
}

impl Drop for PoolCloseGuard {
    fn drop(&mut self) {
        let idle = {
            let mut state = self.0.state.lock();
            state.closed = true;
            std::mem::take(&mut state.idle)
        };
        idle.iter().for_each(|worker| worker.thread.unpark());
    }
}

impl PoolShared {
    /// Hands the job to an idle worker. Otherwise queues it, and starts a thread if the limit allows.
    fn submit(self: &Arc<Self>, job: Job) {
        let mut state = self.state.lock();
        if let Some(worker) = state.idle.pop() {
            *worker.job.lock() = Some(job);
            drop(state);
            worker.thread.unpark();
            return;
        }
        state.queue.push_back(job);
        if state.threads == self.threads_max {
            return;
        }
        state.threads += 1;
        drop(state);
        let shared = self.clone();
        let spawned = thread::Builder::new().name("pool".to_owned()).spawn(move || shared.work());
        if spawned.is_err() {
            self.on_spawn_failure();
        }
    }

    /// Leaves queued jobs to the existing threads. If there are none, runs them on the calling thread.
    fn on_spawn_failure(&self) {
        let mut state = self.state.lock();
        state.threads -= 1;
        while state.threads == 0 {
            let Some(job) = state.queue.pop_front() else { return };
            drop(state);
            job();
            state = self.state.lock();
        }
    }

    fn work(&self) {
        let worker = Arc::new(PoolWorker { thread: thread::current(), job: Mutex::new(None) });
        while let Some(job) = self.next(&worker) {
            job();
        }
    }

    /// Waits for the next job. `None` means that the thread must exit.
    fn next(&self, worker: &Arc<PoolWorker>) -> Option<Job> {
        let mut state = self.state.lock();
        if let Some(job) = state.queue.pop_front() {
            return Some(job);
        }
        if state.closed {
            state.threads -= 1;
            return None;
        }
        state.idle.push(worker.clone());
        drop(state);
        let until = Instant::now() + IDLE_MAX;
        loop {
            thread::park_timeout(until.saturating_duration_since(Instant::now()));
            let mut state = self.state.lock();
            if let Some(job) = worker.job.lock().take() {
                return Some(job);
            }
            if state.closed || Instant::now() >= until {
                state.idle.retain(|other| !Arc::ptr_eq(other, worker));
                state.threads -= 1;
                return None;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{WAIT_MAX, wait_until};
    use futures::FutureExt;
    use futures::future::join_all;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;

    fn block_on<T>(work: impl Future<Output = T>) -> T {
        tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(work)
    }

    #[test]
    fn runs_all_jobs_within_the_thread_limit() {
        let pool = ThreadPool::new(3);
        let (busy, peak) = (Arc::new(AtomicUsize::new(0)), Arc::new(AtomicUsize::new(0)));
        let until = Instant::now() + WAIT_MAX;
        let work = (0..200).map(|number| {
            let (busy, peak) = (busy.clone(), peak.clone());
            pool.run(move || {
                peak.fetch_max(busy.fetch_add(1, Ordering::SeqCst) + 1, Ordering::SeqCst);
                // The first jobs wait until all three threads run.
                while peak.load(Ordering::SeqCst) < 3 && Instant::now() < until {
                    thread::sleep(Duration::from_millis(1));
                }
                thread::sleep(Duration::from_micros(200));
                busy.fetch_sub(1, Ordering::SeqCst);
                number
            })
        });
        assert_eq!(block_on(join_all(work)), (0..200).collect::<Vec<_>>());
        assert_eq!(peak.load(Ordering::SeqCst), 3);
        // Idle workers are reused.
        for number in 0..1_000 {
            assert_eq!(block_on(pool.run(move || number)), number);
        }
        assert_eq!(pool.0.0.state.lock().threads, 3);
    }

    #[test]
    fn cancelling_skips_queued_jobs_but_finishes_running_ones() {
        let pool = ThreadPool::new(1);
        let (second_events, events) = mpsc::channel();
        let (resume, resumed) = mpsc::channel::<()>();
        let first_events = second_events.clone();
        let mut first = Box::pin(pool.run(move || {
            first_events.send("first").unwrap();
            resumed.recv().unwrap();
            first_events.send("first is done").unwrap();
        }));
        assert!((&mut first).now_or_never().is_none());
        assert_eq!(events.recv(), Ok("first"));
        drop(first);
        assert!(Box::pin(pool.run(move || second_events.send("second").unwrap())).now_or_never().is_none());
        resume.send(()).unwrap();
        block_on(pool.run(|| ()));
        assert_eq!(events.iter().collect::<Vec<_>>(), ["first is done"]);
    }

    #[test]
    fn panic_reaches_the_caller_and_the_thread_survives() {
        let pool = ThreadPool::new(1);
        let failed = catch_unwind(AssertUnwindSafe(|| block_on(pool.run(|| panic!("a bug")))));
        assert_eq!(failed.unwrap_err().downcast_ref(), Some(&"a bug"));
        assert_eq!(block_on(pool.run(|| 5)), 5);
    }

    #[test]
    fn threads_end_with_their_pool() {
        let pool = ThreadPool::new(4);
        let shared = pool.0.0.clone();
        block_on(join_all((0..4).map(|_| pool.run(|| thread::sleep(Duration::from_millis(5))))));
        drop(pool);
        wait_until("all idle threads exit", || Arc::strong_count(&shared) == 1);
        assert_eq!(shared.state.lock().threads, 0);
    }
}
