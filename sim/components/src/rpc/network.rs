//! A simulated node whose connections all end at the driver. The driver decides what arrives and when a send blocks.

use super::packet::Packet;
use super::same;
use crate::{Checked, Trial};
use bytes::Bytes;
use futures::StreamExt;
use futures::channel::mpsc;
use futures::future::BoxFuture;
use mooseng_core::env::{
    Accepted, Address, Authority, Clock, Conn, Disk, Env, Frame, FrameReceiver, FrameSender, Job, JobOutput,
    Listener, Machine, Net, NetError, Received, async_trait,
};
use mooseng_core::event::Event;
use mooseng_core::identity::{
    Certificate, Claims, Credential, Fingerprint, IdentityError, Trust, TrustedAuthorities,
};
use mooseng_core::sync::Mutex;
use mooseng_sim_machine::lock;
use mooseng_sim_plan::NodeName;
use rand_chacha::ChaCha8Rng;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::{Arc, OnceLock};
use std::task::{Poll, Waker};
use std::time::Duration;

pub(super) type Arrival = Result<Option<Received>, NetError>;

pub(super) fn reset() -> NetError {
    NetError::Closed { what: "reset".into() }
}

/// The driver's end of a connection, with the frames that the model expects on it.
pub(super) struct Peer {
    wire: Wire,
    expected: Vec<Packet>,
    /// The model's copy of [`WireState::window`].
    window: usize,
    is_sending: bool,
}

impl Peer {
    pub(super) fn new(who: Option<Claims>) -> (Self, ScriptedConn) {
        let state = WireState { window: usize::MAX, ..WireState::default() };
        state.authorities.replace(&[Certificate(Bytes::new())]);
        let (trust, wire) = (state.authorities.trust(), Wire(Arc::new(Mutex::new(state))));
        let conn = ScriptedConn { wire: wire.clone(), who, trust };
        (Self { wire, expected: Vec::new(), window: usize::MAX, is_sending: false }, conn)
    }

    pub(super) fn answer_dial(&self, answer: Result<Claims, NetError>) {
        self.wire.change(|wire| wire.dial_answer = Some(answer));
    }

    pub(super) fn deliver(&self, arrival: Arrival) {
        self.wire.change(|wire| wire.arrivals.push_back(arrival));
    }

    pub(super) fn set_window(&mut self, frames: usize) {
        self.window = frames;
        self.wire.change(|wire| wire.window = frames);
    }

    /// Fails the send that is blocked.
    pub(super) fn fail_send(&self) {
        self.wire.change(|wire| wire.is_broken = true);
    }

    pub(super) fn withdraw_trust(&self) {
        lock(&self.wire.0).authorities.replace(&[]);
    }

    pub(super) fn wake(&self) {
        self.wire.change(|_| {});
    }

    /// Records that the component must begin to send this frame.
    pub(super) fn expect(&mut self, packet: Packet) {
        self.expected.push(packet);
        self.is_sending = true;
    }

    /// Completes the expected send if the window allows it. Returns false if it stays blocked.
    pub(super) fn flush(&mut self) -> bool {
        if self.is_sending && self.window > 0 {
            (self.is_sending, self.window) = (false, self.window - 1);
        }
        !self.is_sending
    }

    pub(super) fn check(&mut self, is_open: bool) -> Checked {
        same(
            "sent frames",
            std::mem::take(&mut lock(&self.wire.0).sent),
            std::mem::take(&mut self.expected),
        )?;
        same("the connection is open", Arc::strong_count(&self.wire.0) > 1, is_open)
    }
}

#[derive(Clone)]
pub(super) struct Wire(Arc<Mutex<WireState>>);

#[derive(Default)]
struct WireState {
    dial_answer: Option<Result<Claims, NetError>>,
    arrivals: VecDeque<Arrival>,
    sent: Vec<Packet>,
    /// How many more sends complete.
    window: usize,
    is_broken: bool,
    authorities: TrustedAuthorities,
    /// One task owns both halves of a connection.
    waker: Option<Waker>,
}

impl Wire {
    fn change(&self, change: impl FnOnce(&mut WireState)) {
        let mut state = lock(&self.0);
        change(&mut state);
        state.waker.iter().for_each(Waker::wake_by_ref);
    }

