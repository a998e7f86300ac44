//! The outgoing frames of one server connection. The connection's task both fills and drains the queue, so it
//! needs no waker.

use mooseng_core::env::Frame;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::Poll;

pub(super) struct ReplyQueue {
    /// At this length the connection stops reading requests.
    frames_max: usize,
    queue: Mutex<QueuedReplies>,
}

struct QueuedReplies {
    frames: VecDeque<Frame>,
    /// The last dequeued frame is still being sent.
    sending: bool,
}

impl ReplyQueue {
    pub(super) fn new(frames_max: usize) -> Self {
        let queue = QueuedReplies { frames: VecDeque::new(), sending: false };
        Self { frames_max, queue: Mutex::new(queue) }
    }

    pub(super) fn push(&self, frame: Frame) {
        self.lock().frames.push_back(frame);
    }

    pub(super) fn is_full(&self) -> bool {
        self.lock().frames.len() >= self.frames_max
    }

    /// Has everything been sent?
    pub(super) fn is_flushed(&self) -> bool {
        let queue = self.lock();
        queue.frames.is_empty() && !queue.sending
    }

    /// Returns the next frame. Call it only after the previous one has been sent.
    pub(super) fn next(&self) -> impl Future<Output = Frame> {
        poll_fn(|_| {
            let mut queue = self.lock();
            let frame = queue.frames.pop_front();
            queue.sending = frame.is_some();
            frame.map_or(Poll::Pending, Poll::Ready)
        })
    }

    fn lock(&self) -> MutexGuard<'_, QueuedReplies> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
