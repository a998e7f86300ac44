//! The multi-producer, single-consumer queue of a group's task. Each lane has its own limit, so that a flood
//! in one cannot starve the others.

use futures::task::AtomicWaker;
use mooseng_core::plant;
use mooseng_core::sync::Mutex;
use std::collections::VecDeque;
use std::task::{Context, Poll};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Lane {
    /// Requests of clients and operators. Refused when the lane is full.
    Request,
    /// Session keep-alives. They are few, and must get through during an overload.
    KeepAlive,
    /// Messages of other replicas. Dropped when the lane is full.
    Message,
    /// Results of helper tasks. Never refused, because the group's task started the work.
    Report,
}

const LANES: usize = 4;

/// The lane was full.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Full;

pub struct Inbox<T> {
    queue: Mutex<InboxQueue<T>>,
    waker: AtomicWaker,
    /// Max items in each lane.
    limits: [usize; LANES],
}

struct InboxQueue<T> {
    items: VecDeque<(Lane, T)>,
    /// The number of items in each lane.
    counts: [usize; LANES],
    is_closed: bool,
}

impl<T> Inbox<T> {
    pub fn new(requests_max: usize, messages_max: usize) -> Self {
        let queue = Mutex::new(InboxQueue { items: VecDeque::new(), counts: [0; LANES], is_closed: false });
        Self {
            queue,
            waker: AtomicWaker::new(),
            limits: [requests_max, requests_max, messages_max, usize::MAX],
        }
    }

    pub fn put(&self, lane: Lane, item: T) -> Result<(), Full> {
        let mut queue = self.queue.lock();
        if queue.is_closed {
            return Ok(());
        }
        if queue.counts[lane as usize] >= self.limits[lane as usize] {
            plant!("refused-input-stays-counted", (), queue.counts[lane as usize] += 1);
            return Err(Full);
        }
        queue.counts[lane as usize] += 1;
        let first = queue.items.is_empty();
        queue.items.push_back((lane, item));
        drop(queue);
        if first {
            self.waker.wake();
        }
        Ok(())
    }

    /// Drops all items, now and later, so that their senders stop waiting for replies.
    pub fn close(&self) {
        self.queue.lock().is_closed = true;
        while self.take().is_some() {}
    }

    /// The number of items in a lane.
    pub fn waiting(&self, lane: Lane) -> usize {
        self.queue.lock().counts[lane as usize]
    }

    pub fn take(&self) -> Option<T> {
        let mut queue = self.queue.lock();
        let (lane, item) = queue.items.pop_front()?;
        queue.counts[lane as usize] -= 1;
        Some(item)
    }

    /// Ready if the queue is not empty. Otherwise the next `put` wakes the task.
    pub fn poll(&self, context: &Context<'_>) -> Poll<()> {
        self.waker.register(context.waker());
        if self.queue.lock().items.is_empty() { Poll::Pending } else { Poll::Ready(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::task::{Wake, Waker};

    #[test]
    fn lanes_have_separate_limits_and_preserve_order() {
        let inbox = Inbox::new(1, 2);
        assert_eq!(inbox.put(Lane::Request, 1), Ok(()));
        assert_eq!(inbox.put(Lane::Request, 2), Err(Full));
        assert_eq!(inbox.put(Lane::KeepAlive, 0), Ok(()));
        assert_eq!(inbox.put(Lane::KeepAlive, 0), Err(Full));
        assert_eq!(inbox.put(Lane::Message, 3), Ok(()));
        assert_eq!(inbox.put(Lane::Message, 4), Ok(()));
        assert_eq!(inbox.put(Lane::Message, 5), Err(Full));
        assert_eq!(inbox.put(Lane::Report, 6), Ok(()));
        assert_eq!(inbox.take(), Some(1));
        assert_eq!(inbox.put(Lane::Request, 7), Ok(()));
        let rest: Vec<i32> = std::iter::from_fn(|| inbox.take()).collect();
        assert_eq!(rest, [0, 3, 4, 6, 7]);
    }

    #[test]
    fn the_first_item_wakes_the_consumer() {
        let inbox = Inbox::new(9, 9);
        let woken = Arc::new(WakeFlag(AtomicBool::new(false)));
        let waker = Waker::from(woken.clone());
        let context = Context::from_waker(&waker);
        assert_eq!(inbox.poll(&context), Poll::Pending);
        inbox.put(Lane::Request, 1).unwrap();
        assert!(woken.0.load(Ordering::Relaxed));
        assert_eq!(inbox.poll(&context), Poll::Ready(()));
    }

    struct WakeFlag(AtomicBool);

    impl Wake for WakeFlag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
}
