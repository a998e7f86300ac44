//! The on-disk format of segments: encoding and decoding, without I/O.
//!
//! Small parts are packed into segment files named `<sequence, 20 digits>.segment`. A segment is allocated as
//! zeros before it gets that name. Its first sector holds the header, an envelope (see `envelope`) with the
//! magic `MOOSESEG` and this body:
//!
//! ```text
//!  0            4       8        24         32              40      48
//! +------------+-------+--------+----------+---------------+-------+
//! | sector     | zero  | store  | sequence | segment       | epoch |
//! | bytes      |       | (16)   |          | bytes         |       |
//! +------------+-------+--------+----------+---------------+-------+
//! ```
//!
//! `store` is chosen at random when the store is formatted, and `epoch` when the segment is prepared. Batches
//! follow, each aligned to a sector:
//!
//! ```text
//!  0        4         8        16        24       28        32     40
//! +--------+---------+--------+---------+--------+---------+------+--- ... ---+--- ... ---+
//! | "MSB1" | CRC-32C | epoch  | offset  | length | records | zero |  records  |  areas    |
//! +--------+---------+--------+---------+--------+---------+------+--- ... ---+--- ... ---+
//! ```
//!
//! The CRC covers everything after it through the last record. The areas contain their own checksums.
//! `offset` is the batch's position in the segment; `length` includes header, records and areas. A record has
//! 64 bytes. A put record:
//!
//! ```text
//!  0   1       2      4        8       16            24       28     32     40           64
//! +---+-------+------+--------+-------+-------------+--------+------+------+------------+
//! | 1 | index | zero | length | slice | incarnation | offset | zero | root | content ID |
//! +---+-------+------+--------+-------+-------------+--------+------+------+------------+
//! ```
//!
//! The part's area is at `offset` in the segment: a 4-byte checksum per leaf, then the data. `root` is
//! `core::checksum::root` of the checksums. A tombstone:
//!
//! ```text
//!  0   1       2      8       16            24       28       32     64
//! +---+-------+------+-------+-------------+--------+--------+------+
//! | 2 | index | zero | slice | incarnation | oldest | newest | zero |
//! +---+-------+------+-------+-------------+--------+--------+------+
//! ```
//!
//! `oldest..=newest` are the segments that may hold the deleted part. The tombstone is needed while any of
//! them exists.

use crate::envelope::{Envelope, EnvelopeError};
use crate::field::Fields;
use crate::segment::are_valid_sizes;
use bytes::{Bytes, BytesMut};
use mooseng_core::checksum::{Root, crc32c, encode_checksums};
use mooseng_core::class::{LEAF_BYTES, SLICE_BYTES_MAX};
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::id::{PartId, SliceId};

pub(super) const SEGMENT: Envelope =
    Envelope { magic: b"MOOSESEG", version: 1, name: "segment of a chunk store", bytes_max: 512 };

pub(super) const BATCH_HEADER_BYTES: usize = 40;
pub(super) const RECORD_BYTES: usize = 64;
/// The highest segment number.
pub(super) const SEQUENCE_MAX: u32 = u32::MAX - 1;

const BATCH_MAGIC: &[u8; 4] = b"MSB1";
const CHECKED_FROM: usize = 8;
const KIND_PUT: u8 = 1;
const KIND_TOMBSTONE: u8 = 2;

/// How many leaves a part of this length has.
pub(super) fn leaf_count(length: u32) -> usize {
    length.div_ceil(LEAF_BYTES) as usize
}

