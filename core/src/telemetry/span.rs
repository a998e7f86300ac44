//! The lifetime of an operation, and of each call that it makes.
//!
//! A span is current only while its own future is polled. So it never leaks into another task, or into another node of
//! a simulation, and no function needs a parameter for it.

use super::trace::{CallOutcome, Operation, TraceRecord};
use super::{Callee, Family, Peer, ServerTimes, Trace, TraceId};
use crate::env::Env;
use crate::id::InodeId;
use crate::identity::Principal;
use crate::time::Instant;
use futures::FutureExt;
use std::cell::RefCell;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

thread_local! {
    static CURRENT: RefCell<Span> = const { RefCell::new(Span(None)) };
}

/// An operation, until it is dropped. The default measures nothing.
#[derive(Default)]
pub struct Span(Option<Running>);

struct Running {
    env: Env,
    record: Arc<TraceRecord>,
    /// Its key among the recorder's waiting operations. Most requests of a mount never wait.
    waiting: Option<u64>,
    end: Option<Instant>,
}

impl Span {
    /// Begins a trace, if the `Env` has a recorder.
    pub fn begin(env: &Env, family: Family, name: &'static str, inode: Option<InodeId>) -> Self {
        let Some(recorder) = env.recorder() else { return Self(None) };
        Self::of(env, Operation { id: recorder.next_id(), family, name, inode, start: env.clock().now() })
    }

    /// Continues a caller's trace at the server.
    pub fn serve(env: &Env, name: &'static str, id: TraceId) -> Self {
        Self::of(env, Operation { id, family: Family::Served, name, inode: None, start: env.clock().now() })
    }

    fn of(env: &Env, operation: Operation) -> Self {
        let record = Arc::new(TraceRecord::new(operation));
        Self(Some(Running { env: env.clone(), record, waiting: None, end: None }))
    }

    /// Makes this span current in a function that does not await. It ends with the guard, unless it is taken.
    pub fn enter(self) -> Entered {
        Entered { outer: CURRENT.replace(self) }
    }

    /// Takes the entered span, so that a future can continue it.
    pub fn take_entered() -> Self {
        CURRENT.take()
    }

    /// Runs `work` as this operation, which ends with it.
    pub fn run<F: Future + Unpin>(mut self, mut work: F) -> impl Future<Output = F::Output> + Unpin {
        poll_fn(move |context| {
            let output = ready!(self.poll(&mut work, context));
            self.0.take();
            Poll::Ready(output)
        })
    }

    /// Polls `work` with this span as the current one.
    pub fn poll<F: Future + Unpin>(&mut self, work: &mut F, context: &mut Context<'_>) -> Poll<F::Output> {
        if self.0.is_none() {
            return work.poll_unpin(context);
        }
        let entered = std::mem::take(self).enter();
        let result = work.poll_unpin(context);
        *self = Self::take_entered();
        drop(entered);
        if result.is_pending()
            && let Some(running) = &mut self.0
            && running.waiting.is_none()
        {
            running.waiting =
                running.env.recorder().and_then(|recorder| recorder.add_waiting(&running.record));
        }
        result
    }

    /// Ends a served call, and returns the times for its reply.
    pub fn finish(self) -> Option<ServerTimes> {
        let mut running = self.0?;
        let now = running.env.clock().now();
        running.end = Some(now);
        Some(running.record.times(now))
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(recorder) = self.env.recorder() {
            recorder.end(&self.record, self.waiting, self.end.unwrap_or_else(|| self.env.clock().now()));
        }
    }
}

/// Restores the outer span when it is dropped.
#[must_use]
pub struct Entered {
    outer: Span,
}

impl Drop for Entered {
    fn drop(&mut self) {
        drop(CURRENT.replace(std::mem::take(&mut self.outer)));
    }
}

impl Trace {
    pub fn current() -> Self {
        Self(CURRENT.with_borrow(|span| span.0.as_ref().map(|running| running.record.clone())))
    }
}

/// A call within its operation.
#[derive(Clone)]
pub struct CallHandle {
    record: Arc<TraceRecord>,
    number: u64,
}

impl CallHandle {
    /// Adds the server's times to a call that has ended without a reply.
    pub fn aborted(self, times: ServerTimes) {
        self.record.change_call(self.number, |call| call.outcome = CallOutcome::Aborted(times));
    }
}

/// A call to a server, until it is dropped.
pub struct CallSpan {
    env: Env,
    id: TraceId,
    method: &'static str,
    start: Instant,
    owner: Option<CallHandle>,
    has_ended: bool,
}

impl CallSpan {
    /// Adds a call to the current operation. `None` if the `Env` has no recorder.
    pub fn begin(
        env: &Env,
        method: &'static str,
        start: Instant,
        peer: impl FnOnce() -> Peer,
    ) -> Option<Self> {
        let mut id = TraceId { process: env.recorder()?.process(), number: 0 };
        let mut owner = None;
        if let Trace(Some(record)) = Trace::current() {
            id = record.operation.id;
            let number = record.begin_call(Callee { peer: peer(), method }, start);
            owner = Some(CallHandle { record, number });
        }
        Some(Self { env: env.clone(), id, method, start, owner, has_ended: false })
    }

    pub fn id(&self) -> TraceId {
        self.id
    }

    /// `None` outside an operation.
    pub fn handle(&self) -> Option<CallHandle> {
        self.owner.clone()
    }

    /// Records that the call's body waits while others move.
    pub fn on_full_link(&self) {
        if let Some(CallHandle { record, number }) = &self.owner {
            record.change_call(*number, |call| call.is_link_full = true);
        }
    }

    /// Ends the call with the server's answer. A refusal has no times.
    pub fn answered(mut self, server: Option<&Principal>, times: Option<ServerTimes>, now: Instant) {
        self.end(server, times.map_or(CallOutcome::Refused, CallOutcome::Replied), now);
    }

    fn end(&mut self, server: Option<&Principal>, outcome: CallOutcome, now: Instant) {
        self.has_ended = true;
        if let Some(recorder) = self.env.recorder() {
            recorder.record(Family::Called, self.method, now.since(self.start));
        }
        let Some(CallHandle { record, number }) = &self.owner else { return };
        record.change_call(*number, |call| {
            call.end = now;
            call.outcome = outcome;
            if let (Peer::At(_), Some(server)) = (&call.callee.peer, server) {
                call.callee.peer = Peer::Known(server.clone());
            }
        });
    }
}

impl Drop for CallSpan {
    fn drop(&mut self) {
        if !self.has_ended {
            self.end(None, CallOutcome::NoReply, self.env.clock().now());
        }
    }
}
