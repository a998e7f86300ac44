//! The task behind one connection of a channel: connects after the backoff, sends queued frames, delivers
//! replies, and runs the timers.

use super::alarm::Alarm;
use super::channel::{ChannelInner, ChannelState, wake};
use super::config::ChannelConfig;
use super::flow::is_large;
use super::header::{HEADER_BYTES, Header, Kind};
use super::hello::{self, LocalHello};
use super::liveness::LivenessAction;
use super::status::{HANDSHAKE_STALLED, SILENT, STALE, Status};
use crate::proto::rpc::StatusDetail;
use futures::FutureExt;
use futures::future::{Either, select};
use mooseng_core::env::{
    Address, Arrival, Body, Env, Frame, FrameReceiver, FrameSender, NetError, Received, sleep, timeout_at,
};
use mooseng_core::event::Event;
use mooseng_core::identity::{Claims, Fingerprint, Trust};
use mooseng_core::telemetry::ServerTimes;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use prost::Message;
use std::future::{Future, poll_fn};
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;

/// The round trips of a new connection: TCP, TLS, the choice of plain text, and the hello.
const CONNECT_ROUND_TRIPS: u32 = 4;

/// A peer that takes longer to answer counts as dead.
const ROUND_TRIP_MAX: Duration = Duration::from_secs(3);

/// How often a relayed link checks whether the direct path works again.
const DIRECT_CHECK_PAUSE: Duration = Duration::from_secs(10);

/// Why a link ended.
pub(super) struct Disconnect {
    pub(super) why: String,
    /// Set for unusual failures, which are logged. Routine network errors are not.
    pub(super) log: bool,
    /// A certificate was the reason.
    pub(super) is_untrusted: bool,
    /// The peer did not answer, so another path may help.
    pub(super) is_unreachable: bool,
    /// A connection attempt has run out of time.
    pub(super) is_late: bool,
}

impl Disconnect {
    fn quiet(why: impl Into<String>) -> Self {
        Self { why: why.into(), log: false, is_untrusted: false, is_unreachable: false, is_late: false }
    }

    fn logged(why: impl Into<String>) -> Self {
        Self { log: true, ..Self::quiet(why) }
    }

    fn unreachable(why: impl Into<String>) -> Self {
        Self { is_unreachable: true, ..Self::quiet(why) }
    }

    fn untrusted(why: impl Into<String>) -> Self {
        Self { is_untrusted: true, ..Self::logged(why) }
    }
}

impl From<NetError> for Disconnect {
    fn from(error: NetError) -> Self {
        match error {
            // `disconnected` adds the address.
            NetError::Unreachable { what, .. } => Disconnect::unreachable(what),
            NetError::Untrusted { what, .. } => Disconnect::untrusted(what),
            NetError::Malformed { .. } => Disconnect::logged(error.to_string()),
            _ => Disconnect::quiet(error.to_string()),
        }
    }
}

/// Runs until the connection ends or the last handle to the channel is dropped.
pub(super) async fn run(shared: Arc<ChannelInner>) {
    let end = {
        let connection = pin!(connection(&shared));
        let clock = pin!(run_timers(&shared));
        match select(connection, clock).await {
            Either::Left((end, _)) | Either::Right((end, _)) => end,
        }
    };
    let may_be_slow = end.is_late;
    shared.disconnected(end);
    if may_be_slow {
        measure_path(&shared).await;
    }
}

/// Tells a long round trip from a dead peer, while no call waits for that. The next attempt then gets enough time.
async fn measure_path(shared: &ChannelInner) {
    if shared.lock().failures < 2 || std::mem::replace(&mut shared.lock().is_measuring, true) {
        return;
    }
    let _ = connect(shared, None, ROUND_TRIP_MAX).await;
    shared.lock().is_measuring = false;
}

async fn connection(shared: &ChannelInner) -> Disconnect {
    let clock = shared.env.clock();
    let connect_after = shared.lock().connect_after;
    if connect_after > clock.now() {
        clock.sleep_until(connect_after).await;
    }
    let relay = shared.lock().relay.choose(clock.now());
    let Connected { peer, trust, halves: (sender, receiver), .. } =
        match connect(shared, relay.as_ref(), shared.config.connect_max).await {
            Ok(connected) => connected,
            Err(end) => return end,
        };
    if let Err(why) = shared.connected(peer) {
        return Disconnect::untrusted(why);
    }
    let sending = pin!(send(shared, sender));
    let receiving = pin!(receive(shared, receiver, trust));
    let traffic = select(sending, receiving).map(|end| end.factor_first().0);
    match relay {
        Some(relay) => select(traffic, Box::pin(until_direct(shared, relay))).await.factor_first().0,
        None => traffic.await,
    }
}

