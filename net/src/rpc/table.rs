//! The calls of one channel: the send queue, the calls awaiting a reply, and their deadlines. A pure state
//! machine under the channel's lock.
//!
//! A call expires only if the connection has moved no data for all of the call's time. Until then it may be waiting for
//! the link. A call that waits at the server is ended by the server, which counts from its arrival.

use super::config::ChannelConfig;
use super::flow::{self, Flow, Step};
use super::header::{Header, Kind};
use super::payload::Payload;
use super::status::CallError;
use bytes::Bytes;
use futures::channel::oneshot;
use mooseng_core::env::{Body, FRAME_BODY_BYTES_MAX, FRAME_HEAD_BYTES_MAX, Frame, Received};
use mooseng_core::telemetry::{CallHandle, CallSpan, ServerTimes};
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const FAILED_MAX: usize = 256;
/// A call that waits for a moving link is marked as such within this time.
const BLAME_INTERVAL: Duration = Duration::from_millis(50);

pub(super) type CallResult = Result<Received, CallError>;

#[derive(Default)]
pub(super) struct CallTable {
    config: ChannelConfig,
    /// Numbers are never used twice, not even on different connections.
    number_next: u64,
    waiting: BTreeMap<u64, PendingCall>,
    deadlines: BTreeSet<(Instant, u64)>,
    queue: VecDeque<Outgoing>,
    queue_bytes: usize,
    /// Its messages are a method and a request.
    pub(super) flow: Flow<(u32, Payload)>,
    pub(super) traffic: Traffic,
    blamed_at: Instant,
    /// When the oldest unanswered ping was sent.
    pub(super) ping_sent: Option<Instant>,
    /// The latest measured calls that have ended without a reply. The server may still send their times.
    failed: BTreeMap<u64, CallHandle>,
}

/// What a channel has seen of its link.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Traffic {
    /// When a part of a large frame last arrived, on either side.
    pub moved_at: Instant,
    /// The last such progress while data waited for the link, or for a busy disk.
    pub slowed_at: Instant,
    /// The same without replies.
    pub sent_at: Option<Instant>,
}

/// Shows whether the server has answered a call, while the reply is still on the link. Clones share that.
#[derive(Clone, Default)]
pub struct ReplyWatch(Arc<AtomicBool>);

impl ReplyWatch {
    pub fn is_answered(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// The measurement of a call.
pub(super) struct MeasuredCall {
    pub(super) span: CallSpan,
    pub(super) sent: Instant,
    /// `None` if the request has waited for the window.
    pub(super) bytes: Option<usize>,
}

struct PendingCall {
    caller: oneshot::Sender<CallResult>,
    deadline: Instant,
    /// The time from its start to its first deadline.
    time_max: Duration,
    has_large_body: bool,
    /// The server has announced its reply.
    is_answered: bool,
    watch: Option<ReplyWatch>,
    /// Set when the call leaves the queue: from then on it may have reached the peer.
    sent: bool,
    measured: Option<MeasuredCall>,
}

impl PendingCall {
    fn deadline_after(&self, traffic: Traffic) -> Instant {
        plant!(
            "transfers-have-fixed-deadlines",
            self.deadline.max(traffic.moved_at + self.time_max),
            self.deadline
        )
    }
}

enum Outgoing {
    Call { number: u64, method: u32, payload: Payload, body: Body },
    Notify { method: u32, payload: Payload },
    Cancel { number: u64 },
    Ping,
}

/// The result of `expire`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Expired {
    /// Calls that were sent and got no reply.
    pub(super) unanswered: usize,
    /// A cancel frame was queued.
    pub(super) has_cancels: bool,
}

impl CallTable {
    pub(super) fn new(config: &ChannelConfig) -> Self {
        Self { config: *config, number_next: 1, ..Self::default() }
    }

