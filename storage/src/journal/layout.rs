//! The journal's on-disk format. Pure encoding and decoding, without I/O or clocks.
//!
//! A journal is a directory of segments named `<sequence, 20 digits>.segment`. Each is zero-filled before it
//! gets that name. Its first sector holds the header, an envelope (see `envelope`) with the magic `MOOSEJNL`
//! and this body:
//!
//! ```text
//!  0            4       8           24         32      40              48      56       64
//! +------------+-------+-----------+----------+-------+---------------+-------+--------+
//! | sector     | zero  | journal   | sequence | base  | segment       | epoch | proven |
//! | bytes      |       | (16)      |          |       | bytes         |       |        |
//! +------------+-------+-----------+----------+-------+---------------+-------+--------+
//! ```
//!
//! `journal` is a random ID chosen at format time. `epoch` is chosen at random whenever a segment is
//! prepared. A *position* is a logical offset in the log: byte `n` of a segment has position `base + n`, and
//! positions are never reused. `proven` is the position up to which the log was known to be synced when the
//! segment was prepared.
//!
//! Batches follow, each sector-aligned and zero-padded to a whole number of sectors:
//!
//! ```text
//!  0        4         8           16       24        32        36        40       44     48
//! +--------+---------+-----------+--------+---------+---------+---------+--------+------+------
//! | "MJB1" | CRC-32C | position  | epoch  | proven  | length  | records | flags  | zero | records
//! +--------+---------+-----------+--------+---------+---------+---------+--------+------+------
//! ```
//!
//! The checksum covers everything after it, including the padding. `proven` is the position up to which the
//! log was synced when the batch was written, so a valid batch proves that everything below it was durable.
//! In the first batch of a segment it is exactly the previous end of the log. Flag 1, *resume*, marks the
//! range between `proven` and this batch as abandoned, because it was damaged or ambiguous.
//!
//! Each 496 bytes of a batch are followed by a stamp (see [`super::stamp`]).
//! `length` and the positions of records do not count the stamps.
//!
//! Records are packed without padding:
//!
//! ```text
//!  0        4        8         16
//! +--------+--------+---------+------ ... ------+
//! | length | kind   | stream  |  length bytes   |
//! +--------+--------+---------+------ ... ------+
//! ```
//!
//! Kind 0 is a stream's record. Kind 1, with stream 0, is the journal's own *state*. It is the first record
//! of every segment and is written again whenever it changes. The latest one applies.
//!
//! ```text
//!  0        8       9      16    24       32
//! +--------+-------+------+-----+--------+------ ... ------+
//! | first  | issue | zero | at  | proven |  why (UTF-8)    |
//! +--------+-------+------+-----+--------+------ ... ------+
//! ```
//!
//! `first` is the sequence of the first needed segment; earlier ones may be gone. `issue` is 1 for an
//! ambiguous tail and 2 for damage, until the groups resolve it, and 0 otherwise. `at`, `proven` and `why`
//! describe the issue. Without one they are zero or empty.

use super::{JournalRecord, Position, StreamId, stamp};
use crate::envelope::{Envelope, EnvelopeError};
use crate::field::Fields;
use crate::segment::are_valid_sizes;
use bytes::{Bytes, BytesMut};
use mooseng_core::checksum::crc32c;
use mooseng_core::plant;

pub(super) const SEGMENT: Envelope =
    Envelope { magic: b"MOOSEJNL", version: 2, name: "journal segment", bytes_max: 512 };

pub(super) const BATCH_HEADER_BYTES: usize = 48;
pub(super) const RECORD_HEADER_BYTES: usize = 16;
/// Max size of a state record, including its header.
pub(super) const STATE_BYTES_MAX: usize = RECORD_HEADER_BYTES + STATE_HEADER_BYTES + WHY_BYTES_MAX;

const STATE_HEADER_BYTES: usize = 32;
const WHY_BYTES_MAX: usize = 208;
const BATCH_MAGIC: &[u8; 4] = b"MJB1";
const FLAG_RESUME: u32 = 1;
const KIND_RECORD: u32 = 0;
const KIND_STATE: u32 = 1;
/// Far above any real position, and low enough that adding a length cannot overflow.
const POSITION_MAX: u64 = 1 << 62;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct SegmentHeader {
    pub(super) journal: [u8; 16],
    pub(super) sequence: u64,
    pub(super) base: Position,
    pub(super) segment_bytes: u64,
    pub(super) sector_bytes: u32,
    pub(super) epoch: u64,
    pub(super) proven: Position,
}

