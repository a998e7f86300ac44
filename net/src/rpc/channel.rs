//! The caller's handle to one peer. Clones share one connection, which is opened on first use, reopened after
//! a loss, and closed when the last clone is dropped. The policies are in [`super::table`],
//! [`super::breaker`] and [`super::liveness`]; [`super::link`] does the I/O.

use super::backoff::BackoffConfig;
use super::breaker::Breaker;
use super::config::ChannelConfig;
use super::flow::is_large;
use super::link::{self, Disconnect};
use super::liveness::PeerLiveness;
use super::method::Method;
use super::payload::Payload;
use super::relay::RelayChoice;
use super::status::{CallError, Code, Status};
use super::table::{CallResult, CallTable, ReplyWatch, Traffic, fits};
use bytes::Bytes;
use futures::channel::oneshot;
use mooseng_core::env::{Address, Body, Env, Received};
use mooseng_core::id::ServerId;
use mooseng_core::identity::{Claims, Principal, Role, Roles};
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_core::telemetry::{CallSpan, Peer, ServerTimes};
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use prost::Message;
use rand_chacha::ChaCha8Rng;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

/// The roles that serve calls.
const LISTENERS: Roles =
    Roles::of(&[Role::Meta, Role::Chunk, Role::Console, Role::Gateway, Role::Metalogger, Role::Region]);
/// A channel measures its round trip at most this often, and only by calls that take no time to transfer.
const ROUND_TRIP_INTERVAL: Duration = Duration::from_millis(100);
const ROUND_TRIP_BYTES_MAX: usize = 64 << 10;

#[derive(Clone)]
pub struct Channel {
    guard: Arc<ChannelGuard>,
    watch: Option<ReplyWatch>,
}

impl Channel {
    /// Does not connect until the first call.
    pub fn new(env: &Env, address: Address, config: ChannelConfig) -> Self {
        Self::forwarding(env, address, config, None)
    }

    /// A metadata server's channel for the calls of `client`, which get only that client's rights.
    pub fn forwarding(env: &Env, address: Address, config: ChannelConfig, client: Option<Claims>) -> Self {
        let state = ChannelState {
            table: CallTable::new(&config),
            breaker: Breaker::new(config.breaker),
            liveness: PeerLiveness::new(config.liveness),
            sending: false,
            is_spare: false,
            relay: RelayChoice::default(),
            is_measuring: false,
            link: LinkState::Disconnected,
            peer: None,
            wanted: LISTENERS,
            expected: None,
            distrust: None,
            failures: 0,
            connect_after: Instant::ZERO,
            round_trip_due: Instant::ZERO,
            last_line: String::new(),
            rng: None,
            waker: None,
            closed: false,
        };
        let shared =
            ChannelInner { env: env.clone(), address, config, forwarded: client, state: Mutex::new(state) };
        Self { guard: Arc::new(ChannelGuard { shared: Arc::new(shared) }), watch: None }
    }

    /// A channel that sends nothing unless the peer is `principal`.
    pub fn to_principal(env: &Env, address: Address, config: ChannelConfig, principal: Principal) -> Self {
        let channel = Self::new(env, address, config);
        channel.guard.shared.lock().expected = Some(principal);
        channel
    }

    pub fn address(&self) -> &Address {
        &self.guard.shared.address
    }

    /// A handle whose calls report to `watch`.
    pub fn watched(&self, watch: &ReplyWatch) -> Self {
        Self { guard: self.guard.clone(), watch: Some(watch.clone()) }
    }

    pub fn traffic(&self) -> Traffic {
        self.guard.shared.lock().table.traffic
    }

    /// Have data moved within this time, or within the longer pauses that the link has shown lately?
    pub fn has_moved_within(&self, time: Duration) -> bool {
        let state = self.guard.shared.lock();
        let moved_at = state.table.traffic.moved_at;
        self.guard.shared.env.clock().now() < moved_at + time + state.liveness.extra_time(moved_at)
    }

    /// Why the last connection was refused, if a certificate was the reason. Retries will hardly change that.
    pub fn distrust(&self) -> Option<String> {
        self.guard.shared.lock().distrust.clone()
    }

