//! One server connection: reads calls, runs their handlers concurrently, and sends each reply when it is
//! ready. A single task does all of this; [`super::dispatcher`] decides how to handle each frame.

use super::admission::{Admission, ConnectionSlot, SlotPool};
use super::alarm::Alarm;
use super::config::ServerConfig;
use super::dispatcher::{Access, Dispatcher, FrameAction, Task, times_of_aborted};
use super::header::Header;
use super::hello::{self, LocalHello, Negotiated, Versions};
use super::link::{self, Connected, Halves};
use super::method::{CallReply, Handler, Method};
use super::peer_log::PeerLog;
use super::relay::Relay;
use super::reply_queue::ReplyQueue;
use super::status::Status;
use futures::channel::oneshot;
use futures::future::{Abortable, Aborted, select};
use futures::stream::{FuturesUnordered, Stream, StreamExt, unfold};
use mooseng_core::capability::PrincipalId;
use mooseng_core::env::{
    Address, Arrival, Body, Conn, Env, Frame, FrameReceiver, FrameSender, NetError, timeout,
};
use mooseng_core::identity::{Claims, Role, Trust};
use mooseng_core::placement::host_of;
use mooseng_core::telemetry::{ServerTimes, Span};
use mooseng_core::{plant, probe};
use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::OnceLock;
use std::task::{Context, Poll};

pub(super) struct ServerConnection<H> {
    pub(super) env: Env,
    pub(super) peer: Address,
    pub(super) who: Option<Claims>,
    pub(super) trust: Trust,
    pub(super) handler: H,
    pub(super) config: ServerConfig,
    pub(super) admission: Admission,
    pub(super) peer_log: PeerLog,
}

/// A caller after the hello.
struct Admitted<'a> {
    caller: Option<Claims>,
    pool: &'a SlotPool,
    slot: ConnectionSlot,
    /// The connection to the server that the caller wants to reach through this one.
    target: Option<Halves>,
}

enum CloseReason {
    /// The peer disconnected, or the server closed the connection normally.
    Done,
    /// The peer violated the protocol or failed the handshake.
    ProtocolError(String),
}

pub(super) type Arrived = Result<Arrival, NetError>;
/// A call's number and its result. An aborted call has only its times, if it was traced.
type Completion = (u64, Result<Result<CallReply, Status>, Option<ServerTimes>>);

impl<H: Handler> ServerConnection<H> {
    /// Serves the connection until it closes. Once the sender of `drain` is dropped, refuses new calls and
    /// returns after the last call in flight.
    pub(super) async fn run(self, conn: Box<dyn Conn>, drain: oneshot::Receiver<()>) {
        let (mut sender, receiver) = conn.split();
        let receive =
            |mut receiver: Box<dyn FrameReceiver>| async move { Some((receiver.next().await, receiver)) };
        let mut frames = pin!(unfold(receiver, receive));
        let hello_max = self.config.hello_max;
        let end = match timeout(&self.env, hello_max, self.handshake(&mut sender, frames.as_mut())).await {
            Ok(Ok(Admitted { caller, slot, target: Some(target), .. })) => {
                let relay = Relay { env: &self.env, target, slot, idle_max: self.config.idle_max };
                let is_admitted = || !self.trust.is_withdrawn() && !self.is_revoked(caller.as_ref());
                select(Box::pin(relay.run(frames, sender, is_admitted)), drain).await;
                CloseReason::Done
            }
            Ok(Ok(admitted)) => self.serve(frames, sender, drain, admitted).await,
            Ok(Err(end)) => end,
            Err(_) => CloseReason::ProtocolError(format!("no handshake within {hello_max:?}")),
        };
        if let CloseReason::ProtocolError(why) = end {
            probe!("rpc server disconnects a peer");
            self.peer_log.log(&self.env, &self.peer, format!("{} was disconnected: {why}", self.peer));
        }
    }