impl SegmentHeader {
    pub(super) fn encode(&self) -> Vec<u8> {
        assert!(self.is_valid(), "{self:?}");
        let mut body = Vec::with_capacity(64);
        body.extend_from_slice(&self.sector_bytes.to_le_bytes());
        body.extend_from_slice(&[0; 4]);
        body.extend_from_slice(&self.journal);
        for word in [self.sequence, self.base.0, self.segment_bytes, self.epoch, self.proven.0] {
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
        let journal = fields.array()?;
        let header = Self {
            journal,
            sector_bytes,
            sequence: fields.u64()?,
            base: Position(fields.u64()?),
            segment_bytes: fields.u64()?,
            epoch: fields.u64()?,
            proven: Position(fields.u64()?),
        };
        (zero == 0 && fields.rest().is_empty()).then_some(header)
    }

    fn is_valid(&self) -> bool {
        are_valid_sizes(self.segment_bytes, self.sector_bytes)
            && self.base.0 <= POSITION_MAX
            && self.sequence >= 1
    }

    /// The position of its first batch.
    pub(super) fn data_start(&self) -> Position {
        Position(self.base.0 + u64::from(self.sector_bytes))
    }

    /// The position after its last byte.
    pub(super) fn end(&self) -> Position {
        Position(self.base.0 + self.segment_bytes)
    }
}

/// Ordered by severity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum TailIssueKind {
    Ambiguous = 1,
    Damaged = 2,
}

/// A possible or certain loss of records that the groups have not resolved yet.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct TailIssue {
    pub(super) kind: TailIssueKind,
    pub(super) at: Position,
    pub(super) proven: Position,
    pub(super) why: String,
}

/// The contents of a state record.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct JournalState {
    /// The first segment that is needed.
    pub(super) first: u64,
    pub(super) issue: Option<TailIssue>,
}

impl JournalState {
    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(STATE_HEADER_BYTES);
        bytes.extend_from_slice(&self.first.to_le_bytes());
        let kind = self.issue.as_ref().map_or(0, |issue| issue.kind as u8);
        bytes.extend_from_slice(&[kind, 0, 0, 0, 0, 0, 0, 0]);
        let (at, proven) = self.issue.as_ref().map_or((0, 0), |issue| (issue.at.0, issue.proven.0));
        bytes.extend_from_slice(&at.to_le_bytes());
        bytes.extend_from_slice(&proven.to_le_bytes());
        if let Some(issue) = &self.issue {
            let end = issue.why.floor_char_boundary(WHY_BYTES_MAX);
            bytes.extend_from_slice(&issue.why.as_bytes()[..end]);
        }
        bytes
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        let mut fields = Fields::new(bytes);
        let first = fields.u64()?;
        let kind: [u8; 8] = fields.array()?;
        let (at, proven) = (Position(fields.u64()?), Position(fields.u64()?));
        let why = std::str::from_utf8(fields.rest()).ok()?.to_owned();
        let kind = match kind {
            [0, 0, 0, 0, 0, 0, 0, 0] => return Some(Self { first, issue: None }),
            [1, 0, 0, 0, 0, 0, 0, 0] => TailIssueKind::Ambiguous,
            [2, 0, 0, 0, 0, 0, 0, 0] => TailIssueKind::Damaged,
            _ => return None,
        };
        Some(Self { first, issue: Some(TailIssue { kind, at, proven, why }) })
    }
}

/// A decoded, valid batch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct JournalBatch {
    pub(super) position: Position,
    /// Where the next batch may start.
    pub(super) end: Position,
    pub(super) proven: Position,
    pub(super) resume: bool,
    /// The last state record in it.
    pub(super) state: Option<JournalState>,
    pub(super) records: Vec<JournalRecord>,
}

pub(super) struct BatchEncoder {
    position: Position,
    epoch: u64,
    proven: Position,
    flags: u32,
    records: u32,
    bytes: BytesMut,
}

impl BatchEncoder {
    pub(super) fn new(header: &SegmentHeader, position: Position, proven: Position, capacity: usize) -> Self {
        assert!(proven <= position, "{proven:?} is proven by a batch at {position:?}");
        let mut bytes = BytesMut::with_capacity(BATCH_HEADER_BYTES + capacity + header.sector_bytes as usize);
        bytes.resize(BATCH_HEADER_BYTES, 0);
        Self { position, epoch: header.epoch, proven, flags: 0, records: 0, bytes }
    }

    /// Marks the range between `proven` and this batch as abandoned.
    pub(super) fn resume(&mut self) {
        self.flags |= FLAG_RESUME;
    }

    /// Where the next record goes.
    pub(super) fn position(&self) -> Position {
        Position(self.position.0 + self.bytes.len() as u64)
    }

    pub(super) fn record(&mut self, stream: StreamId, bytes: &[u8]) -> Position {
        self.put(KIND_RECORD, stream, bytes)
    }