    /// Names a metadata server that has just redirected to this peer. If a client cannot connect, it goes through that.
    pub fn offer_relay(&self, relay: &Address) {
        let shared = &self.guard.shared;
        let is_client = shared.config.anonymous.is_none()
            && shared.env.net().identity().is_some_and(|own| !own.principal.role().is_server());
        if is_client && *relay != shared.address {
            let now = shared.env.clock().now();
            plant!("cut-off-client-takes-no-relay", shared.lock().relay.offer(relay.clone(), now), ());
        }
    }

    /// Opens the connection ahead of the first call, or pings the peer to keep it open. A failure delays no later
    /// call.
    pub fn keep_open(&self) {
        let shared = &self.guard.shared;
        let mut state = shared.lock();
        state.is_spare |= state.link == LinkState::Disconnected;
        state.table.ping();
        shared.wake_link(state);
    }

    /// Calls a method and returns the reply's message and body. The deadline is sent with the call. Dropping
    /// the future cancels the call, and the server aborts its handler.
    pub async fn call(
        &self,
        method: &'static Method,
        message: Bytes,
        body: Body,
        deadline: Instant,
    ) -> Result<Received, CallError> {
        self.begin(method, Payload::from_bytes(&message), body, deadline)?.await
    }

    /// Like [`Channel::call`], with typed messages.
    pub async fn call_message<M: Message, R: Message + Default>(
        &self,
        method: &'static Method,
        request: &M,
        body: Body,
        deadline: Instant,
    ) -> Result<(R, Bytes), CallError> {
        let received = self.begin(method, Payload::of(request), body, deadline)?.await?;
        // The call was executed, but its reply cannot be decoded.
        let reply = R::decode(received.head)
            .map_err(|error| CallError::Lost(format!("{}: malformed reply: {error}", method.name)))?;
        Ok((reply, received.body))
    }

    /// Sends a one-way message, best effort. It is dropped if the queue is full.
    pub fn notify(&self, method: &'static Method, message: Bytes) -> Result<(), CallError> {
        self.send_one_way(method, Payload::from_bytes(&message))
    }

    /// Like [`Channel::notify`], with a typed message.
    pub fn notify_message<M: Message>(&self, method: &'static Method, message: &M) -> Result<(), CallError> {
        self.send_one_way(method, Payload::of(message))
    }

    fn send_one_way(&self, method: &'static Method, payload: Payload) -> Result<(), CallError> {
        assert!(method.one_way, "{} is not one-way: use call", method.name);
        let shared = &self.guard.shared;
        if !fits(&payload, &Body::Empty) {
            return Err(too_large(method));
        }
        if shared.env.buggify("rpc-notify-lost") {
            return Ok(());
        }
        let now = shared.env.clock().now();
        let mut state = shared.lock();
        // On an open connection, one-way messages bypass the breaker: they wait for no reply.
        if !state.is_connected() {
            shared.admit(&mut state, now)?;
        }
        shared.expect(&mut state, method)?;
        state.table.notify(method.number, payload)?;
        shared.wake_link(state);
        Ok(())
    }

    fn begin(
        &self,
        method: &'static Method,
        payload: Payload,
        body: Body,
        deadline: Instant,
    ) -> Result<CallFuture, CallError> {
        assert!(!method.one_way, "{} is one-way: use notify", method.name);
        let shared = &self.guard.shared;
        if !fits(&payload, &body) {
            return Err(too_large(method));
        }
        let now = shared.env.clock().now();
        if deadline <= now {
            return Err(CallError::too_late());
        }
        let mut state = shared.lock();
        let span = shared.begin_span(&state, method, now);
        shared.admit(&mut state, now)?;
        shared.expect(&mut state, method)?;
        let deadline = deadline + state.liveness.extra_call_time(now);
        let (number, result) = state.table.begin(method.number, payload, body, (now, deadline))?;
        if let Some(watch) = &self.watch {
            state.table.watch(number, watch.clone());
        }
        if let Some(span) = span {
            state.table.measure(number, span);
        }
        shared.wake_link(state);
        Ok(CallFuture { guard: self.guard.clone(), number, result, done: false })
    }
}