    /// Exchanges hellos and takes a slot from the pool for the caller's role. Our hello is sent
    /// even if the peer is incompatible or no slot is free, so that both sides can report the reason.
    async fn handshake(
        &self,
        sender: &mut Box<dyn FrameSender>,
        mut frames: Pin<&mut impl Stream<Item = Arrived>>,
    ) -> Result<Admitted<'_>, CloseReason> {
        let first = loop {
            match frames.next().await {
                Some(Ok(Arrival::Frame(first))) => break first,
                Some(Ok(Arrival::Bytes)) => {}
                Some(Err(NetError::Malformed { what })) => return Err(CloseReason::ProtocolError(what)),
                Some(Ok(Arrival::End) | Err(_)) | None => return Err(CloseReason::Done),
            }
        };
        let mut ours = LocalHello::new(self.config.versions, self.config.cluster, self.config.build);
        let admitted = match hello::negotiate(&ours, &first.head) {
            Ok(negotiated) => Ok(self.admit(&negotiated).await),
            Err(why) => Err(why),
        };
        if let Ok(Err(refusal)) = admitted {
            ours.refusal = refusal;
        }
        sender.send(Frame { head: ours.head(), body: Body::Empty }).await.map_err(|_| CloseReason::Done)?;
        admitted.map_err(CloseReason::ProtocolError)?.map_err(|_| CloseReason::Done)
    }

    async fn admit(&self, negotiated: &Negotiated) -> Result<Admitted<'_>, &'static str> {
        let caller = negotiated.caller(self.who.as_ref())?;
        if self.is_revoked(caller.as_ref()) {
            return Err(super::REMOVED);
        }
        let pool = self.admission.of(caller.as_ref());
        let slot = pool
            .admit(
                host_of(self.peer.as_str()),
                caller.as_ref().map(|caller| PrincipalId::of(&caller.principal)),
                self.env.clock().now(),
            )
            .ok_or("connection limit reached")?;
        let target = match &negotiated.relay_target {
            Some(target) => {
                Some(Box::pin(self.connect_for(caller.clone(), target, negotiated.version)).await?)
            }
            None => None,
        };
        Ok(Admitted { caller, pool, slot, target })
    }

    /// Connects to another metadata server with the rights of a client, in that client's version of the protocol.
    async fn connect_for(
        &self,
        client: Option<Claims>,
        target: &Address,
        version: u32,
    ) -> Result<Halves, &'static str> {
        // Without claims to forward, the caller would get the rights of this server.
        let client = client.ok_or("only a caller with a certificate is relayed")?;
        if !self.admission.relay_targets.get().contains(target) {
            return Err("relay_target: not the address of a metadata server");
        }
        let versions = Versions { oldest: version, newest: version };
        let ours = LocalHello {
            forwarded: Some(client),
            ..LocalHello::new(versions, self.config.cluster, self.config.build)
        };
        let round_trip = OnceLock::new();
        let attempt = link::handshake(&self.env, target, None, &ours, &round_trip);
        match timeout(&self.env, self.config.hello_max / 2, attempt).await {
            Ok(Ok(Connected { peer, halves, .. })) if peer.principal.role() == Role::Meta => Ok(halves),
            _ => Err("no connection through another metadata server either"),
        }
    }

    /// Reads calls and sends replies until the connection closes.
    async fn serve(
        &self,
        mut frames: Pin<&mut impl Stream<Item = Arrived>>,
        sender: Box<dyn FrameSender>,
        mut drain: oneshot::Receiver<()>,
        Admitted { caller, pool, mut slot, .. }: Admitted<'_>,
    ) -> CloseReason {
        let clock = self.env.clock();
        let mut dispatcher = Dispatcher::new(self.peer.clone(), caller, self.config, pool, clock.now());
        let replies = ReplyQueue::new(&self.env, pool.capacity.connection_calls_max);
        let mut sending = pin!(send(sender, &replies));
        let mut running = FuturesUnordered::new();
        let mut alarm = Alarm::new();
        poll_fn(|context| {
            loop {
                if !dispatcher.is_draining() && Pin::new(&mut drain).poll(context).is_ready() {
                    dispatcher.drain(clock.now());
                }
                // Collect finished calls first: that frees capacity.
                collect(&mut running, &mut dispatcher, &replies, context);
                dispatcher.extend_calls(|| clock.now()).into_iter().for_each(|frame| replies.push(frame));
                slot.idle(dispatcher.idle_since());
                if Pin::new(&mut slot.evicted).poll(context).is_ready() {
                    return Poll::Ready(CloseReason::Done);
                }
                while alarm.poll_due(
                    dispatcher.due().min(replies.due()),
                    |due| clock.sleep_until(due),
                    context,
                ) {
                    expire(&mut dispatcher, &replies, clock.now());
                    if dispatcher.should_close(clock.now(), replies.is_flushed()) {
                        return Poll::Ready(CloseReason::Done);
                    }
                }
                let was_full = replies.is_full();
                if !was_full && let Poll::Ready(arrival) = frames.as_mut().poll_next(context) {
                    match self.on_arrival(&mut dispatcher, &replies, arrival) {
                        Ok(FrameAction::Nothing) => {}
                        Ok(FrameAction::Send(frame)) => replies.push(frame),
                        Ok(FrameAction::Execute(task)) => {
                            running.push(execute(&self.env, &self.handler, task))
                        }
                        Err(end) => return Poll::Ready(end),
                    }
                    continue;
                }
                let gone = sending.as_mut().poll(context).is_ready();
                if gone || dispatcher.should_close(clock.now(), replies.is_flushed()) {
                    return Poll::Ready(CloseReason::Done);
                }
                if !was_full || replies.is_full() {
                    return Poll::Pending;
                }
            }
        })
        .await
    }

    /// A gRPC endpoint calls for its client, so the peer and the caller may differ.
    fn is_revoked(&self, caller: Option<&Claims>) -> bool {
        self.admission.revoked.contains_any([self.who.as_ref(), caller])
    }

    /// Only the handshake checks the end of other certificates.
    fn has_sign_in_ended(&self, caller: Option<&Claims>) -> bool {
        let Some(caller) = caller.filter(|caller| caller.is_sign_in()) else { return false };
        plant!(
            "connection-outlives-its-sign-in",
            caller.validity.has_expired(None, self.env.clock().wall()),
            false
        )
    }

    fn on_arrival(
        &self,
        dispatcher: &mut Dispatcher,
        replies: &ReplyQueue<'_>,
        arrival: Option<Arrived>,
    ) -> Result<FrameAction, CloseReason> {
        let now = self.env.clock().now();
        match arrival {
            // The caller learns the reason when it connects again.
            Some(Ok(_)) if self.trust.is_withdrawn() => Err(CloseReason::Done),
            Some(Ok(_)) if self.is_revoked(dispatcher.caller()) => Err(CloseReason::Done),
            Some(Ok(_)) if self.has_sign_in_ended(dispatcher.caller()) => Err(CloseReason::Done),
            Some(Ok(Arrival::Bytes)) => {
                dispatcher.on_bytes(now);
                replies.on_bytes(now);
                Ok(FrameAction::Nothing)
            }
            Some(Ok(Arrival::Frame(mut received))) => {
                if let Ok(head) = Header::decode(&received.head) {
                    replies.on_frame(head, &mut received, now).map_err(CloseReason::ProtocolError)?;
                }
                let force_overload = self.env.buggify("rpc-server-overloaded");
                let access = |method| Access {
                    callers: self.handler.callers(method),
                    high_priority: self.handler.is_high_priority(method),
                };
                let action = dispatcher.on_frame(now, received, access, force_overload);
                if let Some(denial) = dispatcher.take_denial() {
                    self.handler.on_denied(denial.method, &denial.call, &denial.status);
                }
                action.map_err(CloseReason::ProtocolError)
            }
            Some(Err(NetError::Malformed { what })) => Err(CloseReason::ProtocolError(what)),
            Some(Ok(Arrival::End) | Err(_)) | None => Err(CloseReason::Done),
        }
    }
}

