//! The bytes of a log file. Pure.
//!
//! ```text
//!   file    magic "MOOSELOG" | version u32 | frame ...
//!   frame   length u32 | CRC-32C of the records | CRC-32C of the log's number, the offset and those two | records
//! ```
//!
//! Each frame is synced before the next one is written. So a crash can tear only the last.

use super::{Mark, Record};
use mooseng_core::checksum::{crc32c, crc32c_of};
use mooseng_core::codec::{Field, Reader};

const MAGIC: &[u8; 8] = b"MOOSELOG";
const VERSION: u32 = 7;
const FILE_HEADER_BYTES: usize = 12;
const HEADER_BYTES: usize = 12;

/// The bytes to write at `mark`.
pub(super) fn encode(mut mark: Mark, records: &[Record]) -> Vec<u8> {
    let mut bytes = Vec::new();
    if mark.offset == 0 {
        bytes.extend([&MAGIC[..], &VERSION.to_le_bytes()].concat());
        mark.offset = FILE_HEADER_BYTES as u64;
    }
    let mut body = Vec::<u8>::new();
    records.iter().for_each(|record| record.write(&mut body));
    let length = u32::try_from(body.len()).expect("a frame has the records of one reply");
    let header = [length.to_le_bytes(), crc32c(&body).to_le_bytes()].concat();
    bytes.extend(&header);
    bytes.extend(header_checksum(mark, &header).to_le_bytes());
    bytes.extend(body);
    bytes
}

fn header_checksum(mark: Mark, header: &[u8]) -> u32 {
    crc32c_of(&[&mark.log.to_le_bytes(), &mark.offset.to_le_bytes(), header])
}

/// What follows the intact frames.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Tail {
    Nothing,
    /// A crash can explain it.
    Torn,
    Damaged,
    OtherVersion(u32),
}

pub(super) struct Decoded {
    pub(super) records: Vec<Record>,
    /// Where the last intact frame begins and ends, within the bytes.
    pub(super) last_start: usize,
    pub(super) end: usize,
    pub(super) tail: Tail,
}

/// Decodes the bytes that were read at `mark`.
pub(super) fn decode(mark: Mark, bytes: &[u8]) -> Decoded {
    let mut decoded = Decoded { records: Vec::new(), last_start: 0, end: 0, tail: Tail::Damaged };
    let mut at = 0;
    if mark.offset == 0 {
        match bytes.strip_prefix(MAGIC).and_then(|rest| Reader::new(rest).u32("version").ok()) {
            Some(VERSION) => at = FILE_HEADER_BYTES,
            Some(version) => return Decoded { tail: Tail::OtherVersion(version), ..decoded },
            None => return decoded,
        }
    }
    let body_at = |at: usize| body(Mark { offset: mark.offset + at as u64, ..mark }, &bytes[at..]);
    while let Some(body) = body_at(at) {
        let Ok(records) = records(body) else { return decoded };
        decoded.records.extend(records);
        decoded.last_start = at;
        at += HEADER_BYTES + body.len();
        decoded.end = at;
    }
    // A file gets its name only when its first frame is durable.
    let has_start = mark.offset > 0 || decoded.end > 0;
    if has_start && at == bytes.len() {
        decoded.tail = Tail::Nothing;
    } else if has_start && (at..bytes.len()).all(|later| body_at(later).is_none()) {
        decoded.tail = Tail::Torn;
    }
    decoded
}

/// The records of the frame that `bytes` begin with, if it is intact.
fn body(mark: Mark, bytes: &[u8]) -> Option<&[u8]> {
    let mut reader = Reader::new(bytes);
    let length = reader.u32("length").ok()?;
    let checksum = reader.u32("checksum").ok()?;
    let of_header = reader.u32("checksum").ok()?;
    let body = reader.remaining().get(..length as usize)?;
    let is_intact = length > 0 && of_header == header_checksum(mark, &bytes[..8]) && checksum == crc32c(body);
    is_intact.then_some(body)
}

fn records(body: &[u8]) -> Result<Vec<Record>, &'static str> {
    let mut reader = Reader::new(body);
    std::iter::from_fn(|| (!reader.is_empty()).then(|| Record::read(&mut reader))).collect()
}