/// Ends a relayed link once the peer accepts a direct connection.
async fn until_direct(shared: &ChannelInner, relay: Address) -> Disconnect {
    probe!("a client reaches the leader through another server");
    let line = format!("{} cannot be reached from here, so calls go through {relay}", shared.address);
    shared.env.note(Event::Note(line));
    loop {
        sleep(&shared.env, DIRECT_CHECK_PAUSE).await;
        if connect(shared, None, shared.config.connect_max).await.is_ok() {
            return Disconnect::logged("can be reached directly again");
        }
    }
}

async fn connect(
    shared: &ChannelInner,
    relay: Option<&Address>,
    connect_max: Duration,
) -> Result<Connected, Disconnect> {
    let ChannelConfig { versions, cluster, build, anonymous, .. } = shared.config;
    let ours = LocalHello {
        forwarded: shared.forwarded.clone(),
        relay_target: relay.is_some().then(|| shared.address.clone()),
        ..LocalHello::new(versions, cluster, build)
    };
    let round_trip = OnceLock::new();
    let connect_max = connect_max + shared.lock().liveness.extra_time(shared.env.clock().now());
    let attempt = handshake(&shared.env, relay.unwrap_or(&shared.address), anonymous, &ours, &round_trip);
    let connected =
        limit_connect(&shared.env, connect_max, &round_trip, attempt).await.unwrap_or_else(|limit| {
            let has_answered = round_trip.get().is_some() && relay.is_none();
            let what = if has_answered { HANDSHAKE_STALLED } else { "no connection" };
            Err(Disconnect { is_late: true, ..Disconnect::unreachable(format!("{what} within {limit:?}")) })
        })?;
    for round_trip in round_trip.get().into_iter().chain([&connected.hello_time]) {
        shared.lock().liveness.on_round_trip(*round_trip, shared.env.clock().now());
    }
    Ok(connected)
}

/// Gives an attempt `connect_max`, plus the time of its round trips if the peer has answered the first. So a distant
/// peer gets more time, and a dead or hung one nearby does not. The error is the limit that has passed.
async fn limit_connect<T>(
    env: &Env,
    connect_max: Duration,
    round_trip: &OnceLock<Duration>,
    attempt: impl Future<Output = T>,
) -> Result<T, Duration> {
    let began = env.clock().now();
    let mut attempt = pin!(attempt);
    if let Ok(done) = timeout_at(env, began + connect_max, attempt.as_mut()).await {
        return Ok(done);
    }
    let limit = connect_max + *round_trip.get().ok_or(connect_max)? * CONNECT_ROUND_TRIPS;
    timeout_at(env, began + limit, attempt).await.map_err(|_| limit)
}

pub(super) type Halves = (Box<dyn FrameSender>, Box<dyn FrameReceiver>);

pub(super) struct Connected {
    pub(super) peer: Claims,
    trust: Trust,
    hello_time: Duration,
    pub(super) halves: Halves,
}

/// Connects, and exchanges hellos.
pub(super) async fn handshake(
    env: &Env,
    address: &Address,
    anonymous: Option<Fingerprint>,
    ours: &LocalHello,
    round_trip: &OnceLock<Duration>,
) -> Result<Connected, Disconnect> {
    let conn = env.net().connect_timed(address, anonymous, round_trip).await?;
    let peer = conn.who().cloned().ok_or_else(|| Disconnect::untrusted("the server has no certificate"))?;
    let trust = conn.trust().in_peer(Some(&peer));
    let (mut sender, mut receiver) = conn.split();
    let sent_at = env.clock().now();
    sender.send(Frame { head: ours.head(), body: Body::Empty }).await?;
    let Some(first) = receiver.recv().await? else {
        return Err(Disconnect::quiet("the peer closed the connection during the handshake"));
    };
    match hello::negotiate(ours, &first.head) {
        Ok(negotiated) if negotiated.refusal.is_empty() => Ok(Connected {
            peer,
            trust,
            hello_time: env.clock().now().since(sent_at),
            halves: (sender, receiver),
        }),
        Ok(negotiated) => {
            probe!("rpc caller rejected by the server");
            Err(Disconnect::quiet(format!("the server rejected the connection: {}", negotiated.refusal)))
        }
        Err(line) => {
            probe!("rpc caller rejects an incompatible server");
            Err(Disconnect::logged(line))
        }
    }
}

