//! Which connections and calls a server must admit, what it must send, and when it must close a connection.
//!
//! The model keeps no counters. It derives each use of a capacity from the list of running calls.

use super::service::METHODS;
use crate::rpc::network::Peer;
use crate::rpc::packet::{Packet, REFUSED, claims, own_hello, zeros};
use bytes::Bytes;
use mooseng_core::env::Address;
use mooseng_core::time::Instant;
use mooseng_net::proto::rpc::{Hello, StatusCode, StatusDetail};
use mooseng_net::rpc::header::{Header, Kind};
use mooseng_net::rpc::{Call, Capacity, Extension, Incoming, REMOVED, ServerConfig};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

const EVICTABLE_AFTER: Duration = Duration::from_millis(200);
const STARVED_AFTER: Duration = Duration::from_millis(500);
const AGE_GRACE: Duration = Duration::from_secs(3_600);
pub(super) const HIGH_PRIORITY_CALLS_MAX: usize = 2_052;
const HIGH_PRIORITY_BYTES_MAX: usize = 4_096;
const ANONYMOUS: Capacity = Capacity {
    connections_max: 64,
    connection_calls_max: 4,
    calls_max: 64,
    one_way_max: 0,
    bytes_max: 1 << 20,
};

/// A principal, or `None` for an anonymous caller.
pub(super) type Who = Option<&'static str>;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Pool {
    Clients,
    Servers,
    Anonymous,
}

