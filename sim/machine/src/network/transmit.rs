//! Passes the frames of a connection through the links of its two hosts, piece by piece.
//!
//! A piece enters the sender's outgoing queue and then the receiver's incoming queue, and departs when it has left both.
//! Each direction of a connection has at most one piece that waits. A frame that need not wait costs no event here.

use super::super::node::NodeId;
use super::super::queue::Scheduled;
use super::super::slab::SlabKey;
use super::super::world::SimWorld;
use super::connection::TcpPipe;

/// TCP's least retransmission timeout.
const RETRY_NS: u64 = 200_000_000;
/// TCP's least window. A connection may have this much in a queue without waiting for a turn.
pub(super) const SMALL_BYTES_MAX: u64 = 4 << 10;
/// Pieces that follow each other within this time reach the receiver together.
const COALESCE_NS: u64 = 2_000_000;

/// Some bytes of a connection's first unsent frame.
#[derive(Clone, Copy)]
pub(super) struct Piece {
    connection: SlabKey,
    side: u8,
    source: NodeId,
    target: NodeId,
    bytes: u64,
    is_small: bool,
    /// The number of queues that it has entered, and when it leaves them.
    queues: usize,
    departure: u64,
    /// It waits for a turn at the next queue. Otherwise that queue has dropped it.
    has_turn: bool,
}

/// The state of a pipe's sender.
#[derive(Default)]
pub(super) struct Transmitter {
    is_waiting: bool,
    /// The bytes that have needed no turn, and when the first of them departs.
    small_bytes: u64,
    small_until: u64,
    /// The departure of the last piece that the receiver notices.
    noticed_at: u64,
}

impl TcpPipe {
    /// The number of packets that have passed the links.
    pub(super) fn transmitted(&self) -> usize {
        self.packets.partition_point(|packet| packet.arrival.is_some())
    }
}

impl SimWorld {
    /// Transmits a pipe's frames until a piece must wait.
    pub(super) fn transmit(&mut self, key: SlabKey, side: u8) {
        while let Some(piece) = self.next_piece(key, side) {
            if !self.pass_links(piece) {
                return;
            }
        }
    }

    /// Continues with a piece whose wait is over.
    pub(crate) fn resume_piece(&mut self, key: SlabKey) {
        let Some(piece) = self.network.pieces.remove(key) else { return };
        if piece.has_turn {
            self.network.host_link(piece.source, piece.target, piece.queues).end_wait(piece.bytes);
        }
        let Some(connection) = self.network.connections.get_mut(piece.connection) else { return };
        let pipe = &mut connection.pipes[piece.side as usize];
        pipe.transmitter.is_waiting = false;
        // A failure of the connection may have dropped the frame.
        let has_frame = pipe.packets.get(pipe.transmitted()).is_some_and(|next| next.unsent >= piece.bytes);
        if !has_frame || self.pass_links(piece) {
            self.transmit(piece.connection, piece.side);
        }
    }

    fn next_piece(&mut self, key: SlabKey, side: u8) -> Option<Piece> {
        let connection = self.network.connections.get(key)?;
        let pipe = &connection.pipes[side as usize];
        if pipe.transmitter.is_waiting || pipe.packets.back()?.arrival.is_some() {
            return None;
        }
        let packet = &pipe.packets[pipe.transmitted()];
        let (source, target) = connection.path(side);
        let sender = &pipe.transmitter;
        let small_bytes = if self.now < sender.small_until { sender.small_bytes } else { 0 };
        Some(Piece {
            connection: key,
            side,
            source,
            target,
            bytes: packet.unsent.min(self.network.piece_bytes(source, target)),
            is_small: small_bytes + packet.bytes <= SMALL_BYTES_MAX,
            queues: if self.network.is_same_host(source, target) { 2 } else { 0 },
            departure: self.now,
            has_turn: false,
        })
    }

    /// Returns false if the piece must wait.
    fn pass_links(&mut self, mut piece: Piece) -> bool {
        let now = self.now;
        while piece.queues < 2 {
            let link = self.network.host_link(piece.source, piece.target, piece.queues);
            let may_enter = std::mem::take(&mut piece.has_turn) || piece.is_small;
            if !may_enter && let Some(turn) = link.begin_wait(now, piece.bytes) {
                self.postpone(Piece { has_turn: true, ..piece }, turn);
                return false;
            }
            let Some(departure) = link.enqueue(now, piece.bytes) else {
                self.stats.dropped_pieces += 1;
                self.postpone(piece, now + RETRY_NS);
                return false;
            };
            piece.departure = piece.departure.max(departure);
            piece.queues += 1;
        }
        self.depart(piece);
        true
    }

    fn postpone(&mut self, piece: Piece, until: u64) {
        let Some(connection) = self.network.connections.get_mut(piece.connection) else { return };
        connection.pipes[piece.side as usize].transmitter.is_waiting = true;
        let key = self.network.pieces.insert(piece);
        self.queue.push(until, Scheduled::Piece(key));
    }

    /// Sets the time at which a piece arrives.
    fn depart(&mut self, piece: Piece) {
        let now = self.now;
        let Some(connection) = self.network.connections.get_mut(piece.connection) else { return };
        let pipe = &mut connection.pipes[piece.side as usize];
        let link = &mut self.network.links[piece.source.0 as usize][piece.target.0 as usize];
        let departure = piece.departure.max(link.transmit(now, piece.bytes));
        let position = pipe.transmitted();
        let sender = &mut pipe.transmitter;
        if piece.is_small {
            if now >= sender.small_until {
                sender.small_bytes = 0;
                sender.small_until = departure;
            }
            sender.small_bytes += piece.bytes;
        }
        let packet = &mut pipe.packets[position];
        if packet.unsent == packet.bytes {
            sender.noticed_at = sender.noticed_at.max(packet.sent_at);
        }
        packet.unsent -= piece.bytes;
        if packet.unsent > 0 && departure < sender.noticed_at + COALESCE_NS {
            return;
        }
        sender.noticed_at = departure;
        let arrival = departure - now + link.arrival(now, &self.config.network);
        pipe.last_arrival = arrival.max(pipe.last_arrival + 1);
        let is_next = position == pipe.arrived && packet.pieces.is_empty();
        if packet.unsent > 0 {
            packet.pieces.push_back(pipe.last_arrival);
        } else {
            packet.arrival = Some(pipe.last_arrival);
        }
        // A stalled pipe resumes only when its path recovers.
        if is_next {
            self.schedule_delivery(piece.connection, piece.side, 0);
        }
    }
}
