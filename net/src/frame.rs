//! The wire format of a frame, shared by the real and the simulated network. Does no I/O and treats the
//! contents as opaque.
//!
//! ```text
//!  0        2  3  4           8          12          16          20          24
//! +--------+--+--+-----------+-----------+-----------+-----------+-----------+------+------+
//! | magic  |v |f | head      | body      | CRC of    | CRC of    | CRC of    | head | body |
//! | "MN"   |  |  | length    | length    | the head  | the body  | bytes 0-20|      |      |
//! +--------+--+--+-----------+-----------+-----------+-----------+-----------+------+------+
//! v: version, 1.   f: flags; bit 0: the body's CRC is given, otherwise that field is zero.
//! ```
//!
//! Numbers are little-endian; every CRC is CRC-32C. A plain body carries a CRC. A body sent directly from
//! disk to socket does not, because the sender never reads it; the receiver verifies it against the checksums
//! of the requested data. Nor does a body whose checksums are in the message, since the receiver verifies
//! those anyway.
//!
//! Every version keeps the magic, the version and the prefix CRC at these offsets, so that an unknown version
//! can be distinguished from corruption.

use bytes::Bytes;
use mooseng_core::checksum::crc32c;
use mooseng_core::env::{Body, FRAME_BODY_BYTES_MAX, FRAME_HEAD_BYTES_MAX, Frame, NetError, Received};

/// Length of the fixed-size frame prefix.
pub const PREFIX_BYTES: usize = 24;
/// The version this build writes and the only one it reads.
pub const FRAME_VERSION: u8 = 1;

const MAGIC: [u8; 2] = *b"MN";
const FLAG_BODY_CHECKED: u8 = 1;

/// Why a frame is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameError {
    #[error("bad frame magic: expected \"MN\", found {found:02x?}")]
    Magic { found: [u8; 2] },
    #[error("the frame's prefix does not match its checksum")]
    PrefixDamaged,
    #[error("unknown frame version {found}: this build supports version {FRAME_VERSION}")]
    Version { found: u8 },
    #[error("unknown frame flags {found:#04x}")]
    Flags { found: u8 },
    #[error("the frame's head has {bytes} bytes, at most {FRAME_HEAD_BYTES_MAX} are allowed")]
    HeadTooLong { bytes: u64 },
    #[error("the frame's body has {bytes} bytes, at most {FRAME_BODY_BYTES_MAX} are allowed")]
    BodyTooLong { bytes: u64 },
    #[error("the frame's head does not match its checksum")]
    HeadDamaged,
    #[error("the frame's body does not match its checksum")]
    BodyDamaged,
    #[error("the frame should have {expected} bytes and has {found}")]
    Length { expected: u64, found: u64 },
}

/// For receivers: a bad frame is malformed input from the peer. On the sending side a frame can only be too
/// large, which is [`NetError::TooLarge`].
impl From<FrameError> for NetError {
    fn from(error: FrameError) -> Self {
        NetError::Malformed { what: error.to_string() }
    }
}

/// A checked prefix: its lengths are within the limits and may be allocated.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Prefix {
    pub head_bytes: usize,
    pub body_bytes: usize,
    head_crc: u32,
    body_crc: Option<u32>,
}

impl Prefix {
    /// Verifies length and CRC.
    pub fn check_head(&self, head: &[u8]) -> Result<(), FrameError> {
        expect_length(head, self.head_bytes)?;
        if crc32c(head) == self.head_crc { Ok(()) } else { Err(FrameError::HeadDamaged) }
    }

    /// Verifies the body's length, and its CRC if it has one.
    pub fn check_body(&self, body: &[u8]) -> Result<(), FrameError> {
        expect_length(body, self.body_bytes)?;
        match self.body_crc {
            Some(crc) if crc32c(body) != crc => Err(FrameError::BodyDamaged),
            _ => Ok(()),
        }
    }

    /// Bytes of the whole frame, the prefix included.
    pub fn frame_bytes(&self) -> usize {
        PREFIX_BYTES + self.head_bytes + self.body_bytes
    }
}

/// The prefix of a frame, to be sent before its head and its body.
pub fn encode_prefix(frame: &Frame) -> Result<[u8; PREFIX_BYTES], FrameError> {
    let body_crc = match &frame.body {
        Body::Bytes(bytes) if !bytes.is_empty() && bytes.len() <= FRAME_BODY_BYTES_MAX => Some(crc32c(bytes)),
        Body::Empty | Body::Bytes(_) | Body::Checksummed(_) | Body::Extent(_) => None,
    };
    prefix_of(&frame.head, frame.body.len(), body_crc)
}