/// Releases the lock, then wakes the link's task.
pub(super) fn wake(mut state: MutexGuard<'_, ChannelState>) {
    if let Some(waker) = state.waker.take() {
        drop(state);
        waker.wake();
    }
}

/// Checks that a peer has one of these roles and, if given, this number.
fn check_server(peer: &Claims, roles: Roles, server: Option<ServerId>) -> Result<(), String> {
    let principal = &peer.principal;
    if !roles.admits(Some(peer)) {
        if roles == Roles::of(&[Role::Console]) {
            return Err(format!("not a console, but {principal}"));
        }
        if roles == Roles::of(&[Role::Metalogger]) {
            return Err(format!("not a metalogger, but {principal}"));
        }
        if roles.contains(Role::Gateway) && !roles.contains(Role::Meta) {
            return Err(format!("not a gateway, but {principal}"));
        }
        let kind = if roles.contains(Role::Meta) { "metadata" } else { "chunk" };
        return Err(format!("not a {kind} server, but {principal}; specify the {kind} servers' addresses"));
    }
    match server {
        Some(server) if principal.server() != Some(server) => {
            Err(format!("{principal} answers at the address of {server}"))
        }
        _ => Ok(()),
    }
}

fn too_large(method: &Method) -> CallError {
    CallError::Status(Status::new(Code::Invalid, format!("{}: the message is too large", method.name)))
}

/// Shared by the clones of a channel. Dropping it closes the link.
pub(super) struct ChannelGuard {
    shared: Arc<ChannelInner>,
}

impl Drop for ChannelGuard {
    fn drop(&mut self) {
        let mut state = self.shared.lock();
        state.closed = true;
        wake(state);
    }
}

pub(super) struct ChannelInner {
    pub(super) env: Env,
    pub(super) address: Address,
    pub(super) config: ChannelConfig,
    pub(super) forwarded: Option<Claims>,
    state: Mutex<ChannelState>,
}

pub(super) struct ChannelState {
    pub(super) table: CallTable,
    breaker: Breaker,
    pub(super) liveness: PeerLiveness,
    /// A send is in progress and may be blocked.
    pub(super) sending: bool,
    /// No call has used the link yet.
    is_spare: bool,
    pub(super) relay: RelayChoice,
    /// An earlier link still measures the path.
    pub(super) is_measuring: bool,
    link: LinkState,
    /// The server's certificate, while connected.
    peer: Option<Claims>,
    /// The roles that serve all queued calls, while not connected.
    wanted: Roles,
    expected: Option<Principal>,
    distrust: Option<String>,
    /// Failed connections and connection attempts since the peer last replied.
    pub(super) failures: u32,
    pub(super) connect_after: Instant,
    round_trip_due: Instant,
    /// The last line logged about this peer, to suppress repeats.
    last_line: String,
    rng: Option<ChaCha8Rng>,
    /// Wakes the link's task.
    waker: Option<Waker>,
    pub(super) closed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LinkState {
    /// No connection and no link task.
    Disconnected,
    Connecting,
    Connected,
}

impl ChannelState {
    fn is_connected(&self) -> bool {
        self.link == LinkState::Connected
    }

    /// The server that answers the calls. Through a relay, it shows no certificate.
    fn direct_peer(&self) -> Option<&Principal> {
        if self.relay.is_relayed { None } else { self.peer.as_ref().map(|peer| &peer.principal) }
    }

    /// Registers the link's task to be woken when the state changes.
    pub(super) fn register(&mut self, context: &Context<'_>) {
        match &self.waker {
            Some(waker) if waker.will_wake(context.waker()) => {}
            _ => self.waker = Some(context.waker().clone()),
        }
    }

    /// Records a reply to a call or a ping. A hello does not count: a server that crashes on every request
    /// still completes the handshake.
    pub(super) fn succeeded(&mut self, now: Instant) {
        self.heard(now);
        self.failures = 0;
        if self.breaker.succeeded() {
            probe!("rpc breaker closed again");
        }
    }

