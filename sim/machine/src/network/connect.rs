//! Connection setup: listen, connect and the TCP handshake, which also checks both certificates.

use super::super::env::SimProcess;
use super::super::node::NodeId;
use super::super::queue::Scheduled;
use super::super::slab::SlabKey;
use super::super::trigger::OperationKind;
use super::super::world::SimWorld;
use super::connection::{Endpoint, Stage, TcpConnection, TcpPipe};
use super::stream::SimConn;
use super::{EPHEMERAL_PORT_FIRST, Listening};
use mooseng_core::env::{Accepted, Address, Conn, Listener, Net, NetError, async_trait};
use mooseng_core::identity::records::Dialler;
use mooseng_core::identity::{Certificate, Claims, Credential, Fingerprint, ForeignRegion, IdentityError};
use mooseng_core::time::WallTime;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::sync::OnceLock;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

struct SimListener {
    env: SimProcess,
    address: Address,
    port: u16,
    serial: u64,
}

fn unreachable_at(address: &Address, what: &str) -> NetError {
    NetError::Unreachable { address: address.clone(), what: what.into() }
}

fn untrusted_at(address: &Address, what: &str) -> NetError {
    NetError::Untrusted { address: address.clone(), what: what.into() }
}

/// Splits `host:port`.
fn parse(address: &Address) -> Option<(&str, u16)> {
    let (host, port) = address.as_str().rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

#[async_trait]
impl Net for SimProcess {
    fn adopt(&self, credential: &Credential) -> Result<(), IdentityError> {
        self.keyring(&self.shared.lock()).adopt(credential)
    }

    fn trust_regions(&self, regions: Vec<ForeignRegion>) {
        self.keyring(&self.shared.lock()).trust_regions(regions);
    }

    fn authorities(&self) -> Vec<Certificate> {
        self.keyring(&self.shared.lock()).authorities()
    }

    fn identity(&self) -> Option<Claims> {
        self.keyring(&self.shared.lock()).claims()
    }

    async fn connect_timed(
        &self,
        address: &Address,
        anonymous: Option<Fingerprint>,
        _: &OnceLock<Duration>,
    ) -> Result<Box<dyn Conn>, NetError> {
        let dialler = match anonymous {
            Some(authority) => Dialler::Anonymous(authority),
            None => {
                let dialler = self.world().map(|world| self.keyring(&world).dialler());
                let Some(dialler) = dialler else { return std::future::pending().await };
                dialler.map_err(|why| untrusted_at(address, why))?
            }
        };
        let mut connecting = Connecting { env: self, address, dialler, key: None };
        Ok(Box::new(poll_fn(|context| connecting.poll(context)).await?))
    }

    async fn listen(&self, address: &Address) -> Result<Box<dyn Listener>, NetError> {
        let refuse = |what: &str| NetError::Listen { address: address.clone(), what: what.into() };
        let mut world = self.shared.lock();
        let world = &mut *world;
        let name = world.node(self.node).name.clone();
        let Some((host, port)) = parse(address) else { return Err(refuse("the address must be host:port")) };
        if host != &*name && host != "0.0.0.0" {
            return Err(refuse(&format!("this host is called {name}")));
        }
        let port = match port {
            0 => world.network.free_port(self.node).ok_or_else(|| refuse("no port is free"))?,
            port => port,
        };
        if world.network.listeners.contains_key(&(self.node, port)) {
            return Err(refuse("the port is in use"));
        }
        let serial = world.network.next_serial();
        let keyring = self.keyring(world);
        let listening =
            Listening { epoch: self.epoch, serial, keyring, waiting: VecDeque::new(), waker: None };
        if world.is_alive(self.node, self.epoch) {
            world.network.listeners.insert((self.node, port), listening);
        }
        let address = Address::new(format!("{host}:{port}"));
        Ok(Box::new(SimListener { env: self.clone(), address, port, serial }))
    }
}

/// A connection attempt. If it is dropped early, the peer may already have accepted the connection and will
/// see a reset.
struct Connecting<'a> {
    env: &'a SimProcess,
    address: &'a Address,
    dialler: Dialler,
    key: Option<SlabKey>,
}

