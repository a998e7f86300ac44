//! Self-verifying records: the header determines all other bytes.
//!
//! ```text
//!  0          8          16      20      24                 24 + length
//! +----------+----------+-------+-------+------------------+
//! | writer   | sequence | index | count | mixed from these |
//! +----------+----------+-------+-------+------------------+
//! index: position among the `count` records of the append.
//! ```

use bytes::Bytes;
use mooseng_core::random::mix;

const HEADER_BYTES: usize = 24;
/// Longer than a sector and shorter than a batch.
const LENGTH_MAX: u64 = 9_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Header {
    pub(crate) writer: u64,
    pub(crate) sequence: u64,
    pub(crate) index: u32,
    pub(crate) count: u32,
}

impl Header {
    pub(crate) fn record(self) -> Bytes {
        let mut bytes = Vec::with_capacity(HEADER_BYTES + LENGTH_MAX as usize);
        bytes.extend_from_slice(&self.writer.to_le_bytes());
        bytes.extend_from_slice(&self.sequence.to_le_bytes());
        bytes.extend_from_slice(&self.index.to_le_bytes());
        bytes.extend_from_slice(&self.count.to_le_bytes());
        let seed = mix(self.writer << 32 ^ self.sequence << 3 ^ u64::from(self.index));
        // Mostly short, occasionally several sectors long.
        let length = if seed.is_multiple_of(8) { seed / 8 % LENGTH_MAX } else { seed / 8 % 200 };
        bytes.extend((0..length).map(|index| mix(seed ^ index) as u8));
        Bytes::from(bytes)
    }

    /// Parses the header. Returns `None` if any byte of the record is wrong.
    pub(crate) fn read(record: &Bytes) -> Option<Self> {
        let word = |at: usize| Some(u64::from_le_bytes(record.get(at..at + 8)?.try_into().ok()?));
        let (writer, sequence, rest) = (word(0)?, word(8)?, word(16)?);
        let header = Self { writer, sequence, index: rest as u32, count: (rest >> 32) as u32 };
        (header.record() == record).then_some(header)
    }
}