    /// Records that the peer lives.
    pub(super) fn heard(&mut self, now: Instant) {
        self.liveness.on_receive();
        // The peer may die with calls or a send still outstanding, so restart the silence timer. A peer that
        // is only slow replies to the ping.
        if plant!("reply-stops-silence-timer", self.sending || self.table.expects_replies(), self.sending) {
            self.liveness.on_send(now);
        }
    }

    /// Records that data have moved. `is_slowed`: others wait for them.
    pub(super) fn moved(&mut self, now: Instant, is_slowed: bool) {
        self.heard(now);
        self.table.traffic.moved_at = now;
        if is_slowed {
            self.table.on_full_link(now);
        }
    }

    fn wait(&mut self, env: &Env, address: &Address, backoff: BackoffConfig) -> Duration {
        let key = u64::from(mooseng_core::checksum::crc32c(address.as_str().as_bytes()));
        let rng = self.rng.get_or_insert_with(|| env.rng("rpc backoff", key));
        backoff.wait(self.failures, rng)
    }

    pub(super) fn failed(&mut self, now: Instant) {
        if self.breaker.failed(now) {
            probe!("rpc breaker opened");
        }
    }
}

impl ChannelInner {
    /// Ignores poisoning: no code panics under this lock, and the state would stay consistent if it did.
    pub(super) fn lock(&self) -> MutexGuard<'_, ChannelState> {
        self.state.lock()
    }

    fn admit(&self, state: &mut ChannelState, now: Instant) -> Result<(), CallError> {
        state.breaker.admit(now).map_err(|until| {
            if let Some(why) = &state.distrust {
                return CallError::Unreachable(format!("{}: {why}", self.address));
            }
            let cooldown = until.since(now);
            CallError::Unreachable(format!(
                "{}: repeated failures; next attempt in {cooldown:?}",
                self.address
            ))
        })
    }

    fn begin_span(&self, state: &ChannelState, method: &Method, now: Instant) -> Option<CallSpan> {
        if method.is_long_poll() {
            return None;
        }
        CallSpan::begin(&self.env, method.name, now, || match (state.direct_peer(), self.config.server) {
            (Some(peer), _) => Peer::Known(peer.clone()),
            (None, Some(server)) if !method.served_by.contains(Role::Meta) => {
                Peer::Known(Principal::chunk(server))
            }
            (None, _) => Peer::At(self.address.clone()),
        })
    }

    /// Ends the span of a call that the peer has answered. `times` is `None` if the answer has none.
    pub(super) fn end_span(
        &self,
        state: &mut ChannelState,
        number: u64,
        result: &CallResult,
        times: Option<ServerTimes>,
        now: Instant,
    ) {
        if result.is_err() {
            state.table.expect_times(number);
        }
        let Some(call) = state.table.take_measured(number) else {
            // The reply has come too late, but it still explains the wait.
            if let Some(times) = times {
                state.table.add_times(number, times);
            }
            return;
        };
        call.span.answered(state.direct_peer(), result.is_ok().then(|| times.unwrap_or_default()), now);
        if let (Ok(reply), Some(times)) = (result, times)
            && !is_large(reply.body.len() as u64)
            && call.bytes.is_some_and(|bytes| bytes + reply.head.len() <= ROUND_TRIP_BYTES_MAX)
        {
            self.sample_round_trip(state, call.sent + times.total(), now);
        }
    }

    pub(super) fn sample_round_trip(&self, state: &mut ChannelState, sent: Instant, now: Instant) {
        if now >= state.round_trip_due
            && let Some(recorder) = self.env.recorder()
            && let Some(peer) = state.direct_peer()
        {
            recorder.record_round_trip(peer, now.since(sent));
            state.round_trip_due = now + ROUND_TRIP_INTERVAL;
        }
    }

