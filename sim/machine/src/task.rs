//! Tasks and their wakers. A waker refers to its task by key, so waking a dropped task does nothing.

use super::node::NodeId;
use super::slab::SlabKey;
use super::world::Spawned;
use crate::lock;
use futures::future::BoxFuture;
use mooseng_core::sync::{Mutex, MutexGuard};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Wake, Waker};

/// The run queue.
#[derive(Default)]
pub(crate) struct Ready(Mutex<Vec<SlabKey>>);

impl Ready {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Vec<SlabKey>> {
        lock(&self.0)
    }
}

pub(crate) struct TaskWaker {
    key: SlabKey,
    queued: AtomicBool,
    ready: Arc<Ready>,
}

impl TaskWaker {
    /// Called before each poll, so that the next wake queues the task again.
    pub(crate) fn clear_queued(&self) {
        self.queued.store(false, Ordering::Relaxed);
    }
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        if !self.queued.swap(true, Ordering::Relaxed) {
            self.ready.lock().push(self.key);
        }
    }
}

pub(crate) struct SimTask {
    pub(crate) node: NodeId,
    pub(crate) epoch: u32,
    pub(crate) name: &'static str,
    pub(crate) future: BoxFuture<'static, ()>,
    pub(crate) state: Arc<TaskWaker>,
    pub(crate) waker: Waker,
    /// The true time until which it works without yielding.
    pub(crate) busy_until: u64,
    /// The time of the latest event that was scheduled to unpark it.
    pub(crate) unpark_at: u64,
    /// It has had its chance of being preempted since its last poll.
    pub(crate) is_due: bool,
}

impl SimTask {
    /// Creates a task and queues it.
    pub(crate) fn new(key: SlabKey, ready: &Arc<Ready>, spawned: Spawned) -> Self {
        let Spawned { node, epoch, name, future } = spawned;
        let state = Arc::new(TaskWaker { key, queued: AtomicBool::new(true), ready: ready.clone() });
        ready.lock().push(key);
        let waker = Waker::from(state.clone());
        Self { node, epoch, name, future, state, waker, busy_until: 0, unpark_at: 0, is_due: false }
    }
}