impl Connecting<'_> {
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<SimConn, NetError>> {
        let env = self.env;
        let Some(mut guard) = env.world() else { return Poll::Pending };
        let world = &mut *guard;
        let Some(key) = self.key else {
            let target = parse(self.address).and_then(|(host, port)| Some((*world.names.get(host)?, port)));
            let Some((target, port)) = target else {
                return Poll::Ready(Err(unreachable_at(self.address, "unknown host")));
            };
            self.key = world.begin_connecting(env, (target, port), self.dialler.clone(), context.waker());
            return Poll::Pending;
        };
        let Some(connection) = world.network.connections.get_mut(key) else { return Poll::Pending };
        match connection.stage {
            Stage::Connecting | Stage::SynReceived => {
                world.actions.park(&mut connection.connector, context.waker());
                Poll::Pending
            }
            Stage::Open => {
                self.key = None;
                let server = connection.handshake.clone().and_then(Result::ok).map(|(server, _)| server);
                drop(guard);
                Poll::Ready(Ok(SimConn::new(env, key, 0, server)))
            }
            Stage::Refused(why) => Poll::Ready(Err(match connection.handshake {
                Some(Err(why)) => untrusted_at(self.address, why),
                _ => unreachable_at(self.address, why),
            })),
        }
    }
}

impl Drop for Connecting<'_> {
    fn drop(&mut self) {
        let Some(key) = self.key else { return };
        let Some(mut world) = self.env.world() else { return };
        let Some(connection) = world.network.connections.get_mut(key) else { return };
        let open = connection.stage == Stage::Open;
        let waker = connection.connector.take();
        connection.ends[0].alive = false;
        (connection.ends[0].sender_held, connection.ends[0].receiver_held) = (false, false);
        // Before the SYN-ACK arrives, the kernel has no peer to reset.
        if open {
            world.send_reset(key, 1);
        }
        world.remove_if_unused(key);
        drop(world);
        drop(waker);
    }
}

impl SimWorld {
    fn begin_connecting(
        &mut self,
        env: &SimProcess,
        (target, port): (NodeId, u16),
        dialler: Dialler,
        waker: &Waker,
    ) -> Option<SlabKey> {
        let after = self.on_peer_operation(env.node, OperationKind::Connect, target)?;
        let local_port = self.network.free_port(env.node).unwrap_or(EPHEMERAL_PORT_FIRST);
        let end =
            |node, alive| Endpoint { node, alive, sender_held: alive, receiver_held: alive, failure: None };
        let key = self.network.connections.insert(TcpConnection {
            ends: [end(env.node, true), end(target, false)],
            pipes: [TcpPipe::default(), TcpPipe::default()],
            stage: Stage::Connecting,
            silent: false,
            port,
            local_port,
            connector: Some(waker.clone()),
            dialler,
            handshake: None,
        });
        self.trace_connection(env.node, target, "connects", key);
        let arrival = self.arrival(env.node, target);
        self.queue.push(arrival, Scheduled::Syn(key));
        self.queue.push(self.now + self.config.network.connect_timeout_ns, Scheduled::ConnectTimeout(key));
        self.fire_all(after);
        Some(key)
    }

    /// Handles a SYN reaching its target, which may be down.
    pub(crate) fn syn(&mut self, key: SlabKey) {
        let backlog = self.config.network.backlog as usize;
        let retry = self.now + self.config.network.connect_retry_ns;
        let Some(connection) = self.network.connections.get(key) else { return };
        let (source, target) = (connection.ends[0].node, connection.ends[1].node);
        if connection.stage != Stage::Connecting || !connection.ends[0].alive {
            return;
        }
        let passes = self.network.link(source, target).is_open() && self.node(target).awake();
        if !passes {
            return self.queue.push(retry, Scheduled::Syn(key));
        }
        let port = connection.port;
        let clocks = [source, target].map(|node| WallTime(self.node(node).clock.wall(self.now)));
        let listening = self.network.listeners.get_mut(&(target, port));
        let handshake =
            listening.as_ref().map(|server| server.keyring.handshake(&connection.dialler, clocks));
        let refused = match listening {
            None => true,
            Some(_) if matches!(handshake, Some(Err(_))) => true,
            Some(listening) if listening.waiting.len() >= backlog => {
                return self.queue.push(retry, Scheduled::Syn(key));
            }
            Some(listening) => {
                listening.waiting.push_back(key);
                self.actions.wake(&mut listening.waker);
                false
            }
        };
        let Some(connection) = self.network.connections.get_mut(key) else { return };
        connection.handshake = handshake;
        if !refused {
            connection.stage = Stage::SynReceived;
            let end = &mut connection.ends[1];
            (end.alive, end.sender_held, end.receiver_held) = (true, true, true);
        }
        self.trace_connection(target, source, if refused { "refuses" } else { "accepts" }, key);
        let arrival = self.arrival(target, source);
        self.queue.push(arrival, Scheduled::SynAck { connection: key, refused });
    }

