//! Writes and reads numbers, which are little-endian, and byte strings, which have a length prefix.

use super::Field;
use crate::level::Level;

/// The error for a field or a variant that needs a higher level than the reader has.
pub const NEWER: &str = "field of a newer version";
/// No counter that is read can overflow.
pub const COUNT_MAX: u64 = 1 << 62;
/// Ends a list of later fields.
const END: u8 = 0;

/// The output of the encoder: a buffer, a hash, or the level that the output needs.
pub trait Sink {
    fn u8(&mut self, value: u8);
    fn u16(&mut self, value: u16);
    fn u32(&mut self, value: u32);
    fn u64(&mut self, value: u64);
    /// At most 255 bytes.
    fn bytes(&mut self, value: &[u8]);
    /// Bytes of any length.
    fn long(&mut self, value: &[u8]);

    /// Only a build that supports this level can read the output.
    fn needs(&mut self, _: Level) {}

    /// Like [`Self::long`], for bytes that are costly to compute.
    fn long_with<B: AsRef<[u8]>>(&mut self, encode: impl FnOnce() -> B) {
        self.long(encode().as_ref());
    }

    /// Writes a field that was added at a level, unless it has its default.
    fn later<T: Field + Default + PartialEq>(&mut self, tag: u8, since: Level, value: &T) {
        if *value != T::default() {
            self.needs(since.max(level_of(value)));
            self.u8(tag);
            self.long_with(|| value.to_bytes());
        }
    }

    /// Ends the later fields.
    #[inline]
    fn end(&mut self) {
        self.u8(END);
    }
}

/// The lowest level at which a value may be written.
pub fn level_of(value: &impl Field) -> Level {
    let mut needed = Needed(Level::OLDEST);
    value.write(&mut needed);
    needed.0
}

struct Needed(Level);

impl Sink for Needed {
    fn u8(&mut self, _: u8) {}
    fn u16(&mut self, _: u16) {}
    fn u32(&mut self, _: u32) {}
    fn u64(&mut self, _: u64) {}
    fn bytes(&mut self, _: &[u8]) {}
    fn long(&mut self, _: &[u8]) {}
    fn long_with<B: AsRef<[u8]>>(&mut self, _: impl FnOnce() -> B) {}

    fn needs(&mut self, level: Level) {
        self.0 = self.0.max(level);
    }
}

impl Sink for Vec<u8> {
    #[inline]
    fn u8(&mut self, value: u8) {
        self.push(value);
    }

    #[inline]
    fn u16(&mut self, value: u16) {
        self.extend_from_slice(&value.to_le_bytes());
    }

    #[inline]
    fn u32(&mut self, value: u32) {
        self.extend_from_slice(&value.to_le_bytes());
    }

    #[inline]
    fn u64(&mut self, value: u64) {
        self.extend_from_slice(&value.to_le_bytes());
    }

    #[inline]
    fn bytes(&mut self, value: &[u8]) {
        assert!(value.len() <= 255, "the length is one byte");
        self.push(value.len() as u8);
        self.extend_from_slice(value);
    }

    #[inline]
    fn long(&mut self, value: &[u8]) {
        self.u32(u32::try_from(value.len()).unwrap_or(u32::MAX));
        self.extend_from_slice(value);
    }
}

/// Decodes untrusted bytes field by field. Every error names the field.
pub struct Reader<'a> {
    remaining: &'a [u8],
    level: Level,
    skips_unknown: bool,
}

impl<'a> Reader<'a> {
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self::up_to(Level::TEST, bytes)
    }

    /// Refuses what needs a higher level.
    #[inline]
    pub fn up_to(level: Level, bytes: &'a [u8]) -> Self {
        Self { remaining: bytes, level, skips_unknown: false }
    }

    /// Skips the fields that this build does not know.
    pub fn of_report(bytes: &'a [u8]) -> Self {
        Self { skips_unknown: true, ..Self::new(bytes) }
    }

    /// Reads a value that takes all remaining bytes.
    pub fn whole<T: Field>(mut self) -> Result<T, &'static str> {
        let value = T::read(&mut self)?;
        if self.is_empty() { Ok(value) } else { Err("length") }
    }

    #[inline]
    pub fn permit(&self, level: Level) -> Result<(), &'static str> {
        if level <= self.level && level.is_known() || self.skips_unknown { Ok(()) } else { Err(NEWER) }
    }

    /// Reads what [`Sink::later`] has written.
    #[inline]
    pub fn later<T: Field + Default>(&mut self, tag: u8, since: Level) -> Result<T, &'static str> {
        let Some(rest) = self.remaining.strip_prefix(&[tag]) else { return Ok(T::default()) };
        self.remaining = rest;
        self.permit(since)?;
        Self { remaining: self.long("later field")?, ..*self }.whole()
    }

    /// Reads the end of the later fields. Those before it are unknown to this build.
    pub fn end(&mut self) -> Result<(), &'static str> {
        while self.u8("end of a record")? != END {
            if !self.skips_unknown {
                return Err(NEWER);
            }
            self.long("later field")?;
        }
        Ok(())
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.remaining.is_empty()
    }

    #[inline]
    pub fn remaining(&self) -> &'a [u8] {
        self.remaining
    }

    #[inline]
    fn array<const N: usize>(&mut self, field: &'static str) -> Result<[u8; N], &'static str> {
        let (prefix, rest) = self.remaining.split_first_chunk::<N>().ok_or(field)?;
        self.remaining = rest;
        Ok(*prefix)
    }

    #[inline]
    pub fn u8(&mut self, field: &'static str) -> Result<u8, &'static str> {
        self.array::<1>(field).map(|[byte]| byte)
    }

    #[inline]
    pub fn u16(&mut self, field: &'static str) -> Result<u16, &'static str> {
        self.array(field).map(u16::from_le_bytes)
    }

    #[inline]
    pub fn u32(&mut self, field: &'static str) -> Result<u32, &'static str> {
        self.array(field).map(u32::from_le_bytes)
    }

    #[inline]
    pub fn u64(&mut self, field: &'static str) -> Result<u64, &'static str> {
        self.array(field).map(u64::from_le_bytes)
    }

    /// Reads a counter, and rejects values that could overflow.
    #[inline]
    pub fn count(&mut self, field: &'static str) -> Result<u64, &'static str> {
        let count = self.u64(field)?;
        if count > COUNT_MAX { Err(field) } else { Ok(count) }
    }

    #[inline]
    pub fn u128(&mut self, field: &'static str) -> Result<u128, &'static str> {
        self.array(field).map(u128::from_le_bytes)
    }

    #[inline]
    pub fn bytes(&mut self, field: &'static str) -> Result<&'a [u8], &'static str> {
        let length = usize::from(self.u8(field)?);
        self.take(length, field)
    }

    /// Bytes of any length.
    #[inline]
    pub fn long(&mut self, field: &'static str) -> Result<&'a [u8], &'static str> {
        let length = usize::try_from(self.u32(field)?).map_err(|_| field)?;
        self.take(length, field)
    }

    #[inline]
    fn take(&mut self, length: usize, field: &'static str) -> Result<&'a [u8], &'static str> {
        let (prefix, rest) = self.remaining.split_at_checked(length).ok_or(field)?;
        self.remaining = rest;
        Ok(prefix)
    }
}