    /// Queues a call. Returns its number and a receiver for its result.
    pub(super) fn begin(
        &mut self,
        method: u32,
        payload: Payload,
        body: Body,
        (now, deadline): (Instant, Instant),
    ) -> Result<(u64, oneshot::Receiver<CallResult>), CallError> {
        if self.waiting.len() >= self.config.calls_max {
            return Err(CallError::Overloaded);
        }
        let number = self.number_next;
        self.number_next += 1;
        let has_large_body = flow::is_large(body.len());
        if has_large_body {
            self.flow.push(number, (method, payload), body);
        } else {
            self.enqueue(Outgoing::Call { number, method, payload, body })?;
        }
        let (caller, result) = oneshot::channel();
        let time_max = deadline.since(now);
        let call = PendingCall {
            caller,
            deadline,
            time_max,
            has_large_body,
            is_answered: false,
            watch: None,
            sent: false,
            measured: None,
        };
        self.waiting.insert(number, call);
        self.deadlines.insert((deadline, number));
        Ok((number, result))
    }

    /// Lets a span last as long as a queued call.
    pub(super) fn measure(&mut self, number: u64, span: CallSpan) {
        let waiting = self.waiting.get_mut(&number).expect("a queued call waits");
        waiting.measured = Some(MeasuredCall { span, sent: Instant::ZERO, bytes: None });
    }

    pub(super) fn watch(&mut self, number: u64, watch: ReplyWatch) {
        self.waiting.get_mut(&number).expect("a queued call waits").watch = Some(watch);
    }

    /// Call this before a call ends without a reply.
    pub(super) fn expect_times(&mut self, number: u64) {
        let handle = self.waiting.get(&number).and_then(|call| call.measured.as_ref()?.span.handle());
        self.failed.extend(handle.map(|handle| (number, handle)));
        if self.failed.len() > FAILED_MAX {
            self.failed.pop_first();
        }
    }

    pub(super) fn add_times(&mut self, number: u64, times: ServerTimes) {
        if let Some(call) = self.failed.remove(&number) {
            call.aborted(times);
        }
    }

    pub(super) fn take_measured(&mut self, number: u64) -> Option<MeasuredCall> {
        self.waiting.get_mut(&number)?.measured.take()
    }

    pub(super) fn notify(&mut self, method: u32, payload: Payload) -> Result<(), CallError> {
        self.enqueue(Outgoing::Notify { method, payload })
    }

    pub(super) fn ping(&mut self) {
        if !matches!(self.queue.front(), Some(Outgoing::Ping)) {
            self.queue.push_front(Outgoing::Ping);
        }
    }

    /// Dequeues the next frame to send. A call's remaining time is computed from `now`.
    pub(super) fn next_frame(&mut self, now: Instant) -> Option<Frame> {
        if let Some(frame) = self.flow.next_signal(now) {
            return Some(frame);
        }
        let Some(outgoing) = self.queue.pop_front() else {
            return Some(match self.flow.next_step(now, false)? {
                Step::Piece(frame) => frame,
                Step::Last { number, message, body } => self.send_call(number, message, body, now),
            });
        };
        self.queue_bytes -= outgoing.bytes();
        let (head, body) = match outgoing {
            Outgoing::Call { number, method, payload, body } => {
                return Some(self.send_call(number, (method, payload), body, now));
            }
            Outgoing::Notify { method, payload } => {
                (payload.into_head(&Header { method, ..Header::of(Kind::Notify) }), Body::Empty)
            }
            Outgoing::Cancel { number } => (header_only(Header::for_call(Kind::Cancel, number)), Body::Empty),
            Outgoing::Ping => {
                self.ping_sent.get_or_insert(now);
                (header_only(Header::of(Kind::Ping)), Body::Empty)
            }
        };
        Some(Frame { head, body })
    }

    fn send_call(
        &mut self,
        number: u64,
        (method, payload): (u32, Payload),
        body: Body,
        now: Instant,
    ) -> Frame {
        let waiting = self.waiting.get_mut(&number).expect("a queued call waits");
        waiting.sent = true;
        let left = waiting.deadline_after(self.traffic).since(now);
        let time_left_micros = u64::try_from(left.as_micros()).unwrap_or(u64::MAX);
        let head = Header { method, time_left_micros, ..Header::for_call(Kind::Call, number) };
        let mut trace = None;
        if let Some(measured) = &mut waiting.measured {
            measured.sent = now;
            measured.bytes = (!waiting.has_large_body).then(|| payload.head_bytes() + body.len() as usize);
            trace = Some(measured.span.id().to_bytes());
        }
        Frame { head: payload.into_traced_head(head, trace), body }
    }