/// Size of a part's area: its checksums and data.
pub(super) fn area_bytes(length: u32) -> usize {
    leaf_count(length) * 4 + length as usize
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct StoreSegmentHeader {
    pub(super) store: [u8; 16],
    pub(super) sequence: u32,
    pub(super) segment_bytes: u64,
    pub(super) sector_bytes: u32,
    pub(super) epoch: u64,
}

impl StoreSegmentHeader {
    pub(super) fn encode(&self) -> Vec<u8> {
        assert!(self.is_valid(), "{self:?}");
        let mut body = Vec::with_capacity(48);
        body.extend_from_slice(&self.sector_bytes.to_le_bytes());
        body.extend_from_slice(&[0; 4]);
        body.extend_from_slice(&self.store);
        for word in [u64::from(self.sequence), self.segment_bytes, self.epoch] {
            body.extend_from_slice(&word.to_le_bytes());
        }
        SEGMENT.seal(&body)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, EnvelopeError> {
        let (body, _) = SEGMENT.open(bytes)?;
        Self::decode_body(body).filter(Self::is_valid).ok_or(EnvelopeError::Broken)
    }

    fn decode_body(body: &[u8]) -> Option<Self> {
        let mut fields = Fields::new(body);
        let sector_bytes = fields.u32()?;
        let zero = fields.u32()?;
        let store = fields.array()?;
        let sequence = u32::try_from(fields.u64()?).ok()?;
        let header =
            Self { store, sequence, segment_bytes: fields.u64()?, sector_bytes, epoch: fields.u64()? };
        (zero == 0 && fields.rest().is_empty()).then_some(header)
    }

    fn is_valid(&self) -> bool {
        are_valid_sizes(self.segment_bytes, self.sector_bytes) && (1..=SEQUENCE_MAX).contains(&self.sequence)
    }

    /// Offset of the first batch.
    pub(super) fn data_start(&self) -> u64 {
        u64::from(self.sector_bytes)
    }

    /// Rounds `offset` up to a sector boundary.
    pub(super) fn align_up(&self, offset: u64) -> u64 {
        offset.next_multiple_of(u64::from(self.sector_bytes))
    }
}

/// The record of a part stored in a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Put {
    pub(super) part: PartId,
    pub(super) incarnation: u64,
    pub(super) length: u32,
    /// Offset of the part's area in the segment.
    pub(super) offset: u32,
    pub(super) root: Root,
    pub(super) content: ContentId,
}

/// The record of a deleted part.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Tombstone {
    pub(super) part: PartId,
    pub(super) incarnation: u64,
    pub(super) oldest: u32,
    pub(super) newest: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SegmentRecord {
    Put(Put),
    Tombstone(Tombstone),
}

impl SegmentRecord {
    pub(super) fn encode(&self) -> [u8; RECORD_BYTES] {
        let mut bytes = [0; RECORD_BYTES];
        let (kind, part, incarnation) = match self {
            SegmentRecord::Put(put) => (KIND_PUT, put.part, put.incarnation),
            SegmentRecord::Tombstone(tombstone) => (KIND_TOMBSTONE, tombstone.part, tombstone.incarnation),
        };
        bytes[0] = kind;
        bytes[1] = part.index;
        bytes[8..16].copy_from_slice(&part.slice.raw().to_le_bytes());
        bytes[16..24].copy_from_slice(&incarnation.to_le_bytes());
        match self {
            SegmentRecord::Put(put) => {
                bytes[4..8].copy_from_slice(&put.length.to_le_bytes());
                bytes[24..28].copy_from_slice(&put.offset.to_le_bytes());
                bytes[32..40].copy_from_slice(&put.root);
                bytes[40..].copy_from_slice(&put.content.0);
            }
            SegmentRecord::Tombstone(tombstone) => {
                bytes[24..28].copy_from_slice(&tombstone.oldest.to_le_bytes());
                bytes[28..32].copy_from_slice(&tombstone.newest.to_le_bytes());
            }
        }
        bytes
    }

    pub(super) fn decode(bytes: &[u8; RECORD_BYTES]) -> Option<Self> {
        let mut fields = Fields::new(bytes);
        let [kind, index, 0, 0] = fields.array()? else { return None };
        let length = fields.u32()?;
        let slice = SliceId::from_raw(fields.u64()?)?;
        let incarnation = fields.u64()?;
        let (one, other) = (fields.u32()?, fields.u32()?);
        let root = fields.array()?;
        let content = ContentId(fields.array()?);
        let part = PartId { slice, index };
        let record = match kind {
            KIND_PUT if other == 0 && length <= SLICE_BYTES_MAX => {
                SegmentRecord::Put(Put { part, incarnation, length, offset: one, root, content })
            }
            KIND_TOMBSTONE if length == 0 && bytes[32..] == [0; 32] && one <= other => {
                SegmentRecord::Tombstone(Tombstone { part, incarnation, oldest: one, newest: other })
            }
            _ => return None,
        };
        (incarnation != 0).then_some(record)
    }
}

pub(super) struct StoreBatchEncoder<'a> {
    header: &'a StoreSegmentHeader,
    offset: u64,
    records: Vec<SegmentRecord>,
    areas: Vec<(Vec<u8>, Bytes)>,
    areas_bytes: usize,
}

