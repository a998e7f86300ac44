//! The sender and receiver halves of a connection, as tasks use them.

use super::super::env::SimProcess;
use super::super::node::NodeId;
use super::super::observe::SimEvent;
use super::super::queue::Scheduled;
use super::super::slab::SlabKey;
use super::super::trace::Tag;
use super::super::trigger::OperationKind;
use super::super::world::SimWorld;
use super::packet::{Packet, PacketPayload, wire_bytes};
use bytes::Bytes;
use mooseng_core::env::{
    Arrival, Body, Conn, FRAME_BODY_BYTES_MAX, FRAME_HEAD_BYTES_MAX, Frame, FrameReceiver, FrameSender,
    NetError, Received, async_trait,
};
use mooseng_core::identity::{Claims, Trust};
use mooseng_core::random::Rng;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

/// A process's handle to one side of a connection.
#[derive(Clone)]
struct Socket {
    env: SimProcess,
    key: SlabKey,
    side: u8,
}

pub(super) struct SimConn {
    sender: SimSender,
    receiver: SimReceiver,
    who: Option<Claims>,
    trust: Trust,
}

pub(super) struct SimSender(Socket);

pub(super) struct SimReceiver(Socket);

fn closed(what: &str) -> NetError {
    NetError::Closed { what: what.into() }
}

impl SimConn {
    pub(super) fn new(env: &SimProcess, key: SlabKey, side: u8, who: Option<Claims>) -> Self {
        let socket = Socket { env: env.clone(), key, side };
        let trust = env.keyring(&env.shared.lock()).trust();
        Self { sender: SimSender(socket.clone()), receiver: SimReceiver(socket), who, trust }
    }
}

impl Conn for SimConn {
    fn who(&self) -> Option<&Claims> {
        self.who.as_ref()
    }

    fn trust(&self) -> Trust {
        self.trust.clone()
    }

    fn split(self: Box<Self>) -> (Box<dyn FrameSender>, Box<dyn FrameReceiver>) {
        (Box::new(self.sender), Box::new(self.receiver))
    }
}

#[async_trait]
impl FrameSender for SimSender {
    async fn send(&mut self, frame: Frame) -> Result<(), NetError> {
        Sending { socket: &self.0, frame: Some(frame), waited: false }.await
    }
}

/// The future of one `send`.
struct Sending<'a> {
    socket: &'a Socket,
    frame: Option<Frame>,
    waited: bool,
}

impl Future for Sending<'_> {
    type Output = Result<(), NetError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = &mut *self;
        let Some(frame) = &this.frame else { return Poll::Pending };
        let done = this.socket.poll_send(frame, context.waker());
        this.waited = done.is_pending();
        if done.is_ready() {
            this.frame = None;
        }
        done
    }
}

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        if self.waited {
            self.socket.abort("a send was dropped midway");
        }
    }
}

impl Socket {
    fn poll_send(&self, frame: &Frame, waker: &Waker) -> Poll<Result<(), NetError>> {
        let (head, body) = (frame.head.len(), frame.body.len());
        if head > FRAME_HEAD_BYTES_MAX || body > FRAME_BODY_BYTES_MAX as u64 {
            let what = format!("a header of {head} bytes and a body of {body} bytes");
            return Poll::Ready(Err(NetError::TooLarge { what }));
        }
        let (key, side) = (self.key, self.side as usize);
        let Some(mut guard) = self.env.world() else { return Poll::Pending };
        let world = &mut *guard;
        let window = world.config.network.window_bytes;
        let Some(connection) = world.network.connections.get_mut(key) else {
            return Poll::Ready(Err(closed("the connection no longer exists")));
        };
        if let Some(why) = connection.ends[side].failure {
            return Poll::Ready(Err(closed(why)));
        }
        let bytes = wire_bytes(&frame.head, body);
        let pipe = &mut connection.pipes[side];
        if pipe.bytes > 0 && pipe.bytes + bytes > window {
            world.actions.park(&mut pipe.sender, waker);
            return Poll::Pending;
        }
        let target = connection.ends[1 - side].node;
        let Some(after) = world.on_peer_operation(self.env.node, OperationKind::Send, target) else {
            return Poll::Pending;
        };
        let sent = world.send(self, target, frame, bytes);
        world.fire_all(after);
        Poll::Ready(sent)
    }

