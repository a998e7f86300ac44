//! Encoding primitives for a group's binary formats: little-endian integers and length-prefixed strings.

use bytes::{Buf, Bytes};

/// A decoding error that names the invalid field.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{field}: {why}")]
pub struct WireError {
    pub field: &'static str,
    pub why: String,
}

pub(super) fn malformed<T>(field: &'static str, why: impl Into<String>) -> Result<T, WireError> {
    Err(WireError { field, why: why.into() })
}

/// Reads fields in sequence from a buffer.
pub(super) struct WireReader {
    /// The bytes that have not been read.
    pub(super) rest: Bytes,
}

impl WireReader {
    fn require(&self, field: &'static str, count: usize) -> Result<(), WireError> {
        if self.rest.len() < count {
            return malformed(field, format!("{count} bytes needed, {} left", self.rest.len()));
        }
        Ok(())
    }

    pub(super) fn read_u8(&mut self, field: &'static str) -> Result<u8, WireError> {
        self.require(field, 1).map(|()| self.rest.get_u8())
    }

    pub(super) fn read_u32(&mut self, field: &'static str) -> Result<u32, WireError> {
        self.require(field, 4).map(|()| self.rest.get_u32_le())
    }

    pub(super) fn read_u64(&mut self, field: &'static str) -> Result<u64, WireError> {
        self.require(field, 8).map(|()| self.rest.get_u64_le())
    }

    /// Reads a string with a u32 length prefix.
    pub(super) fn string(&mut self, field: &'static str) -> Result<Bytes, WireError> {
        let length = self.read_u32(field)? as usize;
        self.require(field, length).map(|()| self.rest.split_to(length))
    }

    /// Fails if bytes remain, since that means the format was misread.
    pub(super) fn end(self, field: &'static str) -> Result<(), WireError> {
        if self.rest.is_empty() {
            return Ok(());
        }
        malformed(field, format!("{} trailing bytes", self.rest.len()))
    }
}

/// Appends a string with a u32 length prefix.
pub(super) fn put_string(out: &mut Vec<u8>, bytes: &[u8]) {
    let length = u32::try_from(bytes.len()).expect("strings are far smaller than 4 GiB");
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(bytes);
}
