//! Decides how a server handles each frame of a connection. A pure state machine: takes frames and the time,
//! returns frames to send and calls to execute.

use super::admission::SlotPool;
use super::config::ServerConfig;
use super::flow::signal;
use super::header::{CALL_NUMBER_END, HEADER_BYTES, Header, Kind};
use super::in_flight::{AdmitError, CallClass, InFlightTable, is_one_way};
use super::method::{Call, CallReply, Extension, Incoming};
use super::payload::Payload;
use super::status::{Code, Status};
use super::table::fits;
use crate::proto::rpc::StatusDetail;
use futures::future::{AbortHandle, AbortRegistration};
use mooseng_core::env::{Address, Body, Frame, Received};
use mooseng_core::identity::{Claims, Roles};
use mooseng_core::sync::Mutex;
use mooseng_core::telemetry::{ServerTimes, TraceId};
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use std::sync::Arc;
use std::time::Duration;

/// A larger call is never high priority, whatever its method.
const HIGH_PRIORITY_BYTES_MAX: usize = 4_096;

/// How long after its `age_max` a connection may stay busy.
const AGE_GRACE: Duration = Duration::from_secs(3_600);

/// Who may call a method, and whether it is exempt from the normal limits.
#[derive(Clone, Copy)]
pub(super) struct Access {
    pub(super) callers: Roles,
    pub(super) high_priority: bool,
}

pub(super) struct Dispatcher {
    peer: Address,
    who: Option<Claims>,
    /// When the connection reaches its `age_max`.
    old_at: Instant,
    config: ServerConfig,
    in_flight: InFlightTable,
    one_way_next: u64,
    last_received: Instant,
    drain_until: Option<Instant>,
    denial: Option<Box<Denial>>,
    /// See [`Extension`].
    extensions: Arc<Mutex<Vec<u64>>>,
}

/// A call that was refused for its caller's role.
pub(super) struct Denial {
    pub(super) method: u32,
    pub(super) call: Call,
    pub(super) status: Status,
}

/// An admitted call. If it is aborted, its result is discarded.
#[derive(Debug)]
pub(super) struct Task {
    pub(super) number: u64,
    pub(super) method: u32,
    pub(super) incoming: Incoming,
    pub(super) trace: Option<TraceId>,
    pub(super) abort: AbortRegistration,
}

/// What to do about a frame.
#[derive(Debug)]
pub(super) enum FrameAction {
    Nothing,
    Send(Frame),
    Execute(Task),
}

impl Dispatcher {
    pub(super) fn new(
        peer: Address,
        who: Option<Claims>,
        config: ServerConfig,
        pool: &SlotPool,
        now: Instant,
    ) -> Self {
        let in_flight = InFlightTable::new(pool.limits.clone());
        Self {
            peer,
            who,
            old_at: now + config.age_max,
            config,
            in_flight,
            one_way_next: CALL_NUMBER_END,
            last_received: now,
            drain_until: None,
            denial: None,
            extensions: Arc::default(),
        }
    }

