//! Writes and reads numbers, which are little-endian, and byte strings, which have a length prefix.

/// The output of the encoder: a buffer or a hash.
pub trait Sink {
    fn u8(&mut self, value: u8);
    fn u16(&mut self, value: u16);
    fn u32(&mut self, value: u32);
    fn u64(&mut self, value: u64);
    /// At most 255 bytes.
    fn bytes(&mut self, value: &[u8]);
    /// Bytes of any length.
    fn long(&mut self, value: &[u8]);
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
}

impl<'a> Reader<'a> {
    #[inline]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { remaining: bytes }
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
        if count > 1 << 62 { Err(field) } else { Ok(count) }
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
