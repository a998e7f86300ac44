//! Record encoding. One encoder feeds both a state's image and its hash, so no field can be in one and
//! missing from the other. Numbers are little-endian; byte strings have a length prefix.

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

/// A record type: its key and its encoding.
pub trait StateRecord: Clone {
    type Key: Ord + Clone;
    /// Identifies the table in images and hashes. It never changes and is never 0.
    const TABLE: u8;
    fn put<S: Sink>(&self, key: &Self::Key, sink: &mut S);
    /// Decodes a record. The error names the invalid field.
    fn take(reader: &mut Reader<'_>) -> Result<(Self::Key, Self), &'static str>;

    /// Encodes the derived fields. They move with a slot, but are neither hashed nor in an image.
    fn put_derived(&self, _sink: &mut Vec<u8>) {}

    fn take_derived(&mut self, _reader: &mut Reader<'_>) -> Result<(), &'static str> {
        Ok(())
    }
}

impl Sink for Vec<u8> {
    fn u8(&mut self, value: u8) {
        self.push(value);
    }

    fn u16(&mut self, value: u16) {
        self.extend_from_slice(&value.to_le_bytes());
    }

    fn u32(&mut self, value: u32) {
        self.extend_from_slice(&value.to_le_bytes());
    }

    fn u64(&mut self, value: u64) {
        self.extend_from_slice(&value.to_le_bytes());
    }

    fn bytes(&mut self, value: &[u8]) {
        assert!(value.len() <= 255, "the length is one byte");
        self.push(value.len() as u8);
        self.extend_from_slice(value);
    }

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
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self { remaining: bytes }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.remaining.is_empty()
    }

    pub(crate) fn remaining(&self) -> &'a [u8] {
        self.remaining
    }

    fn array<const N: usize>(&mut self, field: &'static str) -> Result<[u8; N], &'static str> {
        let (prefix, rest) = self.remaining.split_first_chunk::<N>().ok_or(field)?;
        self.remaining = rest;
        Ok(*prefix)
    }

    pub fn u8(&mut self, field: &'static str) -> Result<u8, &'static str> {
        self.array::<1>(field).map(|[byte]| byte)
    }

    pub(crate) fn u16(&mut self, field: &'static str) -> Result<u16, &'static str> {
        self.array(field).map(u16::from_le_bytes)
    }

    pub(crate) fn u32(&mut self, field: &'static str) -> Result<u32, &'static str> {
        self.array(field).map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self, field: &'static str) -> Result<u64, &'static str> {
        self.array(field).map(u64::from_le_bytes)
    }

    /// Reads a counter, and rejects values that could overflow.
    pub(crate) fn count(&mut self, field: &'static str) -> Result<u64, &'static str> {
        let count = self.u64(field)?;
        if count > 1 << 62 { Err(field) } else { Ok(count) }
    }

    pub(crate) fn u128(&mut self, field: &'static str) -> Result<u128, &'static str> {
        self.array(field).map(u128::from_le_bytes)
    }

    pub(crate) fn bytes(&mut self, field: &'static str) -> Result<&'a [u8], &'static str> {
        let length = usize::from(self.u8(field)?);
        self.take(length, field)
    }

    /// Bytes of any length.
    pub(crate) fn long(&mut self, field: &'static str) -> Result<&'a [u8], &'static str> {
        let length = usize::try_from(self.u32(field)?).map_err(|_| field)?;
        self.take(length, field)
    }

    fn take(&mut self, length: usize, field: &'static str) -> Result<&'a [u8], &'static str> {
        let (prefix, rest) = self.remaining.split_at_checked(length).ok_or(field)?;
        self.remaining = rest;
        Ok(prefix)
    }
}