    /// Takes a piece of a reply. An error describes a protocol violation.
    pub(super) fn on_piece(&mut self, number: u64, piece: &[u8]) -> Result<(), String> {
        let Some(waiting) = self.waiting.get_mut(&number) else {
            self.flow.discard(piece);
            return Ok(());
        };
        waiting.is_answered = true;
        if let Some(watch) = &waiting.watch {
            watch.0.store(true, Ordering::Relaxed);
        }
        self.flow.on_piece(number, piece)
    }

    /// Records that data have moved while others wait. Those are the unsent requests and the announced replies.
    pub(super) fn on_full_link(&mut self, now: Instant) {
        self.traffic.slowed_at = now;
        if now < self.blamed_at + BLAME_INTERVAL {
            return;
        }
        self.blamed_at = now;
        let delayed =
            self.waiting.values().filter(|call| call.is_answered || (call.has_large_body && !call.sent));
        delayed.flat_map(|call| &call.measured).for_each(|measured| measured.span.on_full_link());
    }

    /// The whole body of a reply, given the body of its frame.
    pub(super) fn complete_body(&mut self, number: u64, last: Bytes) -> Result<Bytes, String> {
        if self.waiting.contains_key(&number) {
            return self.flow.complete(number, last);
        }
        self.flow.discard(&last);
        Ok(last)
    }

    /// Lets the time of a call start anew, because the server's work on it advances.
    pub(super) fn extend(&mut self, number: u64, now: Instant) {
        if let Some(waiting) = self.waiting.get(&number) {
            self.set_deadline(number, now + waiting.time_max);
        }
    }

    fn set_deadline(&mut self, number: u64, deadline: Instant) {
        let waiting = self.waiting.get_mut(&number).expect("only a waiting call has a deadline");
        self.deadlines.remove(&(std::mem::replace(&mut waiting.deadline, deadline), number));
        self.deadlines.insert((deadline, number));
    }

    /// Completes a call with the peer's reply. Returns false if the call was abandoned.
    pub(super) fn end(&mut self, number: u64, result: CallResult) -> bool {
        let number = plant!("answer-to-wrong-call", number, self.oldest_sent().unwrap_or(number));
        let Some(waiting) = self.waiting.remove(&number) else {
            probe!("rpc reply to an abandoned call");
            return false;
        };
        self.deadlines.remove(&(waiting.deadline, number));
        if result.is_err() {
            self.flow.forget(number);
        }
        // The caller may be dropping its receiver right now.
        waiting.caller.send(result).ok();
        true
    }

    /// A reply to a call that was never sent is a protocol violation.
    pub(super) fn was_never_sent(&self, number: u64) -> bool {
        number >= self.number_next || self.waiting.get(&number).is_some_and(|waiting| !waiting.sent)
    }

    /// Removes a call whose caller no longer waits. Returns true if a cancel frame was queued.
    pub(super) fn abandon(&mut self, number: u64, send_cancel: bool) -> bool {
        self.expect_times(number);
        let Some(waiting) = self.waiting.remove(&number) else { return false };
        self.deadlines.remove(&(waiting.deadline, number));
        if !waiting.sent {
            probe!("rpc call cancelled before it was sent");
            return self.unqueue(number, &waiting);
        }
        self.flow.forget(number);
        if send_cancel {
            probe!("rpc call cancelled after it was sent");
            // There is at most one cancel per sent call, so the call limit bounds these too.
            self.queue.push_back(Outgoing::Cancel { number });
        }
        send_cancel
    }

