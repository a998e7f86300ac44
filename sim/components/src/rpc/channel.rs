//! Drives one channel. The driver is its callers, and also a server that is slow, dead, foreign or broken.

mod model;

use super::network::{ScriptedEnv, reset};
use super::packet::{self, Packet, REFUSED, VERSIONS, claims, zeros};
use super::{Action, mix, pick_ms, same};
use crate::{Checked, Trial};
use futures::future::{FutureExt, LocalBoxFuture};
use model::{Cause, Link, Model, Outcome};
use mooseng_core::env::{
    Address, Body, FRAME_BODY_BYTES_MAX, FRAME_HEAD_BYTES_MAX, Machine, NetError, Received,
};
use mooseng_core::id::{ClusterId, ServerId};
use mooseng_core::identity::{Role, Roles};
use mooseng_core::random::Rng;
use mooseng_net::proto::rpc::Hello;
use mooseng_net::rpc::backoff::BackoffConfig;
use mooseng_net::rpc::breaker::BreakerConfig;
use mooseng_net::rpc::header::{HEADER_BYTES, Kind};
use mooseng_net::rpc::liveness::LivenessConfig;
use mooseng_net::rpc::{
    CallError, Channel, ChannelConfig, Channels, Code, Method, Payload, REMOVED, SMALL_BODY_BYTES_MAX, Status,
};
use mooseng_sim_machine::{Fault, lock};
use mooseng_sim_plan::NodeName;
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;
use std::time::Duration;

const NODE: NodeName = NodeName::Client(1);
const CHANNELS_MAX: u64 = 4_096;

/// The methods, with their weights.
const METHODS: &[(&Method, usize)] = &[
    (&Method::open(1, "Any.Call", false), 20),
    (&Method::open(2, "Any.Notify", true), 3),
    (&Method { served_by: Roles::of(&[Role::Meta]), ..Method::open(3, "Meta.Call", false) }, 3),
    (&Method { served_by: Roles::of(&[Role::Meta]), ..Method::open(4, "Meta.Notify", true) }, 1),
    (&Method { served_by: Roles::of(&[Role::Chunk]), ..Method::open(5, "Chunk.Call", false) }, 1),
];

type Lookup = Box<dyn Fn() -> Channel>;

struct Driver<'a> {
    trial: &'a mut Trial,
    env: ScriptedEnv,
    channel: Lookup,
    forwards_for: Option<&'static str>,
    /// The channel encodes and decodes the messages.
    is_typed: bool,
    methods: Vec<&'static Method>,
    servers: Vec<&'static str>,
    calls: BTreeMap<u64, LocalBoxFuture<'static, Outcome>>,
    model: Model,
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    let env = ScriptedEnv::boot(trial, NODE);
    let rng = &mut trial.rng;
    let (config, forwards_for) = (draw_config(rng), *rng.pick(&[None, None, Some("mount/a")]));
    let actions: [Action<Driver<'_>>; 9] = [
        (Driver::request, 20),
        (Driver::answer, 24),
        (Driver::wait, 12),
        (Driver::cancel, 3),
        (Driver::set_window, 3),
        (Driver::keep_open, 2),
        (Driver::break_connection, 2),
        (Driver::suspend, 1),
        (Driver::pong, 2),
    ];
    let actions = mix(rng, &actions);
    let mut driver = Driver {
        channel: open(&env, config, forwards_for, rng),
        forwards_for,
        is_typed: rng.chance(500_000),
        methods: mix(rng, METHODS),
        servers: mix(rng, &[("meta/1", 20), ("meta/2", 1), ("chunk/1", 1), ("mount/1", 1)]),
        calls: BTreeMap::new(),
        model: Model::new(config, env.clock().now()),
        env: env.clone(),
        trial: &mut *trial,
    };
    driver.trial.log.step(|| format!("{config:?}"));
    for _ in 0..1_000 {
        driver.trial.rng.pick(&actions)(&mut driver);
        driver.trial.log.checked()?;
        driver.check()?;
    }
    drop(driver);
    trial.sim.run_for(Duration::ZERO);
    env.check_unused()
}