    pub(super) fn state(&mut self, state: &JournalState) {
        self.put(KIND_STATE, StreamId(0), &state.encode());
    }

    fn put(&mut self, kind: u32, stream: StreamId, bytes: &[u8]) -> Position {
        let position = self.position();
        self.bytes.extend_from_slice(&(bytes.len() as u32).to_le_bytes());
        self.bytes.extend_from_slice(&kind.to_le_bytes());
        self.bytes.extend_from_slice(&stream.0.to_le_bytes());
        self.bytes.extend_from_slice(bytes);
        self.records += 1;
        position
    }

    /// Returns the encoded batch, padded to whole sectors.
    pub(super) fn finish(mut self, sector_bytes: u32) -> Bytes {
        let length = self.bytes.len();
        self.bytes = stamp::add(&self.bytes, self.epoch, self.position, self.proven, sector_bytes as usize);
        self.bytes.resize(self.bytes.len().next_multiple_of(sector_bytes as usize), 0);
        let header = &mut self.bytes[..BATCH_HEADER_BYTES];
        header[8..16].copy_from_slice(&self.position.0.to_le_bytes());
        header[16..24].copy_from_slice(&self.epoch.to_le_bytes());
        header[24..32].copy_from_slice(&self.proven.0.to_le_bytes());
        header[32..36].copy_from_slice(&(length as u32).to_le_bytes());
        header[36..40].copy_from_slice(&self.records.to_le_bytes());
        header[40..44].copy_from_slice(&self.flags.to_le_bytes());
        header[..4].copy_from_slice(BATCH_MAGIC);
        let checksum = crc32c(&self.bytes[8..]);
        self.bytes[4..8].copy_from_slice(&checksum.to_le_bytes());
        self.bytes.freeze()
    }
}

impl JournalBatch {
    /// If a batch of this segment starts in `sector`, returns the position for which it was written.
    pub(super) fn intended_position(header: &SegmentHeader, sector: &[u8]) -> Option<Position> {
        let mut fields = Fields::new(sector);
        if fields.take(4)? != BATCH_MAGIC {
            return None;
        }
        let _checksum = fields.u32()?;
        let position = fields.u64()?;
        let is_inside = position.checked_sub(header.base.0)? < header.segment_bytes;
        (is_inside && fields.u64()? == header.epoch).then_some(Position(position))
    }

    /// Decodes the batch at `offset` of a segment image. `None` if it is invalid, stale or misplaced.
    pub(super) fn decode(header: &SegmentHeader, image: &Bytes, offset: usize) -> Option<Self> {
        let expected = Position(header.base.0 + offset as u64);
        let left = image.get(offset..)?;
        let mut fields = Fields::new(left);
        if fields.take(4)? != BATCH_MAGIC {
            return None;
        }
        let checksum = fields.u32()?;
        let (position, epoch, proven) = (fields.u64()?, fields.u64()?, Position(fields.u64()?));
        let is_in_place = position == expected.0 || plant!("journal-batch-position-ignored", false, true);
        let belongs_here = is_in_place && epoch == header.epoch && proven <= expected;
        let (length, count) = (fields.u32()? as usize, fields.u32()?);
        let (flags, zero) = (fields.u32()?, fields.u32()?);
        let stored = stamp::stamped_bytes(length);
        let padded = stored.checked_next_multiple_of(header.sector_bytes as usize)?;
        let fits = length >= BATCH_HEADER_BYTES && padded <= left.len();
        if !belongs_here || !fits || flags & !FLAG_RESUME != 0 || zero != 0 {
            return None;
        }
        if checksum != crc32c(&left[8..padded]) {
            return None;
        }
        let mut batch = Self {
            position: expected,
            end: Position(expected.0 + padded as u64),
            proven,
            resume: flags & FLAG_RESUME != 0,
            state: None,
            records: Vec::new(),
        };
        let data = stamp::remove(&left[..stored]);
        batch.decode_records(&data.slice(..length), count)?;
        Some(batch)
    }

    fn decode_records(&mut self, data: &Bytes, count: u32) -> Option<()> {
        let mut at = BATCH_HEADER_BYTES;
        for _ in 0..count {
            let mut fields = Fields::new(&data[at..]);
            let (len, kind, stream) = (fields.u32()? as usize, fields.u32()?, fields.u64()?);
            let bytes = fields.take(len)?;
            match kind {
                KIND_RECORD => self.records.push(JournalRecord {
                    position: Position(self.position.0 + at as u64),
                    stream: StreamId(stream),
                    bytes: data.slice_ref(bytes),
                }),
                KIND_STATE => self.state = Some(JournalState::decode(bytes)?),
                _ => return None,
            }
            at += RECORD_HEADER_BYTES + len;
        }
        (at == data.len()).then_some(())
    }
}