    /// Handles an incoming frame. An error describes a protocol violation. `force_overload` refuses all calls
    /// but those of high priority.
    pub(super) fn on_frame(
        &mut self,
        now: Instant,
        received: Received,
        access: impl Fn(u32) -> Access,
        force_overload: bool,
    ) -> Result<FrameAction, String> {
        self.last_received = now;
        let head = Header::decode(&received.head).map_err(|error| error.to_string())?;
        let Access { callers, high_priority } = access(head.method);
        let is_allowed = callers.admits(self.who.as_ref());
        match head.kind {
            Kind::Call if plant!("method-open-to-all", !is_allowed, false) => {
                probe!("rpc call denied");
                Ok(FrameAction::Send(refuse(head.number, self.deny(now, head.method, callers))))
            }
            Kind::Notify if !is_allowed => {
                self.deny(now, head.method, callers);
                Ok(FrameAction::Nothing)
            }
            Kind::Call => {
                let small = received.head.len() + received.body.len() <= HIGH_PRIORITY_BYTES_MAX;
                let class =
                    if small && high_priority { CallClass::HighPriority } else { CallClass::Ordinary };
                self.on_call(now, head, received, class, force_overload)
            }
            Kind::Notify => Ok(self.on_notify(now, head, received, force_overload)),
            Kind::Cancel => {
                if self.in_flight.cancel(head.number) {
                    probe!("rpc server drops a cancelled call");
                }
                Ok(FrameAction::Nothing)
            }
            Kind::Ping => Ok(FrameAction::Send(signal(Kind::Pong, 0))),
            // Pieces would evade the limit on an anonymous caller's frames.
            Kind::Piece if self.who.is_none() => Err("a large body from an anonymous caller".to_owned()),
            Kind::Piece | Kind::Mark | Kind::Ack => Ok(FrameAction::Nothing),
            Kind::Hello | Kind::Reply | Kind::Refusal | Kind::Pong | Kind::Progress => {
                Err(format!("unexpected {:?} frame from a caller", head.kind))
            }
        }
    }

    /// Records that more of an incomplete frame has arrived.
    pub(super) fn on_bytes(&mut self, now: Instant) {
        self.last_received = now;
    }

    /// Gives more time to the calls that have asked for it. Returns the frames that say so to the caller.
    pub(super) fn extend_calls(&mut self, now: impl Fn() -> Instant) -> Vec<Frame> {
        let mut numbers = std::mem::take(&mut *self.extensions.lock());
        numbers.retain(|number| self.in_flight.extend(*number, now()) && !is_one_way(*number));
        numbers.into_iter().map(|number| signal(Kind::Progress, number)).collect()
    }

    pub(super) fn caller(&self) -> Option<&Claims> {
        self.who.as_ref()
    }

    /// The denial of the last frame.
    pub(super) fn take_denial(&mut self) -> Option<Box<Denial>> {
        self.denial.take()
    }

    fn deny(&mut self, now: Instant, method: u32, callers: Roles) -> &Status {
        let who = self.who.as_ref().map_or("an anonymous caller".to_owned(), |who| who.principal.to_string());
        let message = format!("{who} may not do this; use a credential with the role {callers}");
        let call = Call {
            peer: self.peer.clone(),
            who: self.who.clone(),
            deadline: now,
            extension: Extension::default(),
        };
        &self
            .denial
            .insert(Box::new(Denial { method, call, status: Status::new(Code::Denied, message) }))
            .status
    }

    fn on_call(
        &mut self,
        now: Instant,
        head: Header,
        mut received: Received,
        class: CallClass,
        force_overload: bool,
    ) -> Result<FrameAction, String> {
        let trace = head.take_trace(&mut received.head).map_err(|error| error.to_string())?;
        let number = head.number;
        let overloaded =
            || FrameAction::Send(refuse(number, &Status::overloaded("the server is overloaded")));
        if self.drain_until.is_some() {
            let status = Status::new(Code::Unavailable, "this server is stopping");
            return Ok(FrameAction::Send(refuse(number, &status)));
        }
        if force_overload && class != CallClass::HighPriority {
            return Ok(overloaded());
        }
        match self.admit(now, number, head, received, class) {
            Ok(task) => Ok(FrameAction::Execute(Task { trace: trace.map(TraceId::from_bytes), ..task })),
            Err(AdmitError::Overloaded) => {
                probe!("rpc server overloaded");
                Ok(overloaded())
            }
            Err(AdmitError::NumberInUse) => Err(format!("duplicate call number {number}")),
        }
    }

    fn on_notify(
        &mut self,
        now: Instant,
        head: Header,
        received: Received,
        force_overload: bool,
    ) -> FrameAction {
        if self.drain_until.is_some() || force_overload {
            return FrameAction::Nothing;
        }
        let number = self.one_way_next;
        self.one_way_next += 1;
        let unlimited = Header { time_left_micros: u64::MAX, ..head };
        match self.admit(now, number, unlimited, received, CallClass::OneWay) {
            Ok(task) => FrameAction::Execute(task),
            Err(_) => {
                probe!("rpc server drops a one-way call");
                FrameAction::Nothing
            }
        }
    }