fn draw_config(rng: &mut ChaCha8Rng) -> ChannelConfig {
    ChannelConfig {
        versions: VERSIONS,
        cluster: *rng.pick(&[None, Some(ClusterId(2))]),
        server: *rng.pick(&[None, Some(ServerId(1))]),
        connect_max: pick_ms(rng, &[50, 500]),
        liveness: LivenessConfig {
            ping_after: pick_ms(rng, &[20, 100, 250]),
            silence_max: pick_ms(rng, &[260, 600]),
        },
        backoff: BackoffConfig { first: pick_ms(rng, &[2, 10, 40]), max: pick_ms(rng, &[30, 250]) },
        breaker: BreakerConfig {
            failures_max: *rng.pick(&[1, 2, 3, 8, 99]),
            cooldown_first: pick_ms(rng, &[10, 50]),
            cooldown_max: pick_ms(rng, &[30, 500]),
        },
        calls_max: *rng.pick(&[1, 2, 4, 30]),
        queue_frames_max: *rng.pick(&[1, 2, 4, 30]),
        queue_bytes_max: *rng.pick(&[96, 128, 256, 64 << 20]),
        ..ChannelConfig::default()
    }
}

/// Each lookup in a set of channels must find the same one, although other targets share its address or its server.
fn open(
    env: &ScriptedEnv,
    config: ChannelConfig,
    forwards_for: Option<&str>,
    rng: &mut ChaCha8Rng,
) -> Lookup {
    let address = Address::new("server:1");
    if forwards_for.is_some() {
        let channel = Channel::forwarding(&env.env(), address, config, forwards_for.map(claims));
        return Box::new(move || channel.clone());
    }
    let channels = Channels::new(env.env(), ChannelConfig { server: None, ..config });
    channels.to_server(&Address::new("server:2"), ServerId(1));
    let count = if rng.chance(20_000) { CHANNELS_MAX } else { 3 };
    for other in 2..count {
        channels.to_server(&address, ServerId(other));
    }
    Box::new(move || {
        let channel =
            config.server.map_or_else(|| channels.to(&address), |id| channels.to_server(&address, id));
        assert_eq!(channel.address(), &address);
        channel
    })
}

fn outcome_of(error: CallError) -> Outcome {
    let is_uncertain = match &error {
        CallError::Status(status) => {
            [Code::Internal, Code::AnswerGone, Code::Uncertain].contains(&status.code)
        }
        other => matches!(other, CallError::Lost(_) | CallError::Deadline),
    };
    assert_eq!(error.maybe_executed(), is_uncertain, "the call may have been executed: {error}");
    match error {
        _ if error.is_removed() => Outcome::Removed,
        _ if error.is_stale_connection() => Outcome::Stale,
        CallError::Unreachable(_) => Outcome::Unreachable,
        CallError::Lost(_) => Outcome::Lost,
        CallError::Deadline => Outcome::Deadline,
        CallError::Overloaded => Outcome::Overloaded,
        CallError::Status(status) => Outcome::Refused(Status { message: String::new(), ..status }),
    }
}