/// Prefix and head in one piece; the body follows them on the wire.
pub fn encode(frame: &Frame) -> Result<Bytes, FrameError> {
    let prefix = encode_prefix(frame)?;
    Ok([&prefix[..], &frame.head[..]].concat().into())
}

/// Decodes and validates a prefix, including the length limits. Safe for any input.
pub fn decode_prefix(bytes: &[u8; PREFIX_BYTES]) -> Result<Prefix, FrameError> {
    let magic = [bytes[0], bytes[1]];
    if magic != MAGIC {
        return Err(FrameError::Magic { found: magic });
    }
    let [head_bytes, body_bytes, head_crc, body_crc, prefix_crc] = std::array::from_fn(|word| {
        let at = 4 + 4 * word;
        u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
    });
    if crc32c(&bytes[..20]) != prefix_crc {
        return Err(FrameError::PrefixDamaged);
    }
    let (version, flags) = (bytes[2], bytes[3]);
    if version != FRAME_VERSION {
        return Err(FrameError::Version { found: version });
    }
    let body_is_checked = flags == FLAG_BODY_CHECKED;
    if flags & !FLAG_BODY_CHECKED != 0 || (!body_is_checked && body_crc != 0) {
        return Err(FrameError::Flags { found: flags });
    }
    check_lengths(u64::from(head_bytes), u64::from(body_bytes))?;
    Ok(Prefix {
        head_bytes: head_bytes as usize,
        body_bytes: body_bytes as usize,
        head_crc,
        body_crc: body_is_checked.then_some(body_crc),
    })
}

/// Encodes `received` as a whole frame in one buffer. `body_checked` adds the body's CRC, which a body sent
/// from an extent lacks.
pub fn encode_whole(received: &Received, body_checked: bool) -> Result<Vec<u8>, FrameError> {
    let (head, body) = (&received.head, &received.body);
    check_lengths(head.len() as u64, body.len() as u64)?;
    let body_crc = (body_checked && !body.is_empty()).then(|| crc32c(body));
    let prefix = prefix_of(head, body.len() as u64, body_crc)?;
    Ok([&prefix[..], &head[..], &body[..]].concat())
}

/// Decodes exactly one frame.
pub fn decode_whole(bytes: &[u8]) -> Result<Received, FrameError> {
    let Some((prefix, rest)) = bytes.split_first_chunk::<PREFIX_BYTES>() else {
        return Err(FrameError::Length { expected: PREFIX_BYTES as u64, found: bytes.len() as u64 });
    };
    let prefix = decode_prefix(prefix)?;
    expect_length(bytes, prefix.frame_bytes())?;
    let (head, body) = rest.split_at(prefix.head_bytes);
    prefix.check_head(head)?;
    prefix.check_body(body)?;
    Ok(Received { head: Bytes::copy_from_slice(head), body: Bytes::copy_from_slice(body) })
}

fn prefix_of(head: &[u8], body_bytes: u64, body_crc: Option<u32>) -> Result<[u8; PREFIX_BYTES], FrameError> {
    check_lengths(head.len() as u64, body_bytes)?;
    let flags = if body_crc.is_some() { FLAG_BODY_CHECKED } else { 0 };
    let mut prefix = [0; PREFIX_BYTES];
    prefix[..2].copy_from_slice(&MAGIC);
    prefix[2] = FRAME_VERSION;
    prefix[3] = flags;
    prefix[4..8].copy_from_slice(&(head.len() as u32).to_le_bytes());
    prefix[8..12].copy_from_slice(&(body_bytes as u32).to_le_bytes());
    prefix[12..16].copy_from_slice(&crc32c(head).to_le_bytes());
    prefix[16..20].copy_from_slice(&body_crc.unwrap_or(0).to_le_bytes());
    let own_crc = crc32c(&prefix[..20]);
    prefix[20..].copy_from_slice(&own_crc.to_le_bytes());
    Ok(prefix)
}

fn expect_length(bytes: &[u8], expected: usize) -> Result<(), FrameError> {
    if bytes.len() != expected {
        return Err(FrameError::Length { expected: expected as u64, found: bytes.len() as u64 });
    }
    Ok(())
}

fn check_lengths(head_bytes: u64, body_bytes: u64) -> Result<(), FrameError> {
    if head_bytes > FRAME_HEAD_BYTES_MAX as u64 {
        return Err(FrameError::HeadTooLong { bytes: head_bytes });
    }
    if body_bytes > FRAME_BODY_BYTES_MAX as u64 {
        return Err(FrameError::BodyTooLong { bytes: body_bytes });
    }
    Ok(())
}

#[cfg(test)]
mod tests;
