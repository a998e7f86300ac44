//! Packets in flight on a connection.

use bytes::Bytes;
use mooseng_core::env::{NetError, Received};
use mooseng_net::frame::{PREFIX_BYTES, decode_whole, encode_whole};
use std::collections::VecDeque;

/// The contents of a packet.
pub(super) enum PacketPayload {
    /// An unencoded frame. Encoding is a bijection, so most frames can skip it.
    Plain(Received),
    /// A frame in wire format.
    Encoded(Vec<u8>),
    /// End of stream (FIN).
    End,
}

pub(super) struct Packet {
    pub(super) sent_at: u64,
    /// The bytes that have yet to pass the links.
    pub(super) unsent: u64,
    /// When its earlier pieces arrive, and when the last one does.
    pub(super) pieces: VecDeque<u64>,
    pub(super) arrival: Option<u64>,
    pub(super) serial: u64,
    pub(super) bytes: u64,
    pub(super) payload: PacketPayload,
}

impl Packet {
    pub(super) fn new(sent_at: u64, serial: u64, bytes: u64, payload: PacketPayload) -> Self {
        Self { sent_at, unsent: bytes, pieces: VecDeque::new(), arrival: None, serial, bytes, payload }
    }

    /// When the receiver gets more of it, if that is known.
    pub(super) fn next_arrival(&self) -> Option<u64> {
        self.pieces.front().copied().or(self.arrival)
    }
}

pub(super) fn wire_bytes(head: &Bytes, body_bytes: u64) -> u64 {
    PREFIX_BYTES as u64 + head.len() as u64 + body_bytes
}

impl PacketPayload {
    /// Encodes a frame, flipping bit number `flip` if given.
    pub(super) fn encoded(received: &Received, body_checked: bool, flip: Option<u64>) -> Self {
        let mut bytes = match encode_whole(received, body_checked) {
            Ok(bytes) => bytes,
            Err(error) => unreachable!("the sizes were checked: {error}"),
        };
        if let Some(bit) = flip {
            let at = (bit / 8) as usize % bytes.len();
            bytes[at] ^= 1 << (bit % 8);
        }
        PacketPayload::Encoded(bytes)
    }

    /// Decodes the frame. Returns `None` at the end of the stream.
    pub(super) fn unpack(self) -> Result<Option<Received>, NetError> {
        match self {
            PacketPayload::Plain(received) => Ok(Some(received)),
            PacketPayload::Encoded(bytes) => Ok(Some(decode_whole(&bytes)?)),
            PacketPayload::End => Ok(None),
        }
    }
}