    /// Aborts the connection on both sides.
    fn abort(&self, why: &'static str) {
        if let Some(mut world) = self.env.world() {
            world.note_broken_transfer(self.key, self.side);
            world.fail_end(self.key, self.side, why);
            if let Some(connection) = world.network.connections.get_mut(self.key) {
                let pipe = &mut connection.pipes[1 - self.side as usize];
                pipe.packets.clear();
                pipe.arrived = 0;
                pipe.has_new_bytes = false;
            }
            world.send_reset(self.key, 1 - self.side);
        }
    }
}

impl SimWorld {
    fn send(&mut self, socket: &Socket, target: NodeId, frame: &Frame, bytes: u64) -> Result<(), NetError> {
        let (key, side, source, now) = (socket.key, socket.side, socket.env.node, self.now);
        let body = match &frame.body {
            Body::Empty => Bytes::new(),
            Body::Bytes(bytes) | Body::Checksummed(bytes) => bytes.clone(),
            Body::Extent(extent) => match self.read_extent(extent.downcast()) {
                Ok(bytes) => bytes,
                Err(error) => {
                    // The header already announced a body that cannot be sent.
                    self.fail_end(key, side, "cannot read the frame body");
                    self.send_reset(key, 1 - side);
                    return Err(closed(&error.to_string()));
                }
            },
        };
        let received = Received { head: frame.head.clone(), body };
        let body_checked = !matches!(frame.body, Body::Checksummed(_) | Body::Extent(_));
        let payload = self.payload(source, target, received, body_checked);
        let config = &self.config.network;
        let link = &mut self.network.links[source.0 as usize][target.0 as usize];
        if config.reset_ppm > 0 && link.rng(now).chance(config.reset_ppm) {
            self.stats.struck("reset");
            let arrival = link.arrival(now, config);
            self.queue.push(arrival, Scheduled::Reset { connection: key, side: 0 });
            self.queue.push(arrival, Scheduled::Reset { connection: key, side: 1 });
        }
        let serial = link.next_serial();
        self.stats.frames += 1;
        self.stats.frame_bytes += bytes;
        self.push_packet(key, side, Packet::new(now, serial, bytes, payload));
        let line = || SimEvent::Sent { target, serial, bytes };
        self.trace.absorb(Tag::Sent, now, Some(source), [serial, bytes << 32 | u64::from(target.0)], line);
        Ok(())
    }

    fn push_packet(&mut self, key: SlabKey, side: u8, packet: Packet) {
        let Some(connection) = self.network.connections.get_mut(key) else { return };
        let pipe = &mut connection.pipes[side as usize];
        pipe.bytes += packet.bytes;
        pipe.packets.push_back(packet);
        self.transmit(key, side);
    }

    /// Builds a frame's payload. Most frames stay unencoded, some are encoded, and a few of those are
    /// corrupted.
    fn payload(
        &mut self,
        source: NodeId,
        target: NodeId,
        mut received: Received,
        body_checked: bool,
    ) -> PacketPayload {
        let now = self.now;
        if self.network.link_mut(source, target).malformed_frames > 0 {
            received.head = self.malformed_header(source, target, received.head.len());
        }
        let (one_in, ppm) = (self.config.network.encode_one_in, self.config.network.corrupt_ppm);
        let link = self.network.link_mut(source, target);
        let draw = link.rng(now).word();
        let flipped = link.corrupt_frames > 0 || (ppm > 0 && link.rng(now).chance(ppm));
        if flipped {
            link.corrupt_frames = link.corrupt_frames.saturating_sub(1);
            let bit = link.rng(now).word();
            let bits = 8 * wire_bytes(&received.head, received.body.len() as u64);
            self.stats.frames_encoded += 1;
            self.struck(source, "corrupt", format!("a frame to n{}", target.0));
            return PacketPayload::encoded(&received, body_checked, Some(bit % bits));
        }
        if one_in > 0 && draw.is_multiple_of(u64::from(one_in)) {
            self.stats.frames_encoded += 1;
            return PacketPayload::encoded(&received, body_checked, None);
        }
        PacketPayload::Plain(received)
    }

