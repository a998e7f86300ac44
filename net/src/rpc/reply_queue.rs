//! The outgoing frames of one server connection, and its large bodies. The connection's task both fills and drains the
//! queue, so it needs no waker.

use super::flow::{self, Flow, Step};
use super::header::{Header, Kind};
use bytes::Bytes;
use mooseng_core::env::{Env, Frame, Received};
use mooseng_core::plant;
use mooseng_core::sync::Mutex;
use mooseng_core::time::Instant;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::task::Poll;
use std::time::Duration;

/// While a frame arrives, its sender hears of that this often.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

pub(super) struct ReplyQueue<'a> {
    env: &'a Env,
    /// At this length the connection stops reading requests.
    frames_max: usize,
    queue: Mutex<QueuedReplies>,
}

#[derive(Default)]
struct QueuedReplies {
    frames: VecDeque<Frame>,
    flow: Flow<Bytes>,
    /// The last dequeued frame is still being sent.
    sending: bool,
    progress_due: Option<Instant>,
}

impl<'a> ReplyQueue<'a> {
    pub(super) fn new(env: &'a Env, frames_max: usize) -> Self {
        Self { env, frames_max, queue: Mutex::default() }
    }

    pub(super) fn push(&self, frame: Frame) {
        self.queue.lock().frames.push_back(frame);
    }

    pub(super) fn push_reply(&self, number: u64, frame: Frame) {
        if flow::is_large(frame.body.len()) {
            self.queue.lock().flow.push(number, frame.head, frame.body);
        } else {
            self.push(frame);
        }
    }

    /// Records that more of an incomplete frame has arrived. The caller's ping would wait behind it.
    pub(super) fn on_bytes(&self, now: Instant) {
        let mut queue = self.queue.lock();
        if now >= *queue.progress_due.get_or_insert(now + PROGRESS_INTERVAL) {
            queue.progress_due = Some(now + PROGRESS_INTERVAL);
            plant!("only-whole-frames-count", queue.frames.push_back(flow::signal(Kind::Progress, 0)), ());
        }
    }

    /// Takes what concerns large bodies, and gives a call its whole body. An error describes a protocol violation.
    pub(super) fn on_frame(&self, head: Header, received: &mut Received, now: Instant) -> Result<(), String> {
        let flow = &mut self.queue.lock().flow;
        match head.kind {
            Kind::Mark => flow.on_mark(head.number, now),
            Kind::Ack => drop(flow.on_ack(head, now, self.env.clock().wall())?),
            Kind::Piece => flow.on_piece(head.number, &received.body)?,
            Kind::Call => received.body = flow.complete(head.number, std::mem::take(&mut received.body))?,
            Kind::Cancel => drop(flow.forget(head.number)),
            _ => {}
        }
        flow.report(self.env.recorder());
        Ok(())
    }

    /// When to call [`Self::on_timer`].
    pub(super) fn due(&self) -> Instant {
        self.queue.lock().flow.due().unwrap_or(Instant::MAX)
    }

    pub(super) fn on_timer(&self, now: Instant) {
        self.queue.lock().flow.on_timer(now);
    }

    pub(super) fn is_full(&self) -> bool {
        self.queue.lock().len() >= self.frames_max
    }

    /// Has everything been sent?
    pub(super) fn is_flushed(&self) -> bool {
        let queue = self.queue.lock();
        queue.len() == 0 && !queue.sending
    }

    /// Returns the next frame. Call it only after the previous one has been sent.
    pub(super) fn next(&self) -> impl Future<Output = Frame> {
        poll_fn(|_| {
            let mut queue = self.queue.lock();
            let frame = queue.next(self.env.clock().now(), self.frames_max);
            queue.sending = frame.is_some();
            frame.map_or(Poll::Pending, Poll::Ready)
        })
    }
}

impl Drop for ReplyQueue<'_> {
    fn drop(&mut self) {
        let flow = &mut self.queue.lock().flow;
        flow.reset();
        flow.report(self.env.recorder());
    }
}

impl QueuedReplies {
    fn len(&self) -> usize {
        self.frames.len() + self.flow.len()
    }

    fn next(&mut self, now: Instant, frames_max: usize) -> Option<Frame> {
        if let Some(frame) = self.flow.next_signal(now).or_else(|| self.frames.pop_front()) {
            return Some(frame);
        }
        // A full queue reads no acknowledgements, so it must not wait for one.
        Some(match self.flow.next_step(now, self.len() >= frames_max)? {
            Step::Piece(frame) => frame,
            Step::Last { message, body, .. } => Frame { head: message, body },
        })
    }
}
