//! An outgoing message, encoded once. Space is reserved in front for the RPC header, which is known only at
//! send time.

use super::header::{HEADER_BYTES, Header, TRACE_BYTES};
use bytes::{BufMut, Bytes, BytesMut};
use mooseng_core::env::FRAME_HEAD_BYTES_MAX;
use prost::Message;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Payload(BytesMut);

impl Payload {
    pub fn of<M: Message>(message: &M) -> Self {
        let mut bytes = Self::allocate(message.encoded_len());
        // Encoding fails only if the buffer is too small, and a BytesMut grows.
        message.encode_raw(&mut bytes);
        Self(bytes)
    }

    pub fn from_bytes(message: &[u8]) -> Self {
        let mut bytes = Self::allocate(message.len());
        bytes.put_slice(message);
        Self(bytes)
    }

    pub fn empty() -> Self {
        Self(Self::allocate(0))
    }

    /// Length of the RPC header plus the message.
    pub fn head_bytes(&self) -> usize {
        self.0.len()
    }

    pub fn message(&self) -> &[u8] {
        &self.0[HEADER_BYTES..]
    }

    pub fn into_head(mut self, head: &Header) -> Bytes {
        self.0[..HEADER_BYTES].copy_from_slice(&head.encode());
        self.0.freeze()
    }

    /// Like [`Self::into_head`], with a trace if the frame has space for it.
    pub(super) fn into_traced_head(mut self, mut head: Header, trace: Option<[u8; TRACE_BYTES]>) -> Bytes {
        if let Some(trace) = trace
            && self.0.len() + TRACE_BYTES <= FRAME_HEAD_BYTES_MAX
        {
            self.0.put_slice(&trace);
            head.is_traced = true;
        }
        self.into_head(&head)
    }

    fn allocate(message_bytes: usize) -> BytesMut {
        let mut bytes = BytesMut::with_capacity(HEADER_BYTES + message_bytes + TRACE_BYTES);
        bytes.put_bytes(0, HEADER_BYTES);
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::rpc::Hello;
    use crate::rpc::header::Kind;

    #[test]
    fn the_header_precedes_the_message() {
        let hello = Hello { version_oldest: 1, version_newest: 2, build: "b".into(), ..Hello::default() };
        let payload = Payload::of(&hello);
        assert_eq!(payload, Payload::from_bytes(&hello.encode_to_vec()));
        let head = Header::for_call(Kind::Reply, 7);
        let bytes = payload.into_head(&head);
        assert_eq!(Header::decode(&bytes), Ok(head));
        assert_eq!(Hello::decode(bytes.slice(HEADER_BYTES..)), Ok(hello));
    }
}
