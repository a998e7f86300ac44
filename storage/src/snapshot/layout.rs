//! The snapshot file format. Pure encoding and decoding.
//!
//! The envelope bodies of the header and the footer:
//!
//! ```text
//!  0       8       16     24            28
//! +-------+-------+------+-------------+------ ... ------+
//! | group | index | term | block bytes | meta            |      magic MOOSESNP
//! +-------+-------+------+-------------+------ ... ------+
//!
//!  0       8             40
//! +-------+-------------+
//! | bytes | Blake3 root |                                        magic MOOSESNE
//! +-------+-------------+
//! ```
//!
//! A block:
//!
//! ```text
//!  0        4         8
//! +--------+---------+------ ... ------+
//! | length | CRC-32C |  length bytes   |
//! +--------+---------+------ ... ------+
//! ```
//!
//! The checksum of block `n` covers `n`, its length and its bytes, so a misplaced block fails it. The root is
//! the Blake3 hash of group, index, term, the length of meta, meta and the whole image.

use crate::envelope::{ENVELOPE_BYTES, Envelope, EnvelopeError};
use crate::field::Fields;
use bytes::Bytes;
use mooseng_core::checksum::crc32c_of;
use mooseng_core::id::GroupId;

/// Image bytes per block. The last block may be shorter.
pub(super) const BLOCK_BYTES: usize = 64 << 10;
pub(super) const BLOCK_HEADER_BYTES: usize = 8;
pub(super) const FOOTER_BYTES: usize = 40 + ENVELOPE_BYTES;
/// Max length of `meta`.
pub(super) const META_BYTES_MAX: usize = 64 << 10;
const HEADER_FIXED_BYTES: usize = 28;

pub(super) const HEADER: Envelope = Envelope {
    magic: b"MOOSESNP",
    version: 1,
    name: "snapshot",
    bytes_max: HEADER_FIXED_BYTES + META_BYTES_MAX + ENVELOPE_BYTES,
};
pub(super) const FOOTER: Envelope =
    Envelope { magic: b"MOOSESNE", version: 1, name: "snapshot", bytes_max: FOOTER_BYTES };
const MANIFEST: Envelope = Envelope {
    magic: b"MOOSESNM",
    version: 1,
    name: "snapshot manifest",
    bytes_max: HEADER.bytes_max + FOOTER_BYTES,
};

/// Identifies a snapshot, with the length and hash needed to verify its image.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Manifest {
    pub group: GroupId,
    pub index: u64,
    pub term: u64,
    /// The length of the image.
    pub bytes: u64,
    pub root: [u8; 32],
    /// Group metadata stored with the image, such as the membership.
    pub meta: Bytes,
}

impl Manifest {
    /// Encodes the manifest for another replica, which uses it to fetch the snapshot.
    pub fn encode(&self) -> Bytes {
        let mut body = self.bytes.to_le_bytes().to_vec();
        body.extend_from_slice(&self.root);
        body.extend_from_slice(&header_body(self.group, self.index, self.term, &self.meta));
        MANIFEST.seal(&body).into()
    }

    /// Returns `None` unless `bytes` is an intact manifest of this version.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let (body, length) = MANIFEST.open(bytes).ok()?;
        let (sizes, identity) = body.split_at_checked(40)?;
        let footer = Footer::decode_body(sizes)?;
        let header = SnapshotHeader::decode_body(identity)?;
        (length == bytes.len()).then(|| header.into_manifest(&footer))
    }
}

/// The fields known before the image is written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct SnapshotHeader {
    pub(super) group: GroupId,
    pub(super) index: u64,
    pub(super) term: u64,
    pub(super) meta: Bytes,
}

fn header_body(group: GroupId, index: u64, term: u64, meta: &[u8]) -> Vec<u8> {
    let mut body = Vec::with_capacity(HEADER_FIXED_BYTES + meta.len());
    for word in [group.0, index, term] {
        body.extend_from_slice(&word.to_le_bytes());
    }
    body.extend_from_slice(&(BLOCK_BYTES as u32).to_le_bytes());
    body.extend_from_slice(meta);
    body
}

impl SnapshotHeader {
    pub(super) fn encode(&self) -> Vec<u8> {
        HEADER.seal(&header_body(self.group, self.index, self.term, &self.meta))
    }