async fn send(shared: &ChannelInner, mut sender: Box<dyn FrameSender>) -> Disconnect {
    loop {
        let frame = next_frame(shared).await;
        if let Err(error) = sender.send(frame).await {
            return error.into();
        }
        if shared.env.buggify("rpc-connection-lost-after-a-send") {
            return Disconnect::quiet("lost by buggify after a send");
        }
    }
}

fn next_frame(shared: &ChannelInner) -> impl Future<Output = Frame> {
    poll_fn(|context| {
        let mut state = shared.lock();
        let now = shared.env.clock().now();
        state.sending = false;
        if let Some(frame) = state.table.next_frame(now) {
            state.sending = true;
            state.liveness.on_send(now);
            return Poll::Ready(frame);
        }
        state.register(context);
        Poll::Pending
    })
}

async fn receive(shared: &ChannelInner, mut receiver: Box<dyn FrameReceiver>, trust: Trust) -> Disconnect {
    // The last arrival was in the middle of a frame or a body.
    let mut is_incomplete = false;
    loop {
        let arrival = receiver.next().await;
        let now = shared.env.clock().now();
        if is_incomplete && arrival.is_ok() {
            shared.lock().liveness.on_pause_end(now);
        }
        match arrival {
            Ok(Arrival::Bytes) => {
                is_incomplete = true;
                plant!("only-whole-frames-count", shared.lock().moved(now, false), ());
            }
            Ok(Arrival::Frame(_)) if trust.is_withdrawn() => {
                return Disconnect::quiet("a CA is no longer trusted");
            }
            Ok(Arrival::Frame(received)) => match deliver(shared, received, now) {
                Ok(Kind::Mark) => {}
                Ok(kind) => is_incomplete = kind == Kind::Piece,
                Err(what) => {
                    probe!("rpc caller disconnects a peer for a protocol error");
                    return Disconnect::logged(format!("protocol error: {what}"));
                }
            },
            Ok(Arrival::End) => return Disconnect::quiet("the peer closed the connection"),
            Err(error @ NetError::Closed { .. }) if shared.lock().failures == 0 => {
                return Disconnect::quiet(format!("{error}; {STALE}"));
            }
            Err(error) => return error.into(),
        }
    }
}

/// Handles a frame, and returns its kind. An error describes a protocol violation.
fn deliver(shared: &ChannelInner, received: Received, now: Instant) -> Result<Kind, String> {
    let head = Header::decode(&received.head).map_err(|error| error.to_string())?;
    let mut state = shared.lock();
    if matches!(head.kind, Kind::Reply | Kind::Refusal | Kind::Piece)
        && state.table.was_never_sent(head.number)
    {
        return Err(format!("reply to call {}, which was never sent", head.number));
    }
    match head.kind {
        Kind::Reply | Kind::Refusal => end_call(shared, &mut state, head, received, now)?,
        Kind::Pong => {
            if let Some(sent) = state.table.ping_sent.take() {
                shared.sample_round_trip(&mut state, sent, now);
                state.liveness.on_round_trip(now.since(sent), now);
            }
            state.succeeded(now);
        }
        Kind::Piece => {
            state.table.on_piece(head.number, &received.body)?;
            state.moved(now, true);
        }
        Kind::Mark => state.table.flow.on_mark(head.number, now),
        Kind::Ack => {
            let round_trip = state.table.flow.on_ack(head, now, shared.env.clock().wall())?;
            state.liveness.on_delay(round_trip, now);
            let has_backlog = state.table.flow.len() > 0;
            state.moved(now, has_backlog);
            if has_backlog {
                state.table.traffic.sent_at = Some(now);
            }
        }
        Kind::Progress if head.number == 0 => state.moved(now, false),
        Kind::Progress => {
            state.table.extend(head.number, now);
            (state.table.traffic.slowed_at, state.table.traffic.sent_at) = (now, Some(now));
            state.heard(now);
        }
        Kind::Hello | Kind::Call | Kind::Notify | Kind::Cancel | Kind::Ping => {
            return Err(format!("unexpected {:?} frame from a server", head.kind));
        }
    }
    state.table.flow.report(shared.env.recorder());
    if matches!(head.kind, Kind::Mark | Kind::Ack) {
        wake(state);
    }
    Ok(head.kind)
}

