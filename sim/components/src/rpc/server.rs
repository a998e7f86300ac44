//! Drives one server with tiny capacities. The driver is all of its callers, and decides when each handler returns.

mod model;
mod service;

use super::network::{AcceptResult, Peer, ScriptedEnv, ScriptedListener, reset};
use super::packet::{self, Packet, VERSIONS, claims, zeros};
use super::{Action, mix, pick_ms, same};
use crate::{Checked, Trial};
use futures::channel::mpsc;
use futures::future::{FutureExt, abortable};
use model::{Class, HIGH_PRIORITY_CALLS_MAX, Handshake, Model, Pool, Who, refusal};
use mooseng_core::env::{Accepted, Address, Body, FRAME_BODY_BYTES_MAX, Machine};
use mooseng_core::id::ClusterId;
use mooseng_core::random::Rng;
use mooseng_core::sync::Mutex;
use mooseng_net::proto::rpc::StatusCode;
use mooseng_net::rpc::header::Kind;
use mooseng_net::rpc::{Admission, CallReply, Capacity, SMALL_BODY_BYTES_MAX, ServerConfig, serve};
use mooseng_sim_machine::lock;
use mooseng_sim_plan::NodeName;
use rand_chacha::ChaCha8Rng;
use service::{Execution, Service};
use std::sync::Arc;
use std::time::Duration;

const HOUR_MS: u64 = 3_600_000;

/// The callers, with their weights.
const CALLERS: &[(Who, usize)] = &[
    (Some("mount/a"), 4),
    (Some("operator/b"), 1),
    (Some("reader/c"), 1),
    (Some("meta/1"), 3),
    (Some("chunk/2"), 1),
    (None, 1),
];

struct Driver<'a> {
    trial: &'a mut Trial,
    listener: mpsc::UnboundedSender<AcceptResult>,
    admission: Admission,
    started: Arc<Mutex<Vec<Execution>>>,
    running: Vec<Execution>,
    callers: Vec<Who>,
    kinds: Vec<Kind>,
    methods: Vec<u32>,
    body_sizes: Vec<usize>,
    waits_ms: Vec<u64>,
    last_number: u64,
    model: Model,
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    let env = ScriptedEnv::boot(trial, NodeName::Server(1));
    let rng = &mut trial.rng;
    let (config, (listener, accepted)) = (draw_config(rng), mpsc::unbounded());
    let actions: [Action<Driver<'_>>; 8] = [
        (Driver::send, 30),
        (Driver::complete, 10),
        (Driver::wait, 10),
        (Driver::connect, 6),
        (Driver::greet, 12),
        (Driver::set_window, 3),
        (Driver::break_connection, 1),
        (Driver::rare_event, 1),
    ];
    let actions = mix(rng, &actions);
    let mut driver = Driver {
        listener,
        admission: Admission::new(&config),
        started: Arc::default(),
        running: Vec::new(),
        callers: mix(rng, CALLERS),
        kinds: mix(rng, &[(Kind::Call, 10), (Kind::Notify, 3), (Kind::Cancel, 2), (Kind::Ping, 1)]),
        methods: mix(rng, &[(0, 8), (1, 1), (2, 3), (3, 1)]),
        // The header and the message add 32 bytes.
        body_sizes: mix(rng, &[(0, 8), (1, 2), (32, 3), (96, 2), (4_064, 1), (4_065, 1)]),
        waits_ms: mix(rng, &[(1, 2), (50, 4), (100, 4), (500, 2), (HOUR_MS / 2, 1)]),
        last_number: 0,
        model: Model::new(config, env.clock().now()),
        trial,
    };
    driver.trial.log.step(|| format!("{config:?}"));
    let service = |methods| Service { methods, started: driver.started.clone() };
    let handler = (service(0..2), service(2..4));
    let (server, stop) = abortable(serve(
        env.env(),
        Box::new(ScriptedListener(accepted)),
        handler,
        config,
        driver.admission.clone(),
    ));
    env.spawn("server", server.map(drop).boxed());
    for step in 0..600 {
        if step == 550 {
            driver.trial.log.step(|| "stop the server".into());
            stop.abort();
            driver.model.stopped_at = Some(driver.model.now);
        } else {
            driver.trial.rng.pick(&actions)(&mut driver);
        }
        driver.check();
        driver.trial.log.checked()?;
    }
    driver.pass(Duration::from_secs(60));
    env.check_unused()
}

