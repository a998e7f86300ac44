//! Kernel state of a connection: two endpoints and one pipe per direction. The kernels retransmit packets
//! lost on a cut link, time out without acknowledgements, and reply with a reset to packets for unknown
//! connections.

use super::super::node::NodeId;
use super::super::observe::SimEvent;
use super::super::queue::Scheduled;
use super::super::slab::SlabKey;
use super::super::trace::{Tag, text_hash};
use super::super::world::SimWorld;
use super::packet::{Packet, PacketPayload};
use super::transmit::{SMALL_BYTES_MAX, Transmitter};
use mooseng_core::identity::Claims;
use mooseng_core::identity::records::Dialler;
use mooseng_core::random::Rng;
use std::collections::VecDeque;
use std::task::Waker;

/// One side of a connection.
pub(super) struct Endpoint {
    pub(super) node: NodeId,
    /// Whether this side's kernel still has the connection.
    pub(super) alive: bool,
    /// Which halves the process still holds.
    pub(super) sender_held: bool,
    pub(super) receiver_held: bool,
    /// Why the connection failed, as this end sees it.
    pub(super) failure: Option<&'static str>,
}

/// The ordered packets of one direction.
#[derive(Default)]
pub(super) struct TcpPipe {
    /// The first `arrived` packets are ready to be received. The rest are in flight.
    pub(super) packets: VecDeque<Packet>,
    pub(super) arrived: usize,
    /// More of an incomplete frame has arrived since the receiver last looked.
    pub(super) has_new_bytes: bool,
    pub(super) transmitter: Transmitter,
    /// Total size of `packets`.
    pub(super) bytes: u64,
    pub(super) last_arrival: u64,
    /// Whether the next delivery is scheduled. `delivery_id` identifies its queue entry.
    pub(super) scheduled: bool,
    pub(super) delivery_id: u16,
    /// Whether the sender is missing acknowledgements. `timeout_id` identifies the scheduled timeout.
    pub(super) unacked: bool,
    pub(super) timeout_id: u16,
    /// The end of the stream was received.
    pub(super) ended: bool,
    pub(super) receiver: Option<Waker>,
    pub(super) sender: Option<Waker>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Stage {
    Connecting,
    /// The peer queued the connection, and its SYN-ACK is in flight.
    SynReceived,
    Open,
    Refused(&'static str),
}

pub(crate) struct TcpConnection {
    pub(super) ends: [Endpoint; 2],
    /// Indexed by the sending side.
    pub(super) pipes: [TcpPipe; 2],
    pub(super) stage: Stage,
    /// If set, an endpoint that lost the connection drops packets without sending a reset.
    pub(super) silent: bool,
    pub(super) port: u16,
    pub(super) local_port: u16,
    pub(super) connector: Option<Waker>,
    pub(super) dialler: Dialler,
    /// Once the server has seen the connection: its claims and the caller's, or why the handshake failed.
    pub(super) handshake: Option<Result<(Claims, Option<Claims>), &'static str>>,
}

impl TcpConnection {
    pub(super) fn path(&self, side: u8) -> (NodeId, NodeId) {
        (self.ends[side as usize].node, self.ends[1 - side as usize].node)
    }

    fn is_between(&self, one: NodeId, other: NodeId) -> bool {
        let nodes = (self.ends[0].node, self.ends[1].node);
        nodes == (one, other) || nodes == (other, one)
    }
}

impl SimWorld {
    pub(super) fn trace_connection(&mut self, node: NodeId, peer: NodeId, what: &'static str, key: SlabKey) {
        let details = [u64::from(key.index) << 32 | u64::from(peer.0), text_hash(format_args!("{what}"))];
        let line = || SimEvent::Connection { what, peer };
        self.trace.absorb(Tag::Connection, self.now, Some(node), details, line);
    }

    /// Arrival time at `target` of a small packet that leaves `source` now, ignoring loss. It waits in the queues.
    pub(super) fn arrival(&mut self, source: NodeId, target: NodeId) -> u64 {
        let (now, config) = (self.now, &self.config.network);
        let delay_ns = self.network.delay_ns(source, target, now);
        self.network.links[source.0 as usize][target.0 as usize].arrival(now, config) + delay_ns
    }

    /// Schedules a pipe's next delivery, unless there is none or it is already scheduled.
    pub(super) fn schedule_delivery(&mut self, key: SlabKey, side: u8, not_before: u64) {
        let Some(connection) = self.network.connections.get_mut(key) else { return };
        let pipe = &mut connection.pipes[side as usize];
        if pipe.scheduled {
            return;
        }
        let Some(next) = pipe.packets.get(pipe.arrived).and_then(Packet::next_arrival) else { return };
        pipe.scheduled = true;
        pipe.delivery_id = pipe.delivery_id.wrapping_add(1);
        let (time, delivery_id) = (next.max(not_before), pipe.delivery_id);
        self.queue.push(time, Scheduled::Deliver { connection: key, side, delivery_id });
    }

    pub(crate) fn deliver(&mut self, key: SlabKey, side: u8, delivery_id: u16) {
        let Some(connection) = self.network.connections.get_mut(key) else { return };
        let (source, target) = connection.path(side);
        let pipe = &mut connection.pipes[side as usize];
        if !pipe.scheduled || pipe.delivery_id != delivery_id {
            return;
        }
        pipe.scheduled = false;
        let link = &self.network.links[source.0 as usize][target.0 as usize];
        let (cut, clogged) = (link.cuts > 0, link.clogs > 0);
        let ack_lost = self.network.links[target.0 as usize][source.0 as usize].cuts > 0;
        let bytes = pipe.packets.get(pipe.arrived).map_or(0, |packet| packet.bytes);
        let is_too_large = link.frame_bytes_max.is_some_and(|max| bytes > max);
        if cut || is_too_large || !self.nodes[target.0 as usize].awake() {
            return self.start_ack_timeout(key, side);
        }
        if clogged {
            return;
        }
        if ack_lost {
            self.start_ack_timeout(key, side);
        }
        let Some(connection) = self.network.connections.get_mut(key) else { return };
        if !connection.ends[1 - side as usize].alive {
            let pipe = &mut connection.pipes[side as usize];
            pipe.packets.truncate(pipe.arrived);
            return self.reply_with_reset(key, side);
        }
        let pipe = &mut connection.pipes[side as usize];
        let Some(packet) = pipe.packets.get_mut(pipe.arrived) else { return };
        if packet.next_arrival().is_none() {
            return;
        }
        pipe.has_new_bytes = packet.pieces.pop_front().is_some();
        pipe.arrived += usize::from(!pipe.has_new_bytes);
        let serial = packet.serial;
        let next = pipe.packets.get(pipe.arrived).and_then(Packet::next_arrival);
        if let Some(time) = next {
            pipe.scheduled = true;
            pipe.delivery_id = pipe.delivery_id.wrapping_add(1);
            let what = Scheduled::Deliver { connection: key, side, delivery_id: pipe.delivery_id };
            self.queue.push(time.max(self.now), what);
        }
        self.actions.wake(&mut pipe.receiver);
        if pipe.has_new_bytes {
            return;
        }
        let details = [serial, u64::from(key.index)];
        let line = || SimEvent::Delivered { source, serial };
        self.trace.absorb(Tag::Delivered, self.now, Some(target), details, line);
    }

    /// Starts the timeout after which `side` aborts the connection for lack of acknowledgements.
    fn start_ack_timeout(&mut self, key: SlabKey, side: u8) {
        let timeout = self.config.network.silence_timeout_ns;
        let Some(connection) = self.network.connections.get_mut(key) else { return };
        let pipe = &mut connection.pipes[side as usize];
        if pipe.unacked || !connection.ends[side as usize].alive {
            return;
        }
        pipe.unacked = true;
        pipe.timeout_id = pipe.timeout_id.wrapping_add(1);
        let timeout_id = pipe.timeout_id;
        self.queue.push(self.now + timeout, Scheduled::AckTimeout { connection: key, side, timeout_id });
    }

    pub(crate) fn ack_timeout(&mut self, key: SlabKey, side: u8, timeout_id: u16) {
        let Some(connection) = self.network.connections.get(key) else { return };
        let pipe = &connection.pipes[side as usize];
        if pipe.unacked && pipe.timeout_id == timeout_id {
            self.fail_end(key, side, "the peer stopped responding");
        }
    }

    /// Replies with a reset, if possible, to a packet for a connection that the peer no longer has.
    fn reply_with_reset(&mut self, key: SlabKey, side: u8) {
        let Some(connection) = self.network.connections.get(key) else { return };
        let (source, target) = connection.path(side);
        if connection.silent || !self.network.link(target, source).is_open() {
            return self.start_ack_timeout(key, side);
        }
        let arrival = self.arrival(target, source);
        self.queue.push(arrival, Scheduled::Reset { connection: key, side });
    }

    /// Sends a reset to `side` from the other endpoint.
    pub(super) fn send_reset(&mut self, key: SlabKey, side: u8) {
        let Some(connection) = self.network.connections.get(key) else { return };
        let (source, target) = connection.path(1 - side);
        if self.network.link(source, target).is_open() {
            let arrival = self.arrival(source, target);
            self.queue.push(arrival, Scheduled::Reset { connection: key, side });
        }
    }

    pub(crate) fn reset_arrives(&mut self, key: SlabKey, side: u8) {
        let Some(connection) = self.network.connections.get(key) else { return };
        if connection.ends[side as usize].alive {
            self.fail_end(key, side, "reset by peer");
        }
    }

    /// Fails the connection on one side. Packets that already arrived can still be received.
    pub(super) fn fail_end(&mut self, key: SlabKey, side: u8, why: &'static str) {
        let Some(connection) = self.network.connections.get_mut(key) else { return };
        let end = &mut connection.ends[side as usize];
        end.alive = false;
        end.failure.get_or_insert(why);
        let (node, peer) = connection.path(side);
        let [first, second] = &mut connection.pipes;
        let (out, back) = if side == 0 { (first, second) } else { (second, first) };
        out.packets.truncate(out.arrived);
        out.scheduled = false;
        out.unacked = false;
        back.packets.truncate(back.arrived);
        back.scheduled = false;
        self.actions.wake(&mut out.sender);
        self.actions.wake(&mut back.receiver);
        self.trace_connection(node, peer, why, key);
        self.remove_if_unused(key);
    }

    /// Removes a connection that neither kernel nor process uses any more.
    pub(super) fn remove_if_unused(&mut self, key: SlabKey) {
        let Some(connection) = self.network.connections.get(key) else { return };
        let idle = |end: &Endpoint| !end.alive && !end.sender_held && !end.receiver_held;
        if !connection.ends.iter().all(idle) || connection.connector.is_some() {
            return;
        }
        if let Some(connection) = self.network.connections.remove(key) {
            for pipe in connection.pipes {
                pipe.receiver.into_iter().chain(pipe.sender).for_each(|waker| self.actions.retire(waker));
            }
        }
    }

    pub(crate) fn credit(&mut self, key: SlabKey, side: u8) {
        let Some(connection) = self.network.connections.get_mut(key) else { return };
        let (source, target) = connection.path(side);
        if self.network.links[target.0 as usize][source.0 as usize].is_open() {
            let pipe = &mut connection.pipes[side as usize];
            self.actions.wake(&mut pipe.sender);
        }
    }

    /// Sends a window update to a blocked sender after the peer has read a packet.
    pub(super) fn give_credit(&mut self, key: SlabKey, side: u8) {
        let Some(connection) = self.network.connections.get(key) else { return };
        if connection.pipes[side as usize].sender.is_some() {
            let (source, target) = connection.path(side);
            let arrival = self.arrival(target, source);
            self.queue.push(arrival, Scheduled::Credit { connection: key, side });
        }
    }

    /// Closes an endpoint if both its halves were dropped. Unread data causes a reset.
    pub(super) fn close_if_unheld(&mut self, key: SlabKey, side: u8) {
        let Some(connection) = self.network.connections.get_mut(key) else { return };
        let end = &mut connection.ends[side as usize];
        if end.sender_held || end.receiver_held || !end.alive {
            return self.remove_if_unused(key);
        }
        end.alive = false;
        let incoming = &connection.pipes[1 - side as usize];
        let has_unread = incoming.arrived > 0
            && incoming.packets.iter().any(|packet| !matches!(packet.payload, PacketPayload::End));
        let (node, peer) = connection.path(side);
        self.note_broken_transfer(key, side);
        self.trace_connection(node, peer, "closed", key);
        if has_unread {
            self.send_reset(key, 1 - side);
        }
        self.remove_if_unused(key);
    }

    /// Records that `side` gives up a connection, if that has bulk data on their way.
    pub(super) fn note_broken_transfer(&mut self, key: SlabKey, side: u8) {
        let Some(connection) = self.network.connections.get(key) else { return };
        let in_flight = connection.pipes.iter().flat_map(|pipe| pipe.packets.iter().skip(pipe.arrived));
        if in_flight.map(|packet| packet.bytes).sum::<u64>() > SMALL_BYTES_MAX {
            self.network.broken_transfer = Some(connection.path(side));
        }
    }

    /// Closes the sockets of a stopped process. Its kernel resets the connections. After a power cut they are
    /// left half open instead, and packets not yet transmitted are lost.
    pub(crate) fn stop_sockets(&mut self, node: NodeId, power: bool) {
        for key in self.network.connections.keys() {
            for side in 0..2_u8 {
                let Some(connection) = self.network.connections.get_mut(key) else { continue };
                if connection.ends[side as usize].node == node {
                    self.stop_end(key, side, power);
                }
            }
        }
        let ports: Vec<(NodeId, u16)> =
            self.network.listeners.keys().filter(|(of, _)| *of == node).copied().collect();
        for port in ports {
            self.stop_listening(port);
        }
    }

    fn stop_end(&mut self, key: SlabKey, side: u8, power: bool) {
        let now = self.now;
        let Some(connection) = self.network.connections.get_mut(key) else { return };
        let (source, target) = connection.path(side);
        let end = &mut connection.ends[side as usize];
        let was_alive = std::mem::replace(&mut end.alive, false);
        (end.sender_held, end.receiver_held) = (false, false);
        if side == 0
            && let Some(waker) = connection.connector.take()
        {
            self.actions.retire(waker);
        }
        let [first, second] = &mut connection.pipes;
        let (out, back) = if side == 0 { (first, second) } else { (second, first) };
        for waker in [out.sender.take(), back.receiver.take()].into_iter().flatten() {
            self.actions.retire(waker);
        }
        if power && was_alive {
            let link = &mut self.network.links[source.0 as usize][target.0 as usize];
            let in_flight = out.transmitted() - out.arrived;
            let left = if link.is_open() { link.rng(now).below(in_flight as u64 + 1) as usize } else { 0 };
            out.packets.truncate(out.arrived + left);
            out.unacked = false;
        } else if was_alive {
            self.send_reset(key, 1 - side);
        }
        self.remove_if_unused(key);
    }

    /// Resumes the connections between two hosts after a link or host recovers. Retransmits lost packets
    /// after a short delay and cancels acknowledgement timeouts.
    pub(crate) fn resume_path(&mut self, one: NodeId, other: NodeId) {
        self.resume_connections(|connection| connection.is_between(one, other));
    }

    /// As [`SimWorld::resume_path`], for all paths of a node.
    pub(crate) fn resume_network(&mut self, node: NodeId) {
        self.resume_connections(|connection| connection.ends.iter().any(|end| end.node == node));
    }

    fn resume_connections(&mut self, which: impl Fn(&TcpConnection) -> bool) {
        let now = self.now;
        for key in self.network.connections.keys_where(which) {
            for side in 0..2_u8 {
                let Some(connection) = self.network.connections.get_mut(key) else { continue };
                let (source, target) = connection.path(side);
                let pipe = &mut connection.pipes[side as usize];
                pipe.unacked = false;
                let blocked = pipe.sender.is_some();
                // Retransmission timers have backed off meanwhile.
                let wait = self.network.link_mut(source, target).rng(now).below(200_000_000);
                self.schedule_delivery(key, side, now + wait);
                if blocked {
                    self.queue.push(now + wait, Scheduled::Credit { connection: key, side });
                }
            }
        }
    }

    fn between(&self, one: NodeId, other: NodeId) -> Vec<SlabKey> {
        self.network
            .connections
            .keys_where(|connection| connection.is_between(one, other) && connection.stage == Stage::Open)
    }

    /// Resets every connection between two hosts. Returns false if there was none.
    pub(crate) fn reset_between(&mut self, one: NodeId, other: NodeId) -> bool {
        let keys = self.between(one, other);
        for key in &keys {
            self.fail_end(*key, 0, "the connection was lost");
            self.fail_end(*key, 1, "the connection was lost");
        }
        !keys.is_empty()
    }

    /// Drops `node`'s side of every connection to `peer`, without notifying `peer`. Returns false if there
    /// was none.
    pub(crate) fn half_open_between(&mut self, node: NodeId, peer: NodeId, silent: bool) -> bool {
        let keys = self.between(node, peer);
        for key in &keys {
            let Some(connection) = self.network.connections.get_mut(*key) else { continue };
            let side = u8::from(connection.ends[0].node != node);
            if !connection.ends[side as usize].alive {
                continue;
            }
            connection.silent = silent;
            // Preserve the peer's in-flight packets: they will arrive for an unknown connection.
            let incoming = &mut connection.pipes[1 - side as usize];
            let in_flight = incoming.packets.split_off(incoming.arrived);
            let scheduled = std::mem::take(&mut incoming.scheduled);
            self.fail_end(*key, side, "the connection state was lost");
            if let Some(connection) = self.network.connections.get_mut(*key) {
                let incoming = &mut connection.pipes[1 - side as usize];
                incoming.packets.extend(in_flight);
                incoming.scheduled = scheduled;
            }
        }
        !keys.is_empty()
    }
}