    pub(crate) fn syn_ack(&mut self, key: SlabKey, refused: bool) {
        let retry = self.now + self.config.network.connect_retry_ns;
        let Some(connection) = self.network.connections.get_mut(key) else { return };
        let (source, target) = (connection.ends[0].node, connection.ends[1].node);
        let accepted = connection.ends[1].alive;
        let waited_for =
            matches!(connection.stage, Stage::Connecting | Stage::SynReceived) && connection.ends[0].alive;
        if !self.network.link(target, source).is_open() || !self.node(source).awake() {
            if waited_for {
                self.queue.push(retry, Scheduled::SynAck { connection: key, refused });
            }
            return;
        }
        if !waited_for {
            if accepted {
                self.send_reset(key, 1);
            }
            return;
        }
        let Some(connection) = self.network.connections.get_mut(key) else { return };
        if refused || !accepted {
            connection.stage = Stage::Refused("connection refused");
            connection.ends[0].alive = false;
        } else {
            connection.stage = Stage::Open;
        }
        self.actions.wake(&mut connection.connector);
        self.trace_connection(source, target, "handshake done", key);
    }

    pub(crate) fn connect_timeout(&mut self, key: SlabKey) {
        let Some(connection) = self.network.connections.get_mut(key) else { return };
        if matches!(connection.stage, Stage::Connecting | Stage::SynReceived) {
            connection.stage = Stage::Refused("timed out");
            connection.ends[0].alive = false;
            self.actions.wake(&mut connection.connector);
        }
    }

    pub(super) fn stop_listening(&mut self, socket: (NodeId, u16)) {
        let Some(listening) = self.network.listeners.remove(&socket) else { return };
        for key in listening.waiting {
            let Some(connection) = self.network.connections.get_mut(key) else { continue };
            let end = &mut connection.ends[1];
            (end.sender_held, end.receiver_held) = (false, false);
            if std::mem::replace(&mut end.alive, false) && self.node(socket.0).awake() {
                self.send_reset(key, 0);
            }
            self.remove_if_unused(key);
        }
        if let Some(waker) = listening.waker {
            self.actions.retire(waker);
        }
    }
}

#[async_trait]
impl Listener for SimListener {
    async fn accept(&mut self) -> Result<Accepted, NetError> {
        poll_fn(|context| self.poll_accept(context)).await
    }

    fn address(&self) -> Address {
        self.address.clone()
    }
}

impl SimListener {
    fn poll_accept(&mut self, context: &mut Context<'_>) -> Poll<Result<Accepted, NetError>> {
        let mut guard = self.env.shared.lock();
        let world = &mut *guard;
        let Some(listening) = world.network.listeners.get_mut(&(self.env.node, self.port)) else {
            return Poll::Pending;
        };
        if listening.epoch != self.env.epoch || listening.serial != self.serial {
            return Poll::Pending;
        }
        while let Some(key) = listening.waiting.pop_front() {
            let Some(connection) = world.network.connections.get(key) else { continue };
            let (source, port) = (connection.ends[0].node, connection.local_port);
            let peer = Address::new(format!("{}:{port}", world.node(source).name));
            let caller = connection.handshake.clone().and_then(Result::ok).and_then(|(_, caller)| caller);
            drop(guard);
            return Poll::Ready(Ok(Accepted {
                conn: Box::new(SimConn::new(&self.env, key, 1, caller)),
                peer,
            }));
        }
        world.actions.park(&mut listening.waker, context.waker());
        Poll::Pending
    }
}

impl Drop for SimListener {
    fn drop(&mut self) {
        let mut world = self.env.shared.lock();
        let socket = (self.env.node, self.port);
        if world.network.listeners.get(&socket).is_some_and(|listening| listening.serial == self.serial) {
            world.stop_listening(socket);
        }
    }
}