impl<'a> StoreBatchEncoder<'a> {
    pub(super) fn new(header: &'a StoreSegmentHeader, offset: u64) -> Self {
        assert!(offset.is_multiple_of(u64::from(header.sector_bytes)), "a batch is sector-aligned");
        Self { header, offset, records: Vec::new(), areas: Vec::new(), areas_bytes: 0 }
    }

    pub(super) fn put(
        &mut self,
        part: PartId,
        content: ContentId,
        incarnation: u64,
        root: Root,
        sums: &[u32],
        data: Bytes,
    ) {
        let length = data.len() as u32;
        assert_eq!(sums.len(), leaf_count(length), "one checksum per leaf");
        // Relative to the first area for now; `finish` converts it to a segment offset.
        let offset = self.areas_bytes as u32;
        self.records.push(SegmentRecord::Put(Put { part, incarnation, length, offset, root, content }));
        self.areas_bytes += area_bytes(length);
        self.areas.push((encode_checksums(sums), data));
    }

    pub(super) fn tombstone(&mut self, tombstone: Tombstone) {
        self.records.push(SegmentRecord::Tombstone(tombstone));
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Returns the encoded batch, padded with zeros to a sector boundary, and its records.
    pub(super) fn finish(mut self) -> (Bytes, Vec<SegmentRecord>) {
        let records_end = BATCH_HEADER_BYTES + self.records.len() * RECORD_BYTES;
        let length = records_end + self.areas_bytes;
        let areas_at = self.offset as u32 + records_end as u32;
        let mut bytes = BytesMut::with_capacity(self.header.align_up(length as u64) as usize);
        bytes.extend_from_slice(BATCH_MAGIC);
        bytes.extend_from_slice(&[0; 4]);
        bytes.extend_from_slice(&self.header.epoch.to_le_bytes());
        bytes.extend_from_slice(&self.offset.to_le_bytes());
        bytes.extend_from_slice(&(length as u32).to_le_bytes());
        bytes.extend_from_slice(&(self.records.len() as u32).to_le_bytes());
        bytes.extend_from_slice(&[0; 8]);
        for record in &mut self.records {
            if let SegmentRecord::Put(put) = record {
                put.offset += areas_at;
            }
            bytes.extend_from_slice(&record.encode());
        }
        assert_eq!(bytes.len(), records_end);
        let checksum = crc32c(&bytes[CHECKED_FROM..]);
        bytes[4..8].copy_from_slice(&checksum.to_le_bytes());
        for (sums, data) in &self.areas {
            bytes.extend_from_slice(sums);
            bytes.extend_from_slice(data);
        }
        assert_eq!(bytes.len(), length);
        bytes.resize(self.header.align_up(length as u64) as usize, 0);
        (bytes.freeze(), self.records)
    }
}

/// A decoded batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct StoreBatch {
    pub(super) records: Vec<SegmentRecord>,
    /// Offset in the segment at which its last area ends.
    pub(super) end: u64,
}

impl StoreBatch {
    /// Decodes the batch at `offset` in a segment's image, if it is valid and belongs to this segment.
    pub(super) fn decode(header: &StoreSegmentHeader, image: &[u8], offset: u64) -> Option<Self> {
        let bytes = image.get(usize::try_from(offset).ok()?..)?;
        let mut fields = Fields::new(bytes);
        let [magic, checksum]: [[u8; 4]; 2] = [fields.array()?, fields.array()?];
        if &magic != BATCH_MAGIC || fields.u64()? != header.epoch || fields.u64()? != offset {
            return None;
        }
        let (length, count) = (fields.u32()? as usize, fields.u32()? as usize);
        let zero = fields.u64()?;
        let records_end = count.checked_mul(RECORD_BYTES)?.checked_add(BATCH_HEADER_BYTES)?;
        if length > bytes.len() || records_end > length || zero != 0 || count == 0 {
            return None;
        }
        if crc32c(&bytes[CHECKED_FROM..records_end]) != u32::from_le_bytes(checksum) {
            return None;
        }
        let (areas_at, end) = (offset + records_end as u64, offset + length as u64);
        let mut records = Vec::with_capacity(count);
        for _ in 0..count {
            let record = SegmentRecord::decode(&fields.array()?)?;
            if let SegmentRecord::Put(put) = &record {
                let at = u64::from(put.offset);
                if at < areas_at || at + area_bytes(put.length) as u64 > end {
                    return None;
                }
            }
            records.push(record);
        }
        Some(Self { records, end })
    }
}