impl Driver<'_> {
    /// Lets the channel and the model finish their work, and compares them.
    fn check(&mut self) -> Checked {
        let model = &mut self.model;
        self.trial.sim.run_for(Duration::ZERO);
        model.now = self.env.clock().now();
        lock(&self.env.dials).drain(..).try_for_each(|peer| model.dialed(peer))?;
        self.trial.sim.run_for(Duration::ZERO);
        model.advance()?;
        model.closed.take().map_or(Ok(()), |mut peer| peer.check(false))?;
        model.peer.as_mut().map_or(Ok(()), |peer| peer.check(true))?;
        let ended: BTreeMap<_, _> = self
            .calls
            .iter_mut()
            .filter_map(|(number, call)| Some((*number, call.now_or_never()?)))
            .collect();
        self.calls.retain(|number, _| !ended.contains_key(number));
        same("ended calls", ended, std::mem::take(&mut model.ended))?;
        same("the server is distrusted", (self.channel)().distrust().is_some(), model.is_distrusted)
    }

    fn request(&mut self) {
        let Trial { rng, log, .. } = &mut *self.trial;
        let (method, channel) = (*rng.pick(&self.methods), (self.channel)());
        let kind = if method.one_way { Kind::Notify } else { Kind::Call };
        // Such a number takes 8 bytes, so frames add up to the queue's limit exactly.
        let (value, is_typed) = (rng.between(1 << 42, 1 << 48), self.is_typed);
        let mut packet = Packet::new(kind, 0, Payload::of(&value).message());
        packet.header.method = method.number;
        match rng.below(1_000) as usize {
            excess @ 0..2 if !is_typed => {
                packet.message = zeros(FRAME_HEAD_BYTES_MAX - HEADER_BYTES + excess)
            }
            _ if method.one_way => {}
            2..10 => {
                packet.body_bytes = *rng.pick(&[SMALL_BODY_BYTES_MAX as usize, FRAME_BODY_BYTES_MAX + 1])
            }
            _ => packet.body_bytes = *rng.pick(&[0, 0, 1, 32, 64]),
        }
        let deadline =
            (!method.one_way).then(|| self.model.now + pick_ms(rng, &[0, 10, 20, 100, 600, 5_000, 5_000]));
        let (message, body) = (packet.message.clone(), Body::Bytes(zeros(packet.body_bytes)));
        log.step(|| format!("{} of {} bytes, deadline {deadline:?}", method.name, packet.bytes()));
        let expected = self.model.request(packet, method.served_by, deadline);
        let found = if let Some(deadline) = deadline {
            let call = async move {
                if !is_typed {
                    return channel.call(method, message, body, deadline).await;
                }
                let (reply, body) = channel.call_message::<_, u64>(method, &value, body, deadline).await?;
                Ok(Received { head: Payload::of(&reply).message().to_vec().into(), body })
            };
            let mut call = call.map(|result| result.map_or_else(outcome_of, Outcome::Reply)).boxed_local();
            let refusal = call.as_mut().now_or_never();
            self.calls.extend(refusal.is_none().then_some((self.model.last_number, call)));
            refusal
        } else if is_typed {
            channel.notify_message(method, &value).err().map(outcome_of)
        } else {
            channel.notify(method, message).err().map(outcome_of)
        };
        log.report(same("the refusal of a request", found, expected.err()));
    }

    fn cancel(&mut self) {
        let index = self.trial.rng.below(self.calls.len().max(1) as u64) as usize;
        let Some(&number) = self.calls.keys().nth(index) else { return };
        self.trial.log.step(|| format!("cancel call {number}"));
        self.calls.remove(&number);
        self.model.cancel(number);
    }

    fn keep_open(&mut self) {
        self.trial.log.step(|| "keep the channel open".into());
        (self.channel)().keep_open();
        self.model.keep_open();
    }

    /// Stops just before the model's next event, at it, or when a jittered backoff ends.
    fn wait(&mut self) {
        let Trial { sim, rng, .. } = &mut *self.trial;
        let limit = (self.model.due() - pick_ms(rng, &[0, 0, 0, 1])).since(self.model.now);
        let until = sim.now() + pick_ms(rng, &[1, 10, 10, 50, 500]).min(limit);
        sim.run_while(until, || lock(&self.env.dials).is_empty());
    }

    /// Makes timers fire late, and several at once.
    fn suspend(&mut self) {
        let jump =
            Fault::ClockJump { node: NODE.to_string(), by_ms: *self.trial.rng.pick(&[10, 300, 1_000]) };
        self.trial.sim.apply(&jump).expect("the node exists");
    }

    fn set_window(&mut self) {
        if let (Link::Up { .. }, Some(peer)) = (&self.model.link, &mut self.model.peer) {
            let frames = *self.trial.rng.pick(&[0, 1, 2, usize::MAX]);
            self.trial.log.step(|| format!("the server reads {frames} more frames"));
            peer.set_window(frames);
        }
    }

    /// The server takes its next step.
    fn answer(&mut self) {
        let (Trial { rng, log, .. }, model) = (&mut *self.trial, &mut self.model);
        let Some(peer) = &mut model.peer else { return };
        match model.link.clone() {
            Link::Dialing { since, until } => {
                let server = claims(rng.pick::<&str>(&self.servers));
                log.step(|| format!("{} accepts the connection", server.principal));
                peer.answer_dial(Ok(server.clone()));
                let forwarded = self.forwards_for.map(packet::forwarded);
                peer.expect(Packet::hello(&Hello { forwarded, ..packet::own_hello(model.config.cluster) }));
                let round_trip = model.now.since(since);
                let until = until + round_trip * 4;
                model.link = Link::Greeting { server: server.principal, since: model.now, round_trip, until };
            }
            Link::Greeting { server, since, round_trip, .. } => {
                let (mut hello, is_compatible) = packet::draw_hello(rng, model.config.cluster);
                hello.refusal = ["", REFUSED, REMOVED][rng.weighted(&[20, 1, 1])].into();
                log.step(|| format!("{hello:?}"));
                peer.deliver(Packet::hello(&hello).arrival());
                match hello.refusal.as_str() {
                    "" if is_compatible => {
                        model.measured(round_trip);
                        model.measured(model.now.since(since));
                        model.greeted(server);
                    }
                    REMOVED if is_compatible => model.disconnect(Cause::Removal),
                    _ => model.disconnect(Cause::Other),
                }
            }
            _ => self.reply(),
        }
    }

    /// Mostly replies to a call that waits. Otherwise the call has ended, or was never sent.
    fn reply(&mut self) {
        let (Trial { rng, log, .. }, model) = (&mut *self.trial, &mut self.model);
        let sent: Vec<u64> = model.calls.keys().copied().filter(|number| !model.is_queued(*number)).collect();
        let number = match rng.below(20) {
            0 => (model.last_number + 1).saturating_sub(rng.below(6)).max(1),
            1..12 if !sent.is_empty() => *rng.pick(&sent),
            _ => return,
        };
        let (packet, outcome) = if self.is_typed && rng.chance(50_000) {
            (Packet::new(Kind::Reply, number, &[0xff]), Outcome::Lost)
        } else if rng.chance(500_000) {
            let packet = Packet {
                body_bytes: 3,
                ..Packet::new(Kind::Reply, number, Payload::of(&rng.word()).message())
            };
            (packet.clone(), Outcome::Reply(Received { head: packet.message, body: zeros(3) }))
        } else {
            let (status, mut detail) = packet::draw_status(rng);
            if status.code == Code::Internal {
                // The unknown codes of a newer build mean the same.
                detail.code = *rng.pick(&[detail.code, 0, 999]);
            }
            let outcome = match status.code {
                Code::Overloaded => Outcome::Overloaded,
                Code::Deadline => Outcome::Deadline,
                _ => Outcome::Refused(status),
            };
            (Packet::refusal(number, &detail), outcome)
        };
        log.step(|| format!("answer call {number}: {outcome:?}"));
        model.peer.as_ref().expect("the link is up").deliver(packet.arrival());
        model.replied(number, outcome);
    }

    fn pong(&mut self) {
        if let (Link::Up { .. }, Some(peer)) = (&self.model.link, &self.model.peer) {
            self.trial.log.step(|| "pong".into());
            peer.deliver(Packet::new(Kind::Pong, 0, &[]).arrival());
            self.model.ponged();
        }
    }

    fn break_connection(&mut self) {
        let (Trial { rng, log, .. }, model) = (&mut *self.trial, &mut self.model);
        let Some(peer) = &mut model.peer else { return };
        let (address, what, mut cause) = (Address::new("server:1"), String::new(), Cause::Other);
        log.step(|| "break the connection".into());
        match (&model.link, rng.below(8)) {
            (Link::Dialing { .. }, 0..2) => {
                peer.answer_dial(Err(NetError::Untrusted { address, what }));
                cause = Cause::Certificate;
            }
            (Link::Dialing { .. }, _) => peer.answer_dial(Err(NetError::Unreachable { address, what })),
            (_, 0..3) => {
                peer.deliver(Err(reset()));
                cause = Cause::Reset;
            }
            (_, 3) => {
                peer.withdraw_trust();
                peer.deliver(
                    Packet::new(*rng.pick(&[Kind::Pong, Kind::Reply]), model.last_number, &[]).arrival(),
                );
            }
            (_, 4) if !peer.flush() => peer.fail_send(),
            (_, 4) => peer.deliver(Packet::new(Kind::Refusal, model.last_number, &[0xff]).arrival()),
            _ => peer.deliver(packet::draw_fatal(
                rng,
                &[Kind::Hello, Kind::Call, Kind::Notify, Kind::Cancel, Kind::Ping, Kind::Ack],
            )),
        }
        model.disconnect(cause);
    }
}