fn draw_config(rng: &mut ChaCha8Rng) -> ServerConfig {
    let [clients, control] = [(); 2].map(|()| Capacity {
        connections_max: *rng.pick(&[1, 2, 3, 5]),
        connection_calls_max: *rng.pick(&[1, 2, 3, 8]),
        calls_max: *rng.pick(&[1, 2, 4, 20]),
        one_way_max: *rng.pick(&[0, 1, 3, 20]),
        bytes_max: *rng.pick(&[64, 128, 256, 1 << 20]),
    });
    ServerConfig {
        versions: VERSIONS,
        cluster: *rng.pick(&[None, Some(ClusterId(2))]),
        clients,
        control,
        handshakes_max: *rng.pick(&[1, 2, 8]),
        deadline_max: pick_ms(rng, &[300, 2_000, 2 * HOUR_MS]),
        hello_max: pick_ms(rng, &[150, 2_000]),
        idle_max: pick_ms(rng, &[400, 3_000, HOUR_MS]),
        age_max: pick_ms(rng, &[700, 4_000, 23 * HOUR_MS]),
        drain_max: pick_ms(rng, &[100, 1_000]),
        ..ServerConfig::default()
    }
}

impl Driver<'_> {
    /// Lets the server and the model finish their work, and reports a difference.
    fn check(&mut self) {
        self.trial.sim.run_for(Duration::ZERO);
        self.model.advance();
        let compared = self.compare();
        self.trial.log.report(compared);
    }

    fn compare(&mut self) -> Checked {
        let model = &mut self.model;
        model.closed.drain(..).try_for_each(|mut peer| peer.check(false))?;
        model.handshakes.iter_mut().try_for_each(|one| one.peer.check(true))?;
        model.connections.values_mut().try_for_each(|one| one.peer.check(true))?;
        let started = lock(&self.started).iter().map(|one| (one.method, one.incoming.clone())).collect();
        self.running.append(&mut lock(&self.started));
        same("started calls", started, std::mem::take(&mut model.started))?;
        self.running.retain(|one| !one.result.is_canceled());
        let running: Vec<_> = self.running.iter().map(|one| &one.incoming.message).collect();
        same("running calls", running, model.calls.iter().map(|call| &call.message).collect())?;
        let mut loads = Vec::new();
        for (pool, found) in [Pool::Clients, Pool::Servers].into_iter().zip(self.admission.in_flight()) {
            let calls = || model.calls.iter().filter(|call| call.charged_to == Some(pool));
            same(
                "calls and bytes in flight",
                found,
                (calls().count(), calls().map(|call| call.bytes).sum()),
            )?;
            let Capacity { calls_max, connections_max, .. } = model.capacity(pool);
            loads.push((calls().filter(|call| call.class == Class::Ordinary).count(), calls_max));
            loads.push((model.connections.values().filter(|one| one.pool == pool).count(), connections_max));
        }
        let found = self.admission.loads().into_iter().map(|load| (load.value as usize, load.limit as usize));
        same("loads", found.collect(), loads)
    }

    fn pick_index(&mut self, count: usize) -> Option<usize> {
        (count > 0).then(|| self.trial.rng.below(count as u64) as usize)
    }

    fn pick_connection(&mut self) -> Option<u64> {
        let index = self.pick_index(self.model.connections.len())?;
        self.model.connections.keys().nth(index).copied()
    }

    fn wait(&mut self) {
        let wait = pick_ms(&mut self.trial.rng, &self.waits_ms);
        self.pass(wait);
    }

    /// Lets time pass. Checks just before each event of the model, and at it.
    fn pass(&mut self, wait: Duration) {
        let end = self.model.now + wait;
        while self.model.now < end {
            let (model, tick) = (&mut self.model, Duration::from_micros(1));
            let wait = (model.due() - tick).min(end).since(model.now).max(tick);
            self.trial.sim.run_for(wait);
            model.now = model.now + wait;
            let aged = model.connections.values().filter(|one| model.age_limits(one).contains(&model.now));
            aged.for_each(|one| one.peer.wake());
            self.check();
        }
    }

    fn connect(&mut self) {
        let who = *self.trial.rng.pick(&self.callers);
        self.connect_as(who);
    }

    fn connect_as(&mut self, who: Who) {
        let Trial { rng, log, .. } = &mut *self.trial;
        let (host, (peer, conn)) = (rng.below(3), Peer::new(who.map(claims)));
        let address = Address::new(format!("[fd00::{host}]:{}", rng.below(60_000)));
        log.step(|| format!("{who:?} connects from {address}"));
        // A stopped server has no listener, so the connection is dropped.
        self.listener.unbounded_send(Ok(Accepted { conn: Box::new(conn), peer: address.clone() })).ok();
        let until = self.model.now + self.model.config.hello_max;
        self.model.accept(Handshake { peer, who, host, address, until });
    }

    fn greet(&mut self) {
        let Some(index) = self.pick_index(self.model.handshakes.len()) else { return };
        let (Trial { rng, log, .. }, handshake) = (&mut *self.trial, self.model.handshakes.remove(index));
        if rng.chance(30_000) {
            log.step(|| format!("{} gives up", handshake.address));
            handshake.peer.deliver(rng.pick(&[Ok(None), Err(reset())]).clone());
            return self.model.closed.push(handshake.peer);
        }
        let (mut hello, mut is_compatible) = packet::draw_hello(rng, self.model.config.cluster);
        let forwarded = rng.pick(CALLERS).0.filter(|_| rng.chance(150_000));
        hello.forwarded = forwarded.map(packet::forwarded);
        let mut packet = Packet::hello(&hello);
        if rng.chance(20_000) {
            (packet.header.kind, is_compatible) = (Kind::Notify, false);
        }
        log.step(|| format!("{} sends {hello:?} as {:?}", handshake.address, packet.header.kind));
        handshake.peer.deliver(packet.arrival());
        self.model.greet(handshake, is_compatible, forwarded);
    }

    fn send(&mut self) {
        let Some(id) = self.pick_connection() else { return };
        for _ in 0..*self.trial.rng.pick(&[1, 1, 1, 2, 5]) {
            let kind = *self.trial.rng.pick(&self.kinds);
            let mut packet = self.draw_packet(kind);
            if kind == Kind::Cancel || (kind == Kind::Call && self.trial.rng.chance(10_000)) {
                let running =
                    self.pick_index(self.model.calls.len()).map_or(1, |at| self.model.calls[at].number);
                packet.header.number =
                    (*self.trial.rng.pick(&[running, running, self.last_number - 1])).max(1);
            }
            self.deliver(id, packet);
        }
    }

    fn draw_packet(&mut self, kind: Kind) -> Packet {
        let rng = &mut self.trial.rng;
        self.last_number += 1;
        let mut packet = Packet::new(kind, 0, format!("{:08}", self.last_number).as_bytes());
        (packet.header.method, packet.body_bytes) = (*rng.pick(&self.methods), *rng.pick(&self.body_sizes));
        if kind == Kind::Call {
            packet.header.number = self.last_number;
            packet.header.time_left_micros = *rng.pick(&[0, 50_000, 200_500, 1_000_000, u64::MAX, u64::MAX]);
        }
        packet
    }

    fn deliver(&mut self, id: u64, packet: Packet) {
        self.trial.log.step(|| format!("connection {id} receives {packet:?}"));
        self.model.connection(id).peer.deliver(packet.arrival());
        self.model.connection(id).unread.push_back(Some(packet));
    }

    fn complete(&mut self) {
        let Some(index) = self.pick_index(self.running.len()) else { return };
        let (rng, call) = (&mut self.trial.rng, self.model.calls.remove(index));
        let body_bytes = *rng.pick(&[0, 0, 7, SMALL_BODY_BYTES_MAX as usize, FRAME_BODY_BYTES_MAX + 1]);
        let reply = Ok(CallReply::from_bytes(&call.message, Body::Bytes(zeros(body_bytes))));
        let (result, packet) = if rng.chance(300_000) {
            let (status, detail) = packet::draw_status(rng);
            (Err(status), Packet::refusal(call.number, &detail))
        } else if body_bytes > FRAME_BODY_BYTES_MAX {
            (reply, refusal(call.number, StatusCode::Internal))
        } else {
            (reply, Packet { body_bytes, ..Packet::new(Kind::Reply, call.number, &call.message) })
        };
        self.trial.log.step(|| format!("the handler of {:?} returns", call.message));
        assert!(self.running.remove(index).result.send(result).is_ok(), "the handler runs");
        self.model.connection(call.connection).unsent.extend((call.class != Class::OneWay).then_some(packet));
    }

    fn set_window(&mut self) {
        let Some(id) = self.pick_connection() else { return };
        let frames = *self.trial.rng.pick(&[0, 1, 2, usize::MAX, usize::MAX]);
        self.trial.log.step(|| format!("connection {id} may send {frames} more frames"));
        self.model.connection(id).peer.set_window(frames);
    }

    fn break_connection(&mut self) {
        let Some(id) = self.pick_connection() else { return };
        let (Trial { rng, log, .. }, connection) = (&mut *self.trial, self.model.connection(id));
        log.step(|| format!("break connection {id}"));
        match rng.below(6) {
            0 => {
                connection.peer.withdraw_trust();
                connection.is_trusted = false;
            }
            1 | 2 if !connection.peer.flush() => {
                connection.peer.fail_send();
                self.model.close(id);
            }
            _ => {
                let fatal = packet::draw_fatal(
                    rng,
                    &[Kind::Hello, Kind::Reply, Kind::Refusal, Kind::Pong, Kind::Ack, Kind::Progress],
                );
                connection.peer.deliver(if rng.chance(200_000) { Err(reset()) } else { fatal });
                connection.unread.push_back(None);
            }
        }
    }

    /// Revocations are permanent, and floods up to the fixed limits are slow.
    fn rare_event(&mut self) {
        match (self.trial.rng.below(300), self.pick_connection()) {
            (0, Some(id)) => {
                let method = self.trial.rng.below(4) as u32;
                for _ in 0..=HIGH_PRIORITY_CALLS_MAX {
                    let mut packet = Packet { body_bytes: 0, ..self.draw_packet(Kind::Call) };
                    (packet.header.method, packet.header.time_left_micros) = (method, 50_000);
                    self.deliver(id, packet);
                }
            }
            (1, _) => {
                for _ in 0..130 {
                    self.connect_as(None);
                }
                for _ in 0..100 {
                    self.check();
                    self.greet();
                }
            }
            (2..80, _) => {
                let who = self.trial.rng.pick(CALLERS).0;
                self.trial.log.step(|| format!("revoke {who:?}"));
                self.admission.revoked.extend(who.map(|who| claims(who).principal));
                self.model.revoked.extend(who.map(Some));
            }
            _ => {
                self.trial.log.step(|| "accept fails, and the server pauses".into());
                self.listener.unbounded_send(Err(reset())).ok();
                self.pass(Duration::from_millis(50));
            }
        }
    }
}