    async fn wait_for<T>(&self, take: fn(&mut WireState) -> Option<T>) -> T {
        poll_fn(|context| {
            let mut state = lock(&self.0);
            state.waker = Some(context.waker().clone());
            take(&mut state).map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}

#[async_trait]
impl FrameSender for Wire {
    async fn send(&mut self, frame: Frame) -> Result<(), NetError> {
        lock(&self.0).sent.push(Packet::decode(&frame));
        self.wait_for(|wire| {
            if wire.is_broken {
                return Some(Err(reset()));
            }
            wire.window = wire.window.checked_sub(1)?;
            Some(Ok(()))
        })
        .await
    }
}

#[async_trait]
impl FrameReceiver for Wire {
    async fn next(&mut self) -> Result<mooseng_core::env::Arrival, NetError> {
        self.wait_for(|wire| wire.arrivals.pop_front()).await.map(Into::into)
    }
}

pub(super) struct ScriptedConn {
    wire: Wire,
    who: Option<Claims>,
    trust: Trust,
}

impl Conn for ScriptedConn {
    fn who(&self) -> Option<&Claims> {
        self.who.as_ref()
    }

    fn trust(&self) -> Trust {
        self.trust.clone()
    }

    fn split(self: Box<Self>) -> (Box<dyn FrameSender>, Box<dyn FrameReceiver>) {
        (Box::new(self.wire.clone()), Box::new(self.wire))
    }
}

pub(super) type AcceptResult = Result<Accepted, NetError>;

pub(super) struct ScriptedListener(pub(super) mpsc::UnboundedReceiver<AcceptResult>);

#[async_trait]
impl Listener for ScriptedListener {
    async fn accept(&mut self) -> AcceptResult {
        self.0.next().await.unwrap_or_else(|| Err(reset()))
    }

    fn address(&self) -> Address {
        Address::new("server:1")
    }
}

#[derive(Clone)]
pub(super) struct ScriptedEnv {
    node: Env,
    /// The connection attempts that the driver has not taken yet.
    pub(super) dials: Arc<Mutex<Vec<Peer>>>,
}

impl ScriptedEnv {
    pub(super) fn boot(trial: &mut Trial, name: NodeName) -> Self {
        let node = trial.add_node(name);
        trial.sim.boot_idle(node);
        Self { node: trial.sim.env(node), dials: Arc::default() }
    }

    /// Every task and every channel holds a clone.
    pub(super) fn check_unused(&self) -> Checked {
        same("tasks and channels left behind", Arc::strong_count(&self.dials) - 1, 0)
    }
}

#[async_trait]
impl Net for ScriptedEnv {
    fn adopt(&self, credential: &Credential) -> Result<(), IdentityError> {
        self.node.net().adopt(credential)
    }

    fn identity(&self) -> Option<Claims> {
        self.node.net().identity()
    }

    async fn connect_timed(
        &self,
        _: &Address,
        _: Option<Fingerprint>,
        round_trip: &OnceLock<Duration>,
    ) -> Result<Box<dyn Conn>, NetError> {
        let began = self.node.clock().now();
        let (peer, mut conn) = Peer::new(None);
        lock(&self.dials).push(peer);
        conn.who = Some(conn.wire.wait_for(|wire| wire.dial_answer.take()).await?);
        round_trip.get_or_init(|| self.node.clock().now().since(began));
        Ok(Box::new(conn))
    }

    async fn listen(&self, _: &Address) -> Result<Box<dyn Listener>, NetError> {
        unreachable!("the driver creates the listener")
    }
}

#[async_trait]
impl Machine for ScriptedEnv {
    fn authority(&self) -> &dyn Authority {
        self.node.authority()
    }

    fn clock(&self) -> &dyn Clock {
        self.node.clock()
    }

    fn disk(&self) -> &dyn Disk {
        self.node.disk()
    }

    fn net(&self) -> &dyn Net {
        self
    }

    fn rng(&self, purpose: &'static str, key: u64) -> ChaCha8Rng {
        self.node.rng(purpose, key)
    }

    fn spawn(&self, name: &'static str, task: BoxFuture<'static, ()>) {
        self.node.spawn(name, task);
    }

    async fn compute(&self, _: usize, job: Job) -> JobOutput {
        job()
    }

    fn buggify(&self, _: &'static str) -> bool {
        false
    }

    fn note(&self, event: Event) {
        self.node.note(event);
    }

    fn halt(&self, reason: String) {
        self.node.halt(reason);
    }
}
