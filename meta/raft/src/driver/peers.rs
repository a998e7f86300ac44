//! Addresses of the other replicas, and the connections to them, which all groups of a server share.

use super::RaftGroup;
use crate::Members;
use crate::handle::SILENT_AFTER;
use crate::machine::StateMachine;
use crate::members::ReplicaLiveness;
use crate::replica::{OutgoingMessage, Stepped};
use bytes::Bytes;
use mooseng_core::env::{Address, Env};
use mooseng_core::id::{GroupId, ReplicaId, ServerId};
use mooseng_core::probe;
use mooseng_core::time::Instant;
use mooseng_net::proto::raft::{RaftClient, RaftMessage, ServerCondition};
use mooseng_net::rpc::{CallError, Channels};
use protobuf::Message as _;
use raft::eraftpb::{Message, MessageType};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Buggify drops at most one in this many messages.
const LOST_ONE_IN: u64 = 7;
/// A learner counts as replaced after this many heartbeats for a newer replica, without a message for itself.
const REPLACED_AFTER_HEARTBEATS: u64 = 40;

/// The replicas a group's task knows how to reach.
pub(super) struct Peers {
    env: Env,
    channels: Channels,
    group: GroupId,
    own: ReplicaId,
    addresses: BTreeMap<ReplicaId, (Address, RaftClient)>,
    /// The addresses that the members' servers have announced. They take precedence.
    pub(super) announced: BTreeMap<ServerId, Address>,
    servers: BTreeMap<ReplicaId, ServerId>,
    /// A message came from, or was addressed to, a replica whose address is unknown.
    pub(super) saw_unknown: bool,
    unreachable: BTreeSet<ReplicaId>,
    /// When the last message of each replica arrived.
    heard: BTreeMap<ReplicaId, Instant>,
    /// When this replica was elected, or resumed after a pause. A peer's silence counts from then.
    listening_since: Instant,
    /// For how long each peer had been silent by then, not counting pauses.
    earlier_silence: BTreeMap<ReplicaId, Duration>,
    /// When this replica last learned of a new member.
    newest_member_at: Instant,
    sent: u64,
    /// The heartbeats for a newer replica of this server, since the last message for this one.
    heartbeats_for_newer: u64,
    /// The local disk is too full for the state to grow. `full_peers` have reported the same.
    pub(super) full: bool,
    full_peers: BTreeSet<ReplicaId>,
}

impl Peers {
    pub(super) fn new(env: Env, channels: Channels, group: GroupId, own: ReplicaId) -> Self {
        Self {
            env,
            channels,
            group,
            own,
            addresses: BTreeMap::new(),
            announced: BTreeMap::new(),
            servers: BTreeMap::new(),
            saw_unknown: false,
            unreachable: BTreeSet::new(),
            heard: BTreeMap::new(),
            listening_since: Instant::ZERO,
            earlier_silence: BTreeMap::new(),
            newest_member_at: Instant::ZERO,
            sent: 0,
            heartbeats_for_newer: 0,
            full: false,
            full_peers: BTreeSet::new(),
        }
    }

    pub(super) fn learn(&mut self, members: &Members) {
        for (replica, member) in members.iter() {
            let address = self.announced.get(&member.server).unwrap_or(&member.address);
            let known = self.addresses.get(&replica).is_some_and(|(known, _)| known == address);
            let known = self.servers.insert(replica, member.server) == Some(member.server) && known;
            if !known && replica != self.own {
                let client = RaftClient::new(self.channels.to_server(address, member.server));
                self.addresses.insert(replica, (address.clone(), client));
                self.newest_member_at = self.env.clock().now();
            }
        }
    }

    pub(super) fn announced(&mut self, members: &Members, server: ServerId, address: Address) {
        self.announced.retain(|server, _| members.is_on(*server));
        if members.is_on(server) && self.announced.insert(server, address.clone()) != Some(address) {
            self.learn(members);
        }
    }

    pub(super) fn address(&self, replica: ReplicaId) -> Option<Address> {
        self.addresses.get(&replica).map(|(address, _)| address.clone())
    }

