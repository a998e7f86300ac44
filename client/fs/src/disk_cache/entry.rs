//! The name and the bytes of one file of the cache. Pure.
//!
//! ```text
//! ranges/SLICE-FROM-TO    | leaf: 4,096 bytes | CRC32C | leaf | CRC32C | … the slice's last leaf may be shorter
//! ```
//!
//! A checksum also covers the cluster, the slice with its digest, and the leaf's offset. So intact bytes in a wrong place fail it too.

use crate::data::SliceRange;
use mooseng_core::checksum::crc32c_of;
use mooseng_core::class::{LEAF_BYTES, SLICE_BYTES_MAX};
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::{ClusterId, SliceId};
use mooseng_core::plant;

pub(super) const DIRECTORY: &str = "ranges";
const LEAF: usize = LEAF_BYTES as usize;
const CHECKSUM_BYTES: usize = 4;

/// A range of a slice.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Key {
    pub(super) slice: SliceId,
    pub(super) from: u32,
    pub(super) to: u32,
}

impl Key {
    pub(super) fn of(range: &SliceRange<'_>) -> Self {
        Self { slice: range.info.stored_id(), from: range.offset, to: range.offset + range.length }
    }

    /// `None` if the cache gives no file this name.
    pub(super) fn parse(name: &str) -> Option<Self> {
        let mut fields = name.split('-');
        let slice = SliceId::from_raw(u64::from_str_radix(fields.next()?, 16).ok()?)?;
        let key = Self { slice, from: fields.next()?.parse().ok()?, to: fields.next()?.parse().ok()? };
        let is_valid = key.from < key.to && key.to <= SLICE_BYTES_MAX && key.from.is_multiple_of(LEAF_BYTES);
        (is_valid && key.name() == name).then_some(key)
    }

    fn name(self) -> String {
        format!("{}-{}-{}", self.slice, self.from, self.to)
    }

    pub(super) fn path(self) -> String {
        format!("{DIRECTORY}/{}", self.name())
    }

    pub(super) fn length(self) -> u32 {
        self.to - self.from
    }

    /// The space of its file, in whole blocks of the disk.
    pub(super) fn disk_bytes(self) -> u64 {
        encoded_bytes(self.length()).next_multiple_of(LEAF) as u64
    }
}

pub(super) fn encoded_bytes(length: u32) -> usize {
    length as usize + length.div_ceil(LEAF_BYTES) as usize * CHECKSUM_BYTES
}

/// Encodes and verifies the leaves of one slice.
pub(super) struct LeafCodec {
    identity: Vec<u8>,
}

impl LeafCodec {
    pub(super) fn new(cluster: ClusterId, info: &SliceInfo) -> Self {
        let mut identity =
            [cluster.0, info.stored_id().raw(), u64::from(info.length)].map(u64::to_le_bytes).concat();
        identity.extend(info.digest.iter().flat_map(|digest| digest.0));
        Self { identity }
    }

    fn checksum(&self, offset: u32, leaf: &[u8]) -> [u8; CHECKSUM_BYTES] {
        crc32c_of(&[&self.identity[..], &offset.to_le_bytes()[..], leaf]).to_le_bytes()
    }

    pub(super) fn encode(&self, from: u32, bytes: &[u8]) -> Vec<u8> {
        let mut encoded = Vec::with_capacity(encoded_bytes(bytes.len() as u32));
        for (leaf, offset) in bytes.chunks(LEAF).zip((from..).step_by(LEAF)) {
            encoded.extend_from_slice(leaf);
            encoded.extend(self.checksum(offset, leaf));
        }
        encoded
    }

    /// Appends the bytes of `range` to `target`. `None` if any is damaged or missing.
    pub(super) fn decode(&self, range: Key, encoded: &[u8], target: &mut Vec<u8>) -> Option<()> {
        for (stored, offset) in encoded.chunks(LEAF + CHECKSUM_BYTES).zip((range.from..).step_by(LEAF)) {
            let (leaf, checksum) = stored.split_last_chunk::<CHECKSUM_BYTES>()?;
            let is_damaged = *checksum != self.checksum(offset, leaf);
            if plant!("disk-cache-trusts-its-disk", is_damaged, false) {
                return None;
            }
            target.extend_from_slice(leaf);
        }
        (encoded.len() == encoded_bytes(range.length())).then_some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::class::StorageClass;
    use mooseng_core::cross_checksum::{ContentId, SliceDigest};

    fn codec(cluster: u64, slice: u64, length: u32) -> LeafCodec {
        let slice = SliceId::from_raw(slice).unwrap();
        LeafCodec::new(
            ClusterId(cluster),
            &SliceInfo::stored(slice, StorageClass::default(), length, Vec::new()),
        )
    }

    #[test]
    fn any_flipped_or_missing_byte_is_noticed() {
        let codec = codec(1, 1, 5_000);
        let key = Key::parse("0000000000000001-0-5000").unwrap();
        let encoded = codec.encode(0, &[7; 5_000]);
        let mut decoded = Vec::new();
        assert_eq!(codec.decode(key, &encoded, &mut decoded), Some(()));
        assert_eq!(decoded, [7; 5_000]);
        for at in 0..encoded.len() {
            let mut flipped = encoded.clone();
            flipped[at] ^= 1;
            assert_eq!(codec.decode(key, &flipped, &mut Vec::new()), None);
            assert_eq!(codec.decode(key, &encoded[..at], &mut Vec::new()), None);
        }
    }

    #[test]
    fn a_leaf_of_another_cluster_slice_or_offset_is_refused() {
        let key = Key::parse("0000000000000001-0-4096").unwrap();
        let accepts = |writer: LeafCodec, from| {
            codec(1, 1, 9_000).decode(key, &writer.encode(from, &[7; LEAF]), &mut Vec::new()).is_some()
        };
        assert!(accepts(codec(1, 1, 9_000), 0));
        assert!(!accepts(codec(1, 1, 9_000), LEAF_BYTES));
        for other in [codec(2, 1, 9_000), codec(1, 2, 9_000), codec(1, 1, 9_001)] {
            assert!(!accepts(other, 0));
        }
    }

    #[test]
    fn a_slice_with_the_same_id_and_other_bytes_is_refused() {
        let key = Key::parse("0000000000000001-0-9").unwrap();
        let [old, new] = [1, 2].map(|checksum| {
            let mut info = SliceInfo::stored(key.slice, StorageClass::default(), 9, Vec::new());
            info.digest = Some(SliceDigest::trusted(std::iter::once(checksum)));
            assert_eq!(info.content_id(), ContentId::TRUSTED);
            LeafCodec::new(ClusterId(1), &info)
        });
        assert_eq!(new.decode(key, &old.encode(0, &[7; 9]), &mut Vec::new()), None);
    }

    #[test]
    fn other_names_are_no_keys() {
        for name in [
            "",
            "0000000000000001-0",
            "0000000000000001-0-0",
            "0000000000000001-5-9",
            "0000000000000001-4096-9",
            "1-0-9",
            "0000000000000001-0-9-9",
            "0000000000000001-0-4000000000",
        ] {
            assert_eq!(Key::parse(name), None, "{name}");
        }
    }
}
