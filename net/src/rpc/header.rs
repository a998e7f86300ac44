//! The RPC header that precedes every message: the kind of frame and the call it belongs to.
//!
//! ```text
//!  0      1        2       4        8                    16                 24
//! +------+--------+-------+--------+--------------------+------------------+---------+-----------------+
//! | kind | traced | zeros | method | number of the call | time left, in µs | message | trace, 16 bytes |
//! +------+--------+-------+--------+--------------------+------------------+---------+-----------------+
//! ```
//!
//! The trace is present if `traced` is 1. In a call it is the trace ID, and in the reply to that the server's times.
//! A traced refusal has no message and ends no call: it brings the times of a call that the server has aborted.
//!
//! Numbers are little-endian; unused fields are zero. The caller numbers its calls from 1 and never reuses a
//! number on a connection. The deadline is sent as the remaining time, because the clocks of two machines are
//! not comparable.
//!
//! | kind | from | message | |
//! |---|---|---|---|
//! | 1 hello | both | Hello | the first frame of each side |
//! | 2 call | caller | the method's request | |
//! | 3 notify | caller | the method's request | a one-way call: no reply and no number |
//! | 4 reply | server | the method's reply | |
//! | 5 refusal | server | StatusDetail | why the call failed |
//! | 6 cancel | caller | none | the caller no longer waits for that call |
//! | 7 ping | caller | none | |
//! | 8 pong | server | none | |
//! | 9 piece | both | none | the next bytes of that call's or reply's body; none: the body waits for the link |
//! | 10 mark | both | none | asks for an acknowledgement; marks have their own numbers |
//! | 11 ack | both | none | that mark and all before it have arrived; the time is the clock at its arrival |
//! | 12 progress | server | none | that call's time starts anew; number 0: a frame of the caller is arriving |

use bytes::Bytes;
use std::time::Duration;

/// Bytes before the message.
pub const HEADER_BYTES: usize = 24;

/// Bytes after the message of a traced frame.
pub(super) const TRACE_BYTES: usize = 16;

/// Exclusive upper bound of call numbers.
pub const CALL_NUMBER_END: u64 = 1 << 63;

#[derive(Clone, Copy, PartialEq, Eq, Debug, strum::FromRepr)]
#[repr(u8)]
pub enum Kind {
    Hello = 1,
    Call = 2,
    Notify = 3,
    Reply = 4,
    Refusal = 5,
    Cancel = 6,
    Ping = 7,
    Pong = 8,
    Piece = 9,
    Mark = 10,
    Ack = 11,
    Progress = 12,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Header {
    pub kind: Kind,
    pub is_traced: bool,
    pub method: u32,
    pub number: u64,
    pub time_left_micros: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum HeaderError {
    #[error("the RPC header has {0} bytes, expected {HEADER_BYTES}")]
    Short(usize),
    #[error("unknown frame kind {0}")]
    Kind(u8),
    #[error("the RPC header has unknown flags")]
    Padding,
    #[error("the frame is too short for its trace")]
    Trace,
    #[error("invalid call number {0}")]
    Number(u64),
}

impl Header {
    /// A header with only the kind set.
    pub fn of(kind: Kind) -> Self {
        Self { kind, is_traced: false, method: 0, number: 0, time_left_micros: 0 }
    }

    /// A header with the kind and the call number set.
    pub fn for_call(kind: Kind, number: u64) -> Self {
        Self { number, ..Self::of(kind) }
    }

    pub fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut bytes = [0; HEADER_BYTES];
        bytes[0] = self.kind as u8;
        bytes[1] = self.is_traced.into();
        bytes[4..8].copy_from_slice(&self.method.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.number.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.time_left_micros.to_le_bytes());
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, HeaderError> {
        let Some(bytes) = bytes.first_chunk::<HEADER_BYTES>() else {
            return Err(HeaderError::Short(bytes.len()));
        };
        let kind = Kind::from_repr(bytes[0]).ok_or(HeaderError::Kind(bytes[0]))?;
        if bytes[1] > 1 || bytes[2..4] != [0; 2] {
            return Err(HeaderError::Padding);
        }
        let word = |at: usize| u64::from_le_bytes(std::array::from_fn(|index| bytes[at + index]));
        let method = u32::from_le_bytes(std::array::from_fn(|index| bytes[4 + index]));
        let number = word(8);
        let has_number =
            matches!(kind, Kind::Call | Kind::Reply | Kind::Refusal | Kind::Cancel | Kind::Piece);
        if number >= CALL_NUMBER_END || (has_number && number == 0) {
            return Err(HeaderError::Number(number));
        }
        Ok(Self { kind, is_traced: bytes[1] == 1, method, number, time_left_micros: word(16) })
    }

    /// Removes the trace from the end of a frame's head, if this header announces one.
    pub(super) fn take_trace(&self, head: &mut Bytes) -> Result<Option<[u8; TRACE_BYTES]>, HeaderError> {
        if !self.is_traced {
            return Ok(None);
        }
        let trace = *head.get(HEADER_BYTES..).and_then(<[u8]>::last_chunk).ok_or(HeaderError::Trace)?;
        head.truncate(head.len() - TRACE_BYTES);
        Ok(Some(trace))
    }

    pub fn time_left(&self) -> Duration {
        Duration::from_micros(self.time_left_micros)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::random::{Rng, stream};

    /// Must never change: other builds read these bytes.
    #[test]
    fn the_encoding_is_stable() {
        let head =
            Header { method: 0x0102_0304, time_left_micros: 10_000_000, ..Header::for_call(Kind::Call, 5) };
        let hex: String = head.encode().iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, "020000000403020105000000000000008096980000000000");
        assert_eq!(Header::decode(&head.encode()), Ok(head));
    }

    #[test]
    fn malformed_headers_are_refused() {
        assert_eq!(Header::decode(&[2; 23]), Err(HeaderError::Short(23)));
        assert_eq!(Header::decode(&[0; 24]), Err(HeaderError::Kind(0)));
        assert_eq!(Header::decode(&[99; 24]), Err(HeaderError::Kind(99)));
        assert_eq!(Header::decode(&[7; 24]), Err(HeaderError::Padding));
        assert_eq!(Header::decode(&Header::of(Kind::Call).encode()), Err(HeaderError::Number(0)));
        let traced = Header { is_traced: true, ..Header::for_call(Kind::Call, 1) };
        assert_eq!(traced.take_trace(&mut vec![0; 39].into()), Err(HeaderError::Trace));
        let beyond = Header::for_call(Kind::Reply, CALL_NUMBER_END);
        assert_eq!(Header::decode(&beyond.encode()), Err(HeaderError::Number(CALL_NUMBER_END)));
    }

    #[test]
    fn every_header_is_refused_or_round_trips() {
        let mut rng = stream(1, "heads", 0, 0);
        let mut accepted = 0;
        for _ in 0..20_000 {
            let mut bytes: [u8; HEADER_BYTES] = std::array::from_fn(|_| rng.word() as u8);
            bytes[0] %= 10;
            if rng.chance(900_000) {
                bytes[1..4].fill(0);
            }
            if let Ok(head) = Header::decode(&bytes) {
                assert_eq!(head.encode(), bytes);
                accepted += 1;
            }
        }
        assert!((3_000..19_000).contains(&accepted), "{accepted} of 20,000");
    }
}