fn pool_of(who: Who) -> Pool {
    match who.and_then(|who| who.split_once('/')) {
        Some(("meta" | "chunk", _)) => Pool::Servers,
        Some(_) => Pool::Clients,
        None => Pool::Anonymous,
    }
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Class {
    Ordinary,
    OneWay,
    HighPriority,
}

pub(super) struct RunningCall {
    pub(super) connection: u64,
    pub(super) number: u64,
    pub(super) class: Class,
    /// Identifies the call to the driver.
    pub(super) message: Bytes,
    pub(super) bytes: usize,
    /// The shared capacity that it uses.
    pub(super) charged_to: Option<Pool>,
    deadline: Instant,
}

/// A connection before its hello.
pub(super) struct Handshake {
    pub(super) peer: Peer,
    pub(super) who: Who,
    pub(super) host: u64,
    pub(super) address: Address,
    pub(super) until: Instant,
}

pub(super) struct Connection {
    pub(super) peer: Peer,
    pub(super) pool: Pool,
    pub(super) is_trusted: bool,
    /// `None` is an arrival that ends the connection.
    pub(super) unread: VecDeque<Option<Packet>>,
    pub(super) unsent: VecDeque<Packet>,
    who: Who,
    /// Differs from `who` if the peer forwards calls.
    caller: Who,
    address: Address,
    admitted_at: Instant,
    heard_at: Instant,
}

#[derive(Default)]
pub(super) struct Model {
    pub(super) config: ServerConfig,
    pub(super) now: Instant,
    pub(super) stopped_at: Option<Instant>,
    pub(super) revoked: BTreeSet<Who>,
    pub(super) handshakes: Vec<Handshake>,
    /// In the order of their admission.
    pub(super) connections: BTreeMap<u64, Connection>,
    pub(super) calls: Vec<RunningCall>,
    /// The connections that have ended and the calls that have started since the last check.
    pub(super) closed: Vec<Peer>,
    pub(super) started: Vec<(u32, Incoming)>,
    admissions: u64,
    /// The times at which each host was refused since its last admission.
    refusals: BTreeMap<(Pool, u64), Vec<Instant>>,
}

pub(super) fn refusal(number: u64, code: StatusCode) -> Packet {
    Packet::refusal(number, &StatusDetail { code: code as i32, ..StatusDetail::default() })
}

impl Model {
    pub(super) fn new(config: ServerConfig, now: Instant) -> Self {
        Self { config, now, ..Self::default() }
    }

    pub(super) fn capacity(&self, pool: Pool) -> Capacity {
        [self.config.clients, self.config.control, ANONYMOUS][pool as usize]
    }

    pub(super) fn connection(&mut self, id: u64) -> &mut Connection {
        self.connections.get_mut(&id).expect("the connection is open")
    }

    fn calls_of(&self, id: u64) -> impl Iterator<Item = &RunningCall> {
        self.calls.iter().filter(move |call| call.connection == id)
    }

    fn is_idle(&self, id: u64) -> bool {
        self.calls_of(id).all(|call| call.class == Class::HighPriority)
    }

    pub(super) fn close(&mut self, id: u64) {
        self.calls.retain(|call| call.connection != id);
        self.closed.extend(self.connections.remove(&id).map(|connection| connection.peer));
    }

    pub(super) fn accept(&mut self, new: Handshake) {
        let ServerConfig { clients, control, handshakes_max, .. } = self.config;
        let limit = match new.who {
            Some(_) => clients.connections_max + control.connections_max + handshakes_max,
            None => 2 * ANONYMOUS.connections_max,
        };
        let open =
            self.handshakes.iter().map(|one| one.who).chain(self.connections.values().map(|one| one.who));
        if self.stopped_at.is_none() && open.filter(|who| who.is_some() == new.who.is_some()).count() < limit
        {
            self.handshakes.push(new);
        } else {
            self.closed.push(new.peer);
        }
    }

    pub(super) fn greet(&mut self, handshake: Handshake, is_compatible: bool, forwarded: Who) {
        let Handshake { mut peer, who, host, address, .. } = handshake;
        let caller = forwarded.or(who);
        let pool = pool_of(caller);
        let may_forward = who.is_some_and(|who| who.starts_with("meta/")) && pool == Pool::Clients;
        let refusal = if !is_compatible {
            // The caller finds the reason itself.
            Some("")
        } else if forwarded.is_some() && !may_forward {
            Some(REFUSED)
        } else if self.revoked.contains(&who) || self.revoked.contains(&caller) {
            Some(REMOVED)
        } else {
            (!self.take_slot(pool, host)).then_some(REFUSED)
        };
        peer.expect(Packet::hello(&Hello {
            refusal: refusal.unwrap_or("").into(),
            ..own_hello(self.config.cluster)
        }));
        if refusal.is_some() {
            return self.closed.push(peer);
        }
        let (unread, unsent, admitted_at, heard_at) = (VecDeque::new(), VecDeque::new(), self.now, self.now);
        let connection = Connection {
            peer,
            pool,
            is_trusted: true,
            unread,
            unsent,
            who,
            caller,
            address,
            admitted_at,
            heard_at,
        };
        self.admissions += 1;
        self.connections.insert(self.admissions, connection);
    }

    fn take_slot(&mut self, pool: Pool, host: u64) -> bool {
        let mut refusals = self.refusals.remove(&(pool, host)).unwrap_or_default();
        let (now, connections) = (self.now, &self.connections);
        let aged = |age: Duration| {
            connections.iter().filter(move |(_, one)| one.pool == pool && one.admitted_at + age <= now)
        };
        if aged(Duration::ZERO).count() < self.capacity(pool).connections_max {
            return true;
        }
        let idlest =
            aged(EVICTABLE_AFTER).filter(|(id, _)| self.is_idle(**id)).min_by_key(|(_, one)| one.heard_at);
        let is_starved = refusals.iter().any(|at| *at + STARVED_AFTER <= now);
        let victim = idlest.or(aged(STARVED_AFTER).next().filter(|_| is_starved)).map(|(id, _)| *id);
        if let Some(victim) = victim {
            self.close(victim);
        } else {
            refusals.push(now);
            self.refusals.insert((pool, host), refusals);
        }
        victim.is_some()
    }

    /// When the connection closes even if it is busy.
    fn closes_at(&self, connection: &Connection) -> Instant {
        let ServerConfig { drain_max, idle_max, age_max, .. } = self.config;
        match self.stopped_at {
            Some(at) => at + drain_max,
            None => (connection.heard_at + idle_max).min(connection.admitted_at + age_max + AGE_GRACE),
        }
    }

    /// A connection sets no timer for its age. The driver wakes it at these times, so that its end is predictable.
    pub(super) fn age_limits(&self, connection: &Connection) -> [Instant; 2] {
        [Duration::ZERO, AGE_GRACE].map(|grace| connection.admitted_at + self.config.age_max + grace)
    }

    /// When the server must next act on its own.
    pub(super) fn due(&self) -> Instant {
        let ends = self.connections.values().flat_map(|one| [self.closes_at(one), self.age_limits(one)[0]]);
        let deadlines =
            self.calls.iter().map(|call| call.deadline).chain(self.handshakes.iter().map(|one| one.until));
        ends.chain(deadlines).filter(|at| *at > self.now).min().unwrap_or(Instant::MAX)
    }

    /// Does everything that is due.
    pub(super) fn advance(&mut self) {
        self.closed.extend(self.handshakes.extract_if(.., |one| one.until <= self.now).map(|one| one.peer));
        self.expire();
        for id in Vec::from_iter(self.connections.keys().copied()) {
            if self.closes_at(&self.connections[&id]) <= self.now || !self.serve(id) {
                self.close(id);
            }
        }
    }

    fn expire(&mut self) {
        let mut expired: Vec<_> = self.calls.extract_if(.., |call| call.deadline <= self.now).collect();
        expired.sort_by_key(|call| call.number);
        for call in expired.iter().filter(|call| call.class != Class::OneWay) {
            self.connection(call.connection).unsent.push_back(refusal(call.number, StatusCode::Deadline));
        }
    }

    /// Reads and sends as much as possible. Returns false if the connection ends.
    fn serve(&mut self, id: u64) -> bool {
        let unsent_max = self.capacity(self.connections[&id].pool).connection_calls_max;
        loop {
            while self.connection(id).unsent.len() < unsent_max
                && let Some(arrival) = self.connection(id).unread.pop_front()
            {
                if !arrival.is_some_and(|packet| self.read(id, &packet)) {
                    return false;
                }
                self.expire();
            }
            let Connection { peer, unsent, unread, .. } = self.connection(id);
            while peer.flush()
                && let Some(packet) = unsent.pop_front()
            {
                peer.expect(packet);
            }
            let (is_flushed, must_wait) = (peer.flush(), unread.is_empty() || unsent.len() >= unsent_max);
            let is_done = match self.stopped_at {
                Some(_) => self.calls_of(id).next().is_none(),
                None => self.age_limits(&self.connections[&id])[0] <= self.now && self.is_idle(id),
            };
            if is_flushed && is_done {
                return false;
            }
            if must_wait {
                return true;
            }
        }
    }

    /// Returns false if the frame ends the connection.
    fn read(&mut self, id: u64, packet: &Packet) -> bool {
        let Header { kind, method, number, .. } = packet.header;
        let Connection { who, caller, is_trusted, .. } = self.connections[&id];
        if !is_trusted || self.revoked.contains(&who) || self.revoked.contains(&caller) {
            return false;
        }
        self.connection(id).heard_at = self.now;
        let reply = match kind {
            Kind::Ping => Some(Packet::new(Kind::Pong, 0, &[])),
            Kind::Cancel => {
                self.calls.retain(|call| (call.connection, call.number) != (id, number));
                None
            }
            _ if !METHODS[method as usize].0.admits(caller.map(claims).as_ref()) => {
                Some(refusal(number, StatusCode::Denied))
            }
            _ if self.stopped_at.is_some() => Some(refusal(number, StatusCode::Unavailable)),
            Kind::Call if self.calls_of(id).any(|call| call.number == number) => return false,
            _ => (!self.start(id, packet)).then(|| refusal(number, StatusCode::Overloaded)),
        };
        self.connection(id).unsent.extend(reply.filter(|_| kind != Kind::Notify));
        true
    }

    /// Starts a call if the limits allow it.
    fn start(&mut self, id: u64, packet: &Packet) -> bool {
        let Header { kind, method, number, time_left_micros, .. } = packet.header;
        let Connection { pool, caller, ref address, .. } = self.connections[&id];
        let (capacity, bytes) = (self.capacity(pool), packet.bytes());
        let (class, own_max, shared_max) = if kind == Kind::Notify {
            (Class::OneWay, capacity.connection_calls_max, capacity.one_way_max)
        } else if METHODS[method as usize].1 && bytes <= HIGH_PRIORITY_BYTES_MAX {
            (Class::HighPriority, HIGH_PRIORITY_CALLS_MAX, 0)
        } else {
            (Class::Ordinary, capacity.connection_calls_max, capacity.calls_max)
        };
        let own = || self.calls_of(id).filter(|call| call.class == class);
        let shared = || self.calls.iter().filter(|call| call.charged_to == Some(pool));
        let rivals = shared().filter(|call| call.class == class).count();
        let has_bytes = shared().map(|call| call.bytes).sum::<usize>() + bytes <= capacity.bytes_max;
        let charged_to = (rivals < shared_max && (has_bytes || rivals == 0)).then_some(pool);
        let may_exceed = match class {
            Class::Ordinary => own().all(|call| call.charged_to.is_some()),
            Class::OneWay => false,
            Class::HighPriority => true,
        };
        if own().count() == own_max || (charged_to.is_none() && !may_exceed) {
            return false;
        }
        let asked =
            if class == Class::OneWay { Duration::MAX } else { Duration::from_micros(time_left_micros) };
        let (deadline, message) = (self.now + asked.min(self.config.deadline_max), packet.message.clone());
        let call = Call {
            peer: address.clone(),
            who: caller.map(claims),
            deadline,
            extension: Extension::default(),
        };
        self.started
            .push((method, Incoming { call, message: message.clone(), body: zeros(packet.body_bytes) }));
        self.calls.push(RunningCall { connection: id, number, class, message, bytes, charged_to, deadline });
        true
    }
}