    pub(super) fn client(&self, replica: ReplicaId) -> Option<RaftClient> {
        self.addresses.get(&replica).map(|(_, client)| client.clone())
    }

    pub(super) fn client_at(&self, server: &Address) -> RaftClient {
        RaftClient::new(self.channels.to(server))
    }

    pub(super) fn knows(&self, replica: ReplicaId) -> bool {
        replica == self.own || self.addresses.contains_key(&replica)
    }

    pub(super) fn knows_server(&self, server: ServerId) -> bool {
        self.servers.values().any(|known| *known == server)
    }

    /// Does `sender` speak for a replica of another server? An unknown replica passes, because it may be a new leader.
    pub(super) fn is_forged(&self, replica: ReplicaId, sender: ServerId) -> bool {
        let is_forged = self.servers.get(&replica).is_some_and(|server| *server != sender);
        if is_forged {
            probe!("a server speaks for the replica of another");
        }
        is_forged
    }

    /// Records the arrival of a message, and whether the sender's disk is full.
    pub(super) fn on_message(&mut self, replica: ReplicaId, full: bool, now: Instant) {
        self.on_contact(replica, now);
        if !full {
            self.full_peers.remove(&replica);
        } else if self.knows(replica) {
            self.full_peers.insert(replica);
        }
    }

    pub(super) fn on_contact(&mut self, replica: ReplicaId, now: Instant) {
        if self.knows(replica) {
            self.heard.insert(replica, now);
            self.earlier_silence.remove(&replica);
        }
    }

    pub(super) fn on_election(&mut self, now: Instant) {
        self.listening_since = now;
        self.earlier_silence.clear();
    }

    /// A pause counts as no peer's silence. It ends none either, or a busy leader would never replace a dead voter.
    pub(super) fn on_pause(&mut self, members: &Members, began: Instant, now: Instant) {
        let silences =
            self.last_heard(members).into_iter().map(|(replica, at)| (replica, began.since(at.min(began))));
        self.earlier_silence = silences.filter(|(_, silence)| *silence >= SILENT_AFTER).collect();
        self.listening_since = now;
    }

    /// The earliest time from which a peer's silence counts.
    fn counted_from(&self, replica: ReplicaId) -> Instant {
        let earlier = self.earlier_silence.get(&replica).map_or(0, |silence| silence.as_nanos() as u64);
        Instant::from_nanos(self.listening_since.as_nanos().saturating_sub(earlier))
    }

    pub(super) fn on_server_heartbeat(&mut self, replica: ReplicaId, at: Instant) {
        self.on_contact(replica, self.heard.get(&replica).map_or(at, |heard| at.max(*heard)));
    }

    /// When the replica was last heard, unless it is silent.
    pub(super) fn heard_recently(&self, replica: ReplicaId, now: Instant) -> Option<Instant> {
        self.heard.get(&replica).copied().filter(|at| now < *at + SILENT_AFTER)
    }

    /// Is an address still to be asked for, or to be logged?
    pub(super) fn has_news(&self, members: &Members) -> bool {
        let has_moved = |server, logged| self.announced.get(server).is_some_and(|address| address != logged);
        self.saw_unknown || members.iter().any(|(_, member)| has_moved(&member.server, &member.address))
    }

    /// A replica is alive only if it was heard after the newest member joined. Otherwise a replacement that
    /// starts right after the old server stops would become an additional voter.
    pub(super) fn liveness(&self, replica: ReplicaId, dead_after: Duration, now: Instant) -> ReplicaLiveness {
        let is_heard_since_join = self.heard.get(&replica).is_some_and(|at| *at >= self.newest_member_at);
        let is_too_early = now < self.counted_from(replica) + dead_after;
        if is_heard_since_join && self.heard_within(replica, SILENT_AFTER, now) {
            ReplicaLiveness::Alive
        } else if self.heard_within(replica, dead_after, now) || is_too_early {
            ReplicaLiveness::Silent
        } else {
            ReplicaLiveness::Dead
        }
    }

