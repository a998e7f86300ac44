//! The key of a volume's record. A search compares numbers, and only a long key needs an allocation.

use mooseng_core::codec::{Field, Reader, Sink};
use std::sync::Arc;

const HEAD_BYTES: usize = 24;

/// Has the order of its bytes.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct RecordKey {
    /// Big-endian, and padded with zeros.
    head: (u64, u64, u64),
    tail: Tail,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Tail {
    /// The length of a key that fits into the head.
    Short(u8),
    /// The whole key.
    Long(Arc<[u8]>),
}

impl RecordKey {
    pub(super) fn new(bytes: &[u8]) -> Self {
        let length = bytes.len().min(HEAD_BYTES);
        let mut words = [[0; 8]; 3];
        words.as_flattened_mut()[..length].copy_from_slice(&bytes[..length]);
        let tail = if length == bytes.len() { Tail::Short(length as u8) } else { Tail::Long(bytes.into()) };
        Self { head: words.map(u64::from_be_bytes).into(), tail }
    }

    /// The first byte, or 0.
    pub(super) fn table(&self) -> u8 {
        self.head.0.to_be_bytes()[0]
    }

    pub(super) fn with_bytes<T>(&self, read: impl FnOnce(&[u8]) -> T) -> T {
        match &self.tail {
            Tail::Short(length) => {
                let words = <[u64; 3]>::from(self.head).map(u64::to_be_bytes);
                read(&words.as_flattened()[..usize::from(*length)])
            }
            Tail::Long(bytes) => read(bytes),
        }
    }
}

impl Field for RecordKey {
    fn write<S: Sink>(&self, sink: &mut S) {
        self.with_bytes(|bytes| sink.long(bytes));
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, &'static str> {
        reader.long("key").map(Self::new)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_keep_their_bytes_and_their_order() {
        let mut all = Vec::new();
        for zeros in 0..HEAD_BYTES + 3 {
            all.extend([&[][..], &[1], &[1, 0], &[255]].map(|end| [&vec![0_u8; zeros][..], end].concat()));
        }
        let mut keys = Vec::from_iter(all.iter().map(|bytes| RecordKey::new(bytes)));
        keys.sort();
        all.sort();
        assert_eq!(Vec::from_iter(keys.iter().map(|key| key.with_bytes(<[u8]>::to_vec))), all);
    }
}