    fn admit(
        &mut self,
        now: Instant,
        number: u64,
        head: Header,
        received: Received,
        class: CallClass,
    ) -> Result<Task, AdmitError> {
        let deadline = now + head.time_left().min(self.config.deadline_max);
        let bytes = received.head.len() + received.body.len();
        let (handle, abort) = AbortHandle::new_pair();
        self.in_flight.admit(number, class, (now, deadline), bytes, handle)?;
        let message = received.head.slice(HEADER_BYTES..);
        let extension = Extension { number, requests: Some(self.extensions.clone()) };
        let call = Call { peer: self.peer.clone(), who: self.who.clone(), deadline, extension };
        let incoming = Incoming { call, message, body: received.body };
        Ok(Task { number, method: head.method, incoming, trace: None, abort })
    }

    /// Completes a call. Returns the reply frame if the caller still waits for one.
    pub(super) fn complete(&mut self, number: u64, result: Result<CallReply, Status>) -> Option<Frame> {
        if !self.in_flight.finish(number) || is_one_way(number) {
            return None;
        }
        Some(match result {
            Ok(reply) if fits(&reply.payload, &reply.body) => {
                let times = reply.times.map(ServerTimes::to_bytes);
                let head = reply.payload.into_traced_head(Header::for_call(Kind::Reply, number), times);
                Frame { head, body: reply.body }
            }
            Ok(_) => refuse(number, &Status::new(Code::Internal, "the reply is too large for a frame")),
            Err(status) => refuse(number, &status),
        })
    }

    /// When the connection became idle; `None` while a call is in flight. High-priority calls do not count,
    /// so a connection that only long-polls can be evicted.
    pub(super) fn idle_since(&self) -> Option<Instant> {
        self.in_flight.is_idle().then_some(self.last_received)
    }

    /// The next deadline or timeout.
    pub(super) fn due(&self) -> Instant {
        let other = self.drain_until.unwrap_or(self.last_received + self.config.idle_max);
        self.in_flight.due().map_or(other, |deadline| deadline.min(other))
    }

    /// Aborts one call whose deadline has passed, and returns its error reply.
    pub(super) fn expire(&mut self, now: Instant) -> Option<FrameAction> {
        let number = self.in_flight.expire(now)?;
        probe!("rpc deadline passed at the server");
        if is_one_way(number) {
            return Some(FrameAction::Nothing);
        }
        Some(FrameAction::Send(refuse(number, &Status::new(Code::Deadline, "deadline exceeded"))))
    }

    /// Starts refusing new calls.
    pub(super) fn drain(&mut self, now: Instant) {
        self.drain_until.get_or_insert(now + self.config.drain_max);
    }

    pub(super) fn is_draining(&self) -> bool {
        self.drain_until.is_some()
    }

    /// Should the connection close? `sent`: all replies have been sent.
    pub(super) fn should_close(&self, now: Instant, sent: bool) -> bool {
        match self.drain_until {
            Some(until) => now >= until || (sent && self.in_flight.is_empty()),
            None => {
                let is_too_old = now >= self.old_at + AGE_GRACE
                    || (now >= self.old_at && sent && self.in_flight.is_idle());
                is_too_old || now >= self.last_received + self.config.idle_max
            }
        }
    }
}

/// A mount repeats a slow call under short deadlines. Only these frames show what the earlier attempts waited for.
pub(super) fn times_of_aborted(number: u64, times: ServerTimes) -> Frame {
    let head =
        Payload::empty().into_traced_head(Header::for_call(Kind::Refusal, number), Some(times.to_bytes()));
    Frame { head, body: Body::Empty }
}

fn refuse(number: u64, status: &Status) -> Frame {
    let payload = Payload::of(&StatusDetail::from(status));
    Frame { head: payload.into_head(&Header::for_call(Kind::Refusal, number)), body: Body::Empty }
}

#[cfg(test)]
mod tests;