    /// Is any call waiting for a reply?
    pub(super) fn expects_replies(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The earliest deadline.
    pub(super) fn due(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Fails the calls whose deadline has passed.
    pub(super) fn expire(&mut self, now: Instant) -> Expired {
        let mut expired = Expired::default();
        while let Some((deadline, number)) = self.deadlines.first().copied() {
            if deadline > now {
                break;
            }
            let extended = self.waiting[&number].deadline_after(self.traffic);
            if extended > now {
                probe!("rpc call outlives its deadline while data move");
                self.set_deadline(number, extended);
                continue;
            }
            self.deadlines.pop_first();
            self.expect_times(number);
            let waiting = self.waiting.remove(&number).expect("a deadline belongs to a call");
            let result = if waiting.sent {
                expired.unanswered += 1;
                self.flow.forget(number);
                plant!("expired-call-reported-unsent", CallError::Deadline, CallError::too_late())
            } else {
                expired.has_cancels |= self.unqueue(number, &waiting);
                CallError::too_late()
            };
            waiting.caller.send(Err(result)).ok();
        }
        expired
    }

    /// Fails all calls and clears the queue after a lost connection or a failed connect. Returns true if
    /// there were any calls. A large body that has waited on a connection counts as lost, because the peer was reached.
    pub(super) fn fail_all(&mut self, why: &str, was_connected: bool) -> bool {
        let any = !self.waiting.is_empty();
        self.queue.clear();
        self.flow.reset();
        self.ping_sent = None;
        self.queue_bytes = plant!("lost-connection-keeps-queued-bytes", 0, self.queue_bytes);
        self.deadlines.clear();
        for (_, waiting) in std::mem::take(&mut self.waiting) {
            let result = if waiting.sent || (waiting.has_large_body && was_connected) {
                CallError::Lost(why.to_owned())
            } else {
                CallError::Unreachable(why.to_owned())
            };
            waiting.caller.send(Err(result)).ok();
        }
        any
    }

    #[allow(dead_code, reason = "only for a planted bug")]
    fn oldest_sent(&self) -> Option<u64> {
        self.waiting.iter().find(|(_, call)| call.sent).map(|(number, _)| *number)
    }

    fn enqueue(&mut self, outgoing: Outgoing) -> Result<(), CallError> {
        assert!(!self.queue.is_empty() || self.queue_bytes == 0, "an empty queue counts no bytes");
        let bytes = outgoing.bytes();
        let bytes_after = self.queue_bytes.saturating_add(bytes);
        if self.queue.len() >= self.config.queue_frames_max || bytes_after > self.config.queue_bytes_max {
            probe!("rpc send queue full");
            return Err(CallError::Overloaded);
        }
        self.queue_bytes = bytes_after;
        self.queue.push_back(outgoing);
        Ok(())
    }

    /// Removes an unsent call. This is rare and the queue is short, so a scan is cheaper than an index. Returns true
    /// if a cancel frame was queued, which frees the pieces that the server has.
    fn unqueue(&mut self, wanted: u64, call: &PendingCall) -> bool {
        if call.has_large_body {
            let has_begun = self.flow.forget(wanted);
            self.queue.extend(has_begun.then_some(Outgoing::Cancel { number: wanted }));
            return has_begun;
        }
        let index = self
            .queue
            .iter()
            .position(|outgoing| matches!(outgoing, Outgoing::Call { number, .. } if *number == wanted));
        let outgoing = index.and_then(|index| self.queue.remove(index)).expect("an unsent call is queued");
        self.queue_bytes -= outgoing.bytes();
        false
    }
}

/// Do the payload and the body fit in one frame?
pub(super) fn fits(payload: &Payload, body: &Body) -> bool {
    payload.head_bytes() <= FRAME_HEAD_BYTES_MAX && body.len() <= FRAME_BODY_BYTES_MAX as u64
}

impl Outgoing {
    fn bytes(&self) -> usize {
        match self {
            // Sizes were checked before queueing, so the body length fits a usize.
            Outgoing::Call { payload, body, .. } => payload.head_bytes() + body.len() as usize,
            Outgoing::Notify { payload, .. } => payload.head_bytes(),
            Outgoing::Cancel { .. } | Outgoing::Ping => 0,
        }
    }
}

pub(super) fn header_only(head: Header) -> Bytes {
    Bytes::copy_from_slice(&head.encode())
}

#[cfg(test)]
mod tests;