fn end_call(
    shared: &ChannelInner,
    state: &mut ChannelState,
    head: Header,
    mut received: Received,
    now: Instant,
) -> Result<(), String> {
    let times = head.take_trace(&mut received.head).map_err(|error| error.to_string())?;
    let times = times.map(ServerTimes::from_bytes);
    let message = received.head.slice(HEADER_BYTES..);
    let result = if head.kind == Kind::Reply {
        if is_large(received.body.len() as u64) {
            state.moved(now, false);
        }
        Ok(Received { head: message, body: state.table.complete_body(head.number, received.body)? })
    } else if let Some(times) = times {
        state.table.add_times(head.number, times);
        return Ok(());
    } else {
        let detail = StatusDetail::decode(message).map_err(|error| format!("malformed refusal: {error}"))?;
        Err(Status::from(detail).into())
    };
    shared.end_span(state, head.number, &result, times, now);
    state.table.end(head.number, result);
    state.succeeded(now);
    Ok(())
}

/// Expires calls and sends pings. Returns when the peer is unresponsive or the channel is closed.
async fn run_timers(shared: &ChannelInner) -> Disconnect {
    let clock = shared.env.clock();
    let mut alarm = Alarm::new();
    poll_fn(|context| {
        loop {
            let Some(due) = next_due(shared, context) else {
                return Poll::Ready(Disconnect::quiet("the channel was closed"));
            };
            if !alarm.poll_due(due, |due| clock.sleep_until(due), context) {
                return Poll::Pending;
            }
            if let Some(end) = on_timer(shared, context) {
                return Poll::Ready(end);
            }
        }
    })
    .await
}

/// The next deadline (`Instant::MAX` if there is none), or `None` if the channel is closed.
fn next_due(shared: &ChannelInner, context: &Context<'_>) -> Option<Instant> {
    let mut state = shared.lock();
    if state.closed {
        return None;
    }
    state.register(context);
    let dues = [state.table.due(), state.table.flow.due(), state.liveness.due()];
    Some(dues.into_iter().flatten().min().unwrap_or(Instant::MAX))
}

fn on_timer(shared: &ChannelInner, context: &Context<'_>) -> Option<Disconnect> {
    let now = shared.env.clock().now();
    let mut state = shared.lock();
    let expired = state.table.expire(now);
    if expired.unanswered > 0 {
        probe!("rpc deadline passed without a reply");
        state.failed(now);
    }
    if state.table.flow.on_timer(now) || expired.has_cancels {
        context.waker().wake_by_ref();
    }
    match state.liveness.check(now) {
        LivenessAction::Nothing => None,
        LivenessAction::Ping => {
            state.table.ping();
            // The sender runs in this task and has already polled the queue, so poll again.
            context.waker().wake_by_ref();
            None
        }
        LivenessAction::GiveUp => {
            probe!("rpc connection closed: peer unresponsive");
            let silence = shared.config.liveness.silence_max;
            Some(Disconnect::unreachable(format!("{SILENT} {silence:?}")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestEnv;
    use mooseng_core::env::{Machine, sleep};

    /// Connects to a peer that answers first after `first_ms`, and is done after a further `rest_ms`.
    fn connect(first_ms: u64, rest_ms: u64) -> Result<(), u128> {
        let (env, first) = (TestEnv::new(), Duration::from_millis(first_ms));
        let own = env.clone();
        env.run(async move {
            let round_trip = OnceLock::new();
            let attempt = async {
                sleep(&own.env(), first).await;
                round_trip.set(first).unwrap();
                sleep(&own.env(), Duration::from_millis(rest_ms)).await;
            };
            let end = limit_connect(&own.env(), Duration::from_millis(500), &round_trip, attempt).await;
            end.map_err(|limit| limit.as_millis())
        })
    }

    #[test]
    fn only_a_distant_peer_gets_more_time_to_connect() {
        assert_eq!(connect(400, 1_200), Ok(()), "distant");
        assert_eq!(connect(9_000, 0), Err(500), "dead");
        assert_eq!(connect(1, 9_000), Err(504), "hung");
    }
}