    /// Returns the header and the length of its envelope.
    pub(super) fn decode(bytes: &[u8]) -> Result<(Self, usize), EnvelopeError> {
        let (body, length) = HEADER.open(bytes)?;
        Ok((Self::decode_body(body).ok_or(EnvelopeError::Broken)?, length))
    }

    fn decode_body(body: &[u8]) -> Option<Self> {
        let mut fields = Fields::new(body);
        let (group, index, term) = (GroupId(fields.u64()?), fields.u64()?, fields.u64()?);
        if fields.u32()? as usize != BLOCK_BYTES || body.len() > HEADER_FIXED_BYTES + META_BYTES_MAX {
            return None;
        }
        Some(Self { group, index, term, meta: Bytes::copy_from_slice(fields.rest()) })
    }

    pub(super) fn into_manifest(self, footer: &Footer) -> Manifest {
        let Self { group, index, term, meta } = self;
        Manifest { group, index, term, bytes: footer.bytes, root: footer.root, meta }
    }

    /// A hasher for the root, already fed with everything except the image.
    pub(super) fn hasher(&self) -> blake3::Hasher {
        let mut hasher = blake3::Hasher::new();
        for word in [self.group.0, self.index, self.term, self.meta.len() as u64] {
            hasher.update(&word.to_le_bytes());
        }
        hasher.update(&self.meta);
        hasher
    }
}

/// The fields known only after the image is written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Footer {
    pub(super) bytes: u64,
    pub(super) root: [u8; 32],
}

impl Footer {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut body = self.bytes.to_le_bytes().to_vec();
        body.extend_from_slice(&self.root);
        FOOTER.seal(&body)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, EnvelopeError> {
        let (body, _) = FOOTER.open(bytes)?;
        Self::decode_body(body).ok_or(EnvelopeError::Broken)
    }

    fn decode_body(body: &[u8]) -> Option<Self> {
        let mut fields = Fields::new(body);
        let footer = Self { bytes: fields.u64()?, root: fields.array()? };
        fields.rest().is_empty().then_some(footer)
    }
}

/// Computes file offsets for an image of `bytes` bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Offsets {
    pub(super) header_bytes: u64,
    pub(super) bytes: u64,
}

impl Offsets {
    pub(super) fn blocks(&self) -> u64 {
        self.bytes.div_ceil(BLOCK_BYTES as u64)
    }

    /// The file offset of a block's header.
    pub(super) fn block(&self, number: u64) -> u64 {
        self.header_bytes + number * (BLOCK_BYTES + BLOCK_HEADER_BYTES) as u64
    }

    /// The number of image bytes in a block.
    pub(super) fn block_bytes(&self, number: u64) -> usize {
        let left = self.bytes - number * BLOCK_BYTES as u64;
        left.min(BLOCK_BYTES as u64) as usize
    }

    /// The file offset of the footer. `None` on overflow.
    pub(super) fn footer(&self) -> Option<u64> {
        let headers = self.blocks().checked_mul(BLOCK_HEADER_BYTES as u64)?;
        self.header_bytes.checked_add(headers)?.checked_add(self.bytes)
    }
}

fn block_checksum(number: u64, length: [u8; 4], data: &[u8]) -> u32 {
    crc32c_of(&[&number.to_le_bytes(), &length, data])
}

/// Appends an encoded block to `file`.
pub(super) fn encode_block(number: u64, data: &[u8], file: &mut Vec<u8>) {
    assert!(!data.is_empty() && data.len() <= BLOCK_BYTES, "a block of {} bytes", data.len());
    let length = (data.len() as u32).to_le_bytes();
    file.extend_from_slice(&length);
    file.extend_from_slice(&block_checksum(number, length, data).to_le_bytes());
    file.extend_from_slice(data);
}

/// Returns the data of block `number`. `None` if the block is damaged or misplaced.
pub(super) fn decode_block(number: u64, block: &Bytes) -> Option<Bytes> {
    let mut fields = Fields::new(block);
    let (length, checksum): ([u8; 4], u32) = (fields.array()?, fields.u32()?);
    let whole = u32::from_le_bytes(length) as usize == block.len() - BLOCK_HEADER_BYTES;
    let data = fields.rest();
    (whole && checksum == block_checksum(number, length, data)).then(|| block.slice_ref(data))
}