    /// Did a message of this replica arrive within the last `span`?
    pub(super) fn heard_within(&self, replica: ReplicaId, span: Duration, now: Instant) -> bool {
        self.heard.get(&replica).is_some_and(|at| now < *at + span)
    }

    /// The time from which each other member's silence counts. A member without any message may be the newest one.
    pub(super) fn last_heard(&self, members: &Members) -> BTreeMap<ReplicaId, Instant> {
        let others = members.iter().map(|(replica, _)| replica).filter(|replica| *replica != self.own);
        let heard = |replica| self.heard.get(&replica).copied().unwrap_or(self.newest_member_at);
        others.map(|replica| (replica, heard(replica).max(self.counted_from(replica)))).collect()
    }

    /// Has this replica reported a full disk?
    pub(super) fn is_full(&self, replica: ReplicaId) -> bool {
        self.full_peers.contains(&replica)
    }

    /// All replicas with a known address.
    pub(super) fn all(&self) -> Vec<ReplicaId> {
        self.addresses.keys().copied().collect()
    }

    fn send(&mut self, envelope: OutgoingMessage, condition: ServerCondition) {
        let OutgoingMessage { target, message, sent, echo } = envelope;
        let Some((_, client)) = self.addresses.get(&target) else {
            self.saw_unknown = true;
            return;
        };
        // Drop only a few messages, so that the group still makes progress.
        self.sent += 1;
        if self.sent.is_multiple_of(LOST_ONE_IN) && self.env.buggify("raft message lost") {
            return;
        }
        // Encoding fails only on a broken buffer.
        let Ok(payload) = message.write_to_bytes() else { return };
        let message = RaftMessage {
            group: self.group.0,
            source: self.own.0,
            target: target.0,
            payload: Bytes::from(payload),
            sent,
            echo,
            full: self.full,
            condition: Some(condition),
        };
        if let Err(CallError::Unreachable(_) | CallError::Overloaded) = client.step(&message) {
            self.unreachable.insert(target);
        }
    }
}

impl<M: StateMachine> RaftGroup<M> {
    pub(super) fn send(&mut self, envelopes: Vec<OutgoingMessage>) {
        let condition = self.conditions.lock().own();
        for envelope in envelopes {
            if let Some(promise) = envelope.promise(self.replica.group(), self.replica.id()) {
                self.env.note(promise);
            }
            self.peers.send(envelope, condition);
        }
    }

    /// Reports failed sends to the replica. A leader then probes those followers instead of streaming to
    /// them.
    pub(super) fn report_unreachable(&mut self) {
        if self.peers.unreachable.is_empty() {
            return;
        }
        let now = self.now();
        for replica in std::mem::take(&mut self.peers.unreachable) {
            if self.replica.leads().is_some() {
                self.replica.unreachable(replica, now);
            }
        }
    }

    /// If the journal loses a fence record, the server runs a learner that the group has replaced. A leader sends
    /// heartbeats to all members, so they then arrive only for the replacement.
    ///
    /// In groups other than the root, the server finds removed replicas in the leaders' reports.
    fn fence_if_replaced(&mut self, message: &Message) {
        let own = self.replica.id();
        if message.to == own.0 {
            self.peers.heartbeats_for_newer = 0;
        } else if message.to > own.0 && message.get_msg_type() == MessageType::MsgHeartbeat {
            self.peers.heartbeats_for_newer += 1;
            let is_root_learner = self.replica.group() == GroupId::ROOT && !self.replica.members().votes(own);
            if is_root_learner && self.peers.heartbeats_for_newer >= REPLACED_AFTER_HEARTBEATS {
                self.fence(format!("the group has replaced it with {}", ReplicaId(message.to)));
            }
        }
    }

    pub(super) fn step(&mut self, message: Message, sent: u64, echo: u64, now: Instant) {
        self.peers.saw_unknown |= !self.peers.knows(ReplicaId(message.from));
        self.fence_if_replaced(&message);
        match self.replica.step(message, sent, echo, now) {
            Ok(Stepped::Accepted) => {}
            Ok(Stepped::Fetch(fetch)) => self.fetch(fetch),
            Err(_) => {
                probe!("raft message refused");
            }
        }
    }
}
