//! The on-disk formats of segment tables and large part files, without I/O. A table lists the records of a
//! full segment, so that startup need not scan it.
//!
//! `<sequence, 20 digits>.table` is an envelope (see `envelope`) with the magic `MOOSETAB` and this body:
//!
//! ```text
//!  0        16         24      32     40                      length-32   length
//! +--------+----------+-------+------+---- ... --------------+-----------+
//! | store  | sequence | epoch | used |  records, 64 bytes    |  Blake3   |
//! | (16)   |          |       |      |  each, as in batches  |           |
//! +--------+----------+-------+------+---- ... --------------+-----------+
//! ```
//!
//! `used` is where the segment's last batch ends. The hash covers everything before it. A large part's file
//! is named `<slice>-<index>-<incarnation>-<length>.part` (16, 2, 16 and 8 hexadecimal digits). A content
//! ID other than zeros adds three fields of 16 digits. The file contains:
//!
//! ```text
//! +---- ... -----+-- ... --+---- ... -------------+----- ... -----+
//! |  data        |  zeros  |  leaf checksums      |  footer       |
//! +---- ... -----+-- ... --+---- ... -------------+----- ... -----+
//!                          ^ a multiple of 4,096
//! ```
//!
//! The footer is an envelope with the magic `MOOSEPRT` and this body:
//!
//! ```text
//!  0       8       9      12       16            24     32           56
//! +-------+-------+------+--------+-------------+------+------------+
//! | slice | index | zero | length | incarnation | root | content ID |
//! +-------+-------+------+--------+-------------+------+------------+
//! ```

use super::layout::{RECORD_BYTES, SegmentRecord, leaf_count};
use crate::envelope::{ENVELOPE_BYTES, Envelope, EnvelopeError};
use crate::field::Fields;
use mooseng_core::checksum::{Root, encode_checksums};
use mooseng_core::class::{LEAF_BYTES, SLICE_BYTES_MAX};
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::id::{PartId, SliceId};

pub(super) const TABLE: Envelope = Envelope {
    magic: b"MOOSETAB",
    version: 1,
    name: "chunk store segment table",
    bytes_max: (1 << 30) + 4096,
};
pub(super) const FOOTER: Envelope =
    Envelope { magic: b"MOOSEPRT", version: 1, name: "stored part", bytes_max: 512 };

const FOOTER_BODY_BYTES: usize = 56;
const HASH_BYTES: usize = 32;

/// The records of a full segment.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct SegmentTable {
    pub(super) store: [u8; 16],
    pub(super) sequence: u32,
    pub(super) epoch: u64,
    pub(super) used: u64,
    pub(super) records: Vec<SegmentRecord>,
}

impl SegmentTable {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut body = Vec::with_capacity(40 + self.records.len() * RECORD_BYTES + HASH_BYTES);
        body.extend_from_slice(&self.store);
        for word in [u64::from(self.sequence), self.epoch, self.used] {
            body.extend_from_slice(&word.to_le_bytes());
        }
        for record in &self.records {
            body.extend_from_slice(&record.encode());
        }
        let hash = blake3::hash(&body);
        body.extend_from_slice(hash.as_bytes());
        TABLE.seal(&body)
    }

    pub(super) fn decode(bytes: &[u8]) -> Result<Self, EnvelopeError> {
        let (body, length) = TABLE.open(bytes)?;
        if length != bytes.len() {
            return Err(EnvelopeError::Broken);
        }
        Self::decode_body(body).ok_or(EnvelopeError::Broken)
    }

    fn decode_body(body: &[u8]) -> Option<Self> {
        let (checked, hash) = body.split_at_checked(body.len().checked_sub(HASH_BYTES)?)?;
        if blake3::hash(checked).as_bytes() != hash {
            return None;
        }
        let mut fields = Fields::new(checked);
        let store = fields.array()?;
        let sequence = u32::try_from(fields.u64()?).ok()?;
        let (epoch, used) = (fields.u64()?, fields.u64()?);
        let (records, []) = fields.rest().as_chunks::<RECORD_BYTES>() else { return None };
        let records = records.iter().map(SegmentRecord::decode).collect::<Option<_>>()?;
        Some(Self { store, sequence, epoch, used, records })
    }
}

/// A large part's identity, as encoded in its file name and footer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct LargeFile {
    pub(super) part: PartId,
    pub(super) content: ContentId,
    pub(super) incarnation: u64,
    pub(super) length: u32,
}

impl LargeFile {
    pub(super) fn name(&self) -> String {
        let Self { part, content, incarnation, length } = self;
        let mut name = format!("{part}-{incarnation:016x}-{length:08x}");
        for word in content.encode().as_chunks().0 {
            name += &format!("-{:016x}", u64::from_be_bytes(*word));
        }
        name + ".part"
    }

    pub(super) fn from_name(name: &str) -> Option<Self> {
        let mut fields = name.strip_suffix(".part")?.split('-');
        let mut field = |digits: usize| {
            let text = fields.next().filter(|text| text.len() == digits)?;
            let is_hex = text.bytes().all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte));
            is_hex.then(|| u64::from_str_radix(text, 16).ok())?
        };
        let slice = SliceId::from_raw(field(16)?)?;
        let part = PartId { slice, index: field(2)? as u8 };
        let (incarnation, length) = (field(16)?, field(8)? as u32);
        let content: Vec<u8> = std::iter::from_fn(|| field(16)).flat_map(u64::to_be_bytes).collect();
        let file = Self { part, content: ContentId::decode(&content)?, incarnation, length };
        (incarnation != 0 && length <= SLICE_BYTES_MAX && file.name() == name).then_some(file)
    }

    /// File offset of the checksums.
    pub(super) fn sums_at(&self) -> u64 {
        u64::from(self.length).next_multiple_of(u64::from(LEAF_BYTES))
    }

    /// Size of the checksums and the footer.
    pub(super) fn end_bytes(&self) -> usize {
        leaf_count(self.length) * 4 + FOOTER_BODY_BYTES + ENVELOPE_BYTES
    }

    /// Encodes the checksums and the footer, which follow the padded data.
    pub(super) fn encode_end(&self, sums: &[u32], root: &Root) -> Vec<u8> {
        let mut body = Vec::with_capacity(FOOTER_BODY_BYTES);
        body.extend_from_slice(&self.part.slice.raw().to_le_bytes());
        body.extend_from_slice(&[self.part.index, 0, 0, 0]);
        body.extend_from_slice(&self.length.to_le_bytes());
        body.extend_from_slice(&self.incarnation.to_le_bytes());
        body.extend_from_slice(root);
        body.extend_from_slice(&self.content.0);
        let mut end = encode_checksums(sums);
        end.extend_from_slice(&FOOTER.seal(&body));
        assert_eq!(end.len(), self.end_bytes());
        end
    }

    /// Returns the root hash from the footer, if the footer belongs to this part.
    pub(super) fn decode_footer(&self, footer: &[u8]) -> Result<Root, EnvelopeError> {
        let (body, _) = FOOTER.open(footer)?;
        let mut fields = Fields::new(body);
        let mut read = || {
            let slice = SliceId::from_raw(fields.u64()?)?;
            let [index, 0, 0, 0] = fields.array()? else { return None };
            let (length, incarnation) = (fields.u32()?, fields.u64()?);
            let root = fields.array()?;
            let content = ContentId(fields.array()?);
            Some((Self { part: PartId { slice, index }, content, incarnation, length }, root))
        };
        match read() {
            Some((large, root)) if large == *self => Ok(root),
            _ => Err(EnvelopeError::Broken),
        }
    }
}