    /// Ensures that a call of `method` reaches only a server whose role serves it.
    fn expect(&self, state: &mut ChannelState, method: &Method) -> Result<(), CallError> {
        state.is_spare = false;
        let Some(peer) = &state.peer else {
            state.wanted = state.wanted.intersection(method.served_by);
            return Ok(());
        };
        check_server(peer, method.served_by, None)
            .map_err(|why| CallError::Unreachable(format!("{}: {why}", self.address)))
    }

    /// Wakes the link's task after a frame was queued, or spawns it.
    fn wake_link(self: &Arc<Self>, mut state: MutexGuard<'_, ChannelState>) {
        if state.link == LinkState::Disconnected {
            state.link = LinkState::Connecting;
            drop(state);
            self.env.spawn("rpc link", link::run(self.clone()));
        } else {
            wake(state);
        }
    }

    /// Records a completed handshake, unless the peer is not the expected server.
    pub(super) fn connected(&self, peer: Claims) -> Result<(), String> {
        let mut state = self.lock();
        check_server(&peer, state.wanted, self.config.server)?;
        if let Some(expected) = &state.expected
            && *expected != peer.principal
        {
            return Err(format!("{} answers at the address of {expected}", peer.principal));
        }
        (state.peer, state.distrust) = (Some(peer), None);
        assert_eq!(state.link, LinkState::Connecting, "a channel has one link");
        state.link = LinkState::Connected;
        state.last_line.clear();
        Ok(())
    }

    /// Records the end of the link; the next call reconnects. Logs `why` if `log` is set.
    pub(super) fn disconnected(&self, Disconnect { why, log, is_untrusted, is_unreachable, .. }: Disconnect) {
        let now = self.env.clock().now();
        let mut state = self.lock();
        let never_connected = !state.is_connected();
        let calls_failed = state.table.fail_all(&format!("{}: {why}", self.address), !never_connected);
        state.table.flow.report(self.env.recorder());
        state.link = LinkState::Disconnected;
        (state.peer, state.wanted) = (None, LISTENERS);
        state.distrust = is_untrusted.then(|| why.clone());
        // One silence may be a busy peer.
        if is_unreachable && (never_connected || state.failures > 0) {
            state.relay.on_unreachable();
        }
        state.waker = None;
        plant!("new-link-inherits-the-silence", state.liveness.on_receive(), ());
        state.sending = false;
        if !std::mem::take(&mut state.is_spare) && (never_connected || calls_failed) {
            state.failures = state.failures.saturating_add(1);
            let wait = state.wait(&self.env, &self.address, self.config.backoff);
            state.connect_after = now + wait;
            state.failed(now);
        }
        if log && state.last_line != why {
            state.last_line.clone_from(&why);
            drop(state);
            self.env.note(mooseng_core::event::Event::Note(format!("{}: {why}", self.address)));
        }
    }

    fn abandon(&self, number: u64) {
        // Sending the cancel is optional: the server also aborts the call at its deadline.
        let send_cancel = !self.env.buggify("rpc-cancel-not-sent");
        let mut state = self.lock();
        let mut sends = state.table.abandon(number, send_cancel);
        // This call may have been the breaker's probe, so ping instead. Otherwise a batch of calls that are
        // all cancelled when one is refused would never detect that the peer is back.
        if state.breaker.is_half_open() {
            probe!("rpc ping in place of a cancelled probe");
            state.table.ping();
            sends = true;
        }
        if sends {
            wake(state);
        }
    }
}

/// A call in flight. Dropping it cancels the call.
struct CallFuture {
    /// Keeps the channel open during the call.
    guard: Arc<ChannelGuard>,
    number: u64,
    result: oneshot::Receiver<CallResult>,
    done: bool,
}

impl Future for CallFuture {
    type Output = CallResult;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<CallResult> {
        let result = ready!(Pin::new(&mut self.result).poll(context));
        self.done = true;
        let gone = || CallError::Lost("the caller's side is shutting down".to_owned());
        Poll::Ready(result.unwrap_or_else(|oneshot::Canceled| Err(gone())))
    }
}

impl Drop for CallFuture {
    fn drop(&mut self) {
        if !self.done {
            self.guard.shared.abandon(self.number);
        }
    }
}