async fn execute<H: Handler>(env: &Env, handler: &H, task: Task) -> Completion {
    let begin = |id| Some(Span::serve(env, Method::numbered(task.method)?.name, id));
    let mut span = task.trace.and_then(begin).unwrap_or_default();
    let mut work = pin!(Abortable::new(handler.handle(task.method, task.incoming), task.abort));
    let result = poll_fn(|context| span.poll(&mut work, context)).await;
    let times = span.finish();
    match result {
        Ok(done) => (task.number, Ok(done.map(|reply| CallReply { times, ..reply }))),
        Err(Aborted) => (task.number, Err(times)),
    }
}

/// Queues the replies of finished calls.
fn collect(
    running: &mut FuturesUnordered<impl Future<Output = Completion>>,
    dispatcher: &mut Dispatcher,
    replies: &ReplyQueue<'_>,
    context: &mut Context<'_>,
) {
    while let Poll::Ready(Some((number, result))) = running.poll_next_unpin(context) {
        let frame = match result {
            Ok(result) => dispatcher.complete(number, result),
            // An aborted call has already left the in-flight table.
            Err(times) => times.map(|times| times_of_aborted(number, times)),
        };
        if let Some(frame) = frame {
            replies.push_reply(number, frame);
        }
    }
}

fn expire(dispatcher: &mut Dispatcher, replies: &ReplyQueue<'_>, now: mooseng_core::time::Instant) {
    replies.on_timer(now);
    while let Some(action) = dispatcher.expire(now) {
        if let FrameAction::Send(frame) = action {
            replies.push(frame);
        }
    }
}

/// Sends queued frames until a send fails.
async fn send(mut sender: Box<dyn FrameSender>, replies: &ReplyQueue<'_>) {
    loop {
        let frame = replies.next().await;
        if sender.send(frame).await.is_err() {
            return;
        }
    }
}