    /// Generates a random header. Half of them start with a valid prefix, so that parsing gets further.
    fn malformed_header(&mut self, source: NodeId, target: NodeId, bytes: usize) -> Bytes {
        self.struck(source, "malformed", format!("a frame to n{}", target.0));
        let now = self.now;
        let link = self.network.link_mut(source, target);
        link.malformed_frames -= 1;
        let rng = link.rng(now);
        let mut head: Vec<u8> = (0..bytes).map(|_| rng.word() as u8).collect();
        if let Some([kind, zeros @ ..]) = head.first_chunk_mut::<4>()
            && rng.chance(500_000)
        {
            (*kind, *zeros) = (*kind % 8 + 1, [0; 3]);
        }
        head.into()
    }
}

impl Drop for SimSender {
    fn drop(&mut self) {
        let socket = &self.0;
        let Some(mut world) = socket.env.world() else { return };
        let now = world.now;
        let Some(connection) = world.network.connections.get_mut(socket.key) else { return };
        let end = &mut connection.ends[socket.side as usize];
        end.sender_held = false;
        let (alive, source) = (end.alive, end.node);
        let target = connection.ends[1 - socket.side as usize].node;
        if alive {
            let serial = world.network.link_mut(source, target).next_serial();
            let packet = Packet::new(now, serial, 0, PacketPayload::End);
            world.push_packet(socket.key, socket.side, packet);
        }
        world.close_if_unheld(socket.key, socket.side);
    }
}

#[async_trait]
impl FrameReceiver for SimReceiver {
    async fn next(&mut self) -> Result<Arrival, NetError> {
        poll_fn(|context| self.poll_recv(context)).await
    }
}

impl SimReceiver {
    fn poll_recv(&mut self, context: &mut Context<'_>) -> Poll<Result<Arrival, NetError>> {
        let socket = &self.0;
        let Some(mut guard) = socket.env.world() else { return Poll::Pending };
        let world = &mut *guard;
        let from = 1 - socket.side;
        let Some(connection) = world.network.connections.get_mut(socket.key) else {
            return Poll::Ready(Err(closed("the connection no longer exists")));
        };
        let source = connection.ends[from as usize].node;
        let failure = connection.ends[socket.side as usize].failure;
        let pipe = &mut connection.pipes[from as usize];
        if pipe.ended {
            return Poll::Ready(Ok(Arrival::End));
        }
        if pipe.arrived == 0 {
            if let Some(why) = failure {
                return Poll::Ready(Err(closed(why)));
            }
            if std::mem::take(&mut pipe.has_new_bytes) {
                return Poll::Ready(Ok(Arrival::Bytes));
            }
            world.actions.park(&mut pipe.receiver, context.waker());
            return Poll::Pending;
        }
        let Some(after) = world.on_peer_operation(socket.env.node, OperationKind::Receive, source) else {
            return Poll::Pending;
        };
        world.fire_all(after);
        if !world.is_alive(socket.env.node, socket.env.epoch) {
            return Poll::Pending;
        }
        let Some(packet) = world.take_packet(socket.key, from) else { return Poll::Pending };
        let found = packet.payload.unpack();
        drop(guard);
        if found.is_err() {
            socket.abort("the peer sent a malformed frame");
        }
        Poll::Ready(found.map(Arrival::from))
    }
}

impl SimWorld {
    fn take_packet(&mut self, key: SlabKey, side: u8) -> Option<Packet> {
        let connection = self.network.connections.get_mut(key)?;
        let pipe = &mut connection.pipes[side as usize];
        let packet = if pipe.arrived > 0 { pipe.packets.pop_front() } else { None }?;
        pipe.arrived -= 1;
        pipe.bytes -= packet.bytes;
        pipe.ended |= matches!(packet.payload, PacketPayload::End);
        self.give_credit(key, side);
        Some(packet)
    }
}

impl Drop for SimReceiver {
    fn drop(&mut self) {
        let socket = &self.0;
        let Some(mut world) = socket.env.world() else { return };
        let Some(connection) = world.network.connections.get_mut(socket.key) else { return };
        connection.ends[socket.side as usize].receiver_held = false;
        world.close_if_unheld(socket.key, socket.side);
    }
}
