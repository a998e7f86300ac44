//! The wrapper around each file's header or footer. It distinguishes a damaged file from a file of another
//! program, format or version before any other byte is trusted.
//!
//! ```text
//!  0        8          12         16                         length-4      length
//! +--------+----------+----------+---- ... ------------------+-------------+
//! | magic  | version  | length   |  format-specific body     | CRC-32C     |
//! +--------+----------+----------+---- ... ------------------+-------------+
//! ```
//!
//! All numbers are little-endian. `length` counts everything from the magic to the checksum, and the checksum
//! covers everything before it. Future versions must keep these rules.

use crate::error::StorageError;
use crate::field::Fields;
use mooseng_core::checksum::crc32c;

/// Size of an envelope without its body.
pub(crate) const ENVELOPE_BYTES: usize = 20;

/// Filler for the bytes of an unreadable sector.
pub(crate) const UNREADABLE: u8 = 0xff;

/// A file format, and the version of it that this program reads and writes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Envelope {
    pub(crate) magic: &'static [u8; 8],
    pub(crate) version: u32,
    /// Name used in error messages.
    pub(crate) name: &'static str,
    /// Max envelope length, in any version.
    pub(crate) bytes_max: usize,
}

/// Why an envelope failed to decode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum EnvelopeError {
    /// The magic does not match.
    Foreign,
    /// Intact, but of an unsupported version.
    Version(u32),
    /// Truncated, malformed, or with a wrong checksum.
    Broken,
}

impl Envelope {
    pub(crate) fn seal(&self, body: &[u8]) -> Vec<u8> {
        let length = body.len() + ENVELOPE_BYTES;
        assert!(length <= self.bytes_max, "a {} header of {length} bytes", self.name);
        let mut sealed = Vec::with_capacity(length);
        sealed.extend_from_slice(self.magic);
        sealed.extend_from_slice(&self.version.to_le_bytes());
        sealed.extend_from_slice(&(length as u32).to_le_bytes());
        sealed.extend_from_slice(body);
        let checksum = crc32c(&sealed);
        sealed.extend_from_slice(&checksum.to_le_bytes());
        assert_eq!(sealed.len(), length);
        sealed
    }

    /// Decodes the envelope at the start of `bytes`. Returns its body and its total length.
    pub(crate) fn open<'a>(&self, bytes: &'a [u8]) -> Result<(&'a [u8], usize), EnvelopeError> {
        let mut fields = Fields::new(bytes);
        let magic = fields.take(8).ok_or(EnvelopeError::Foreign)?;
        if magic != self.magic {
            // A zeroed or unreadable magic, or one flipped bit, indicates damage, not a foreign file.
            let flipped: u32 =
                magic.iter().zip(self.magic).map(|(found, own)| (found ^ own).count_ones()).sum();
            let lost = flipped == 1 || magic == [0; 8] || magic == [UNREADABLE; 8];
            return Err(if lost { EnvelopeError::Broken } else { EnvelopeError::Foreign });
        }
        let version = fields.u32().ok_or(EnvelopeError::Broken)?;
        let length = fields.u32().ok_or(EnvelopeError::Broken)? as usize;
        if length < ENVELOPE_BYTES || length > self.bytes_max {
            return Err(EnvelopeError::Broken);
        }
        let body = fields.take(length - ENVELOPE_BYTES).ok_or(EnvelopeError::Broken)?;
        let checksum = fields.u32().ok_or(EnvelopeError::Broken)?;
        if checksum != crc32c(&bytes[..length - 4]) {
            return Err(EnvelopeError::Broken);
        }
        if version == self.version { Ok((body, length)) } else { Err(EnvelopeError::Version(version)) }
    }

    /// Converts a fault into an error for the operator.
    pub(crate) fn explain(&self, fault: EnvelopeError, file: &str) -> StorageError {
        let (why, remedy) = match fault {
            EnvelopeError::Foreign => (
                format!("not a MooseNG {}", self.name),
                "move it away, or point the server at its own data directory",
            ),
            EnvelopeError::Version(version) => (
                format!(
                    "this {} has format version {version}, and this program knows {}",
                    self.name, self.version
                ),
                "start the version of MooseNG that wrote it",
            ),
            EnvelopeError::Broken => (
                format!("the header of this {} is truncated or fails its checksum", self.name),
                "empty the data directory and let the server join again as a new one",
            ),
        };
        StorageError::Refused { file: file.to_owned(), why, remedy }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FORMAT: Envelope = Envelope { magic: b"MOOSETST", version: 3, name: "test", bytes_max: 64 };

    #[test]
    fn envelope_round_trips() {
        let mut sealed = FORMAT.seal(b"body");
        sealed.extend_from_slice(b"more");
        assert_eq!(FORMAT.open(&sealed), Ok((&b"body"[..], 24)));
    }

    #[test]
    fn every_bit_flip_and_truncation_is_detected() {
        let sealed = FORMAT.seal(b"body");
        for bit in 0..sealed.len() * 8 {
            let mut flipped = sealed.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(FORMAT.open(&flipped), Err(EnvelopeError::Broken), "bit {bit}");
        }
        for len in 0..sealed.len() {
            assert!(FORMAT.open(&sealed[..len]).is_err(), "truncated to {len}");
        }
    }

    #[test]
    fn version_error_names_both_versions() {
        let newer = Envelope { version: 4, ..FORMAT }.seal(b"whatever else it holds");
        let fault = FORMAT.open(&newer).unwrap_err();
        assert_eq!(
            FORMAT.explain(fault, "a/b").to_string(),
            "a/b: this test has format version 4, and this program knows 3; start the version of MooseNG that \
             wrote it"
        );
    }
}
