//! Flow control and failure state of a connection. madsim's channels are unbounded and provide neither.

use bytes::Bytes;
use futures::FutureExt;
use futures::task::AtomicWaker;
use madsim::net::Sender;
use mooseng_core::env::NetError;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use mooseng_core::sync::{Mutex, MutexGuard};
use std::sync::{Arc};
use std::task::{Context, Poll};

/// Max bytes in flight per direction before the sender blocks.
const WINDOW_BYTES: usize = 1 << 20;

/// A message on an established connection.
pub(super) enum Segment {
    Bytes(Bytes),
    /// The sender aborted the connection.
    Reset,
}

/// The flow control window of one direction, shared by both ends. For simplicity, updates take no time.
#[derive(Default)]
pub(super) struct Window {
    in_flight: AtomicUsize,
    receiver_closed: AtomicBool,
    sender: AtomicWaker,
}

impl Window {
    pub(super) fn poll_capacity(&self, context: &mut Context<'_>) -> Poll<()> {
        self.sender.register(context.waker());
        let full = self.in_flight.load(Ordering::Relaxed) >= WINDOW_BYTES;
        if full && !self.receiver_closed.load(Ordering::Relaxed) { Poll::Pending } else { Poll::Ready(()) }
    }

    pub(super) fn put(&self, bytes: usize) {
        self.in_flight.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(super) fn take(&self, bytes: usize) {
        let before = self.in_flight.fetch_sub(bytes, Ordering::Relaxed);
        assert!(before >= bytes, "received more bytes than were sent");
        self.sender.wake();
    }

    pub(super) fn close(&self) {
        self.receiver_closed.store(true, Ordering::Relaxed);
        self.sender.wake();
    }
}

/// One end of a connection: its two halves fail together.
pub(super) struct ConnEnd {
    state: Mutex<EndState>,
    receiver: AtomicWaker,
    sender: AtomicWaker,
}

struct EndState {
    /// Dropped after the last send, which signals the end of the stream to the peer.
    channel: Option<Sender>,
    failed: Option<String>,
}

impl ConnEnd {
    pub(super) fn new(channel: Sender) -> Arc<Self> {
        let state = Mutex::new(EndState { channel: Some(channel), failed: None });
        Arc::new(Self { state, receiver: AtomicWaker::new(), sender: AtomicWaker::new() })
    }

    /// Fails both directions. The first reason is kept.
    pub(super) fn fail(&self, what: &str) {
        let mut state = self.state.lock();
        if let Some(channel) = state.channel.take() {
            let _ = channel.send(Box::new(Segment::Reset)).now_or_never();
        }
        state.failed.get_or_insert_with(|| what.to_owned());
        drop(state);
        self.receiver.wake();
        self.sender.wake();
    }

    /// Closes the sending direction gracefully.
    pub(super) fn finish(&self) {
        self.state.lock().channel = None;
    }

    pub(super) fn check(&self) -> Result<(), NetError> {
        match &self.state.lock().failed {
            None => Ok(()),
            Some(what) => Err(NetError::Closed { what: what.clone() }),
        }
    }

    pub(super) fn watch_as_receiver(&self, context: &Context<'_>) {
        self.receiver.register(context.waker());
    }

    pub(super) fn watch_as_sender(&self, context: &Context<'_>) {
        self.sender.register(context.waker());
    }

    /// Sends a segment without blocking.
    pub(super) fn send(&self, segment: Segment) -> Result<(), NetError> {
        self.check()?;
        let sent = match &self.state.lock().channel {
            Some(channel) => channel.send(Box::new(segment)).now_or_never().is_some_and(|sent| sent.is_ok()),
            None => false,
        };
        if !sent {
            self.fail("connection closed by peer");
        }
        self.check()
    }
}
