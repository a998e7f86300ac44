//! Checksums. CRC-32C protects blocks and frames at a third of the cost of a copy. Blake3, which callers use
//! directly, protects identities, tables and metadata.
//!
//! A stored part has one checksum per leaf of [`LEAF_BYTES`], so small reads are cheap to verify. The
//! checksum also covers the leaf's location:
//!
//! ```text
//!  0         8       9                17
//! +---------+-------+----------------+----------------------- - -
//! |  slice  | index | number of leaf |  the leaf's bytes
//! +---------+-------+----------------+----------------------- - -
//! ```
//!
//! Numbers are little-endian. A misdirected block, or one from another part, fails verification.

use crate::class::LEAF_BYTES;
use crate::id::PartId;
use crate::plant;

/// CRC-32C (Castagnoli) of the bytes.
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes) as u32
}

/// CRC-32C of the concatenated pieces.
pub fn crc32c_of(pieces: &[&[u8]]) -> u32 {
    let mut digest = crc_fast::Digest::new(crc_fast::CrcAlgorithm::Crc32Iscsi);
    for piece in pieces {
        digest.update(piece);
    }
    digest.finalize() as u32
}

/// Checksum of leaf `number` of a part. The last leaf may be short.
pub fn leaf(part: PartId, number: u64, data: &[u8]) -> u32 {
    assert!(data.len() <= LEAF_BYTES as usize, "a leaf of {} bytes", data.len());
    let mut location = [0u8; 17];
    location[..8].copy_from_slice(&part.slice.raw().to_le_bytes());
    location[8] = part.index;
    location[9..].copy_from_slice(&number.to_le_bytes());
    plant!("leaf-checksum-ignores-location", crc32c_of(&[&location, data]), crc32c(data))
}

/// Leaf checksums of `data`, which starts at leaf `first` of its part.
pub fn leaves(part: PartId, first: u64, data: &[u8]) -> Vec<u32> {
    data.chunks(LEAF_BYTES as usize).zip(first..).map(|(bytes, number)| leaf(part, number, bytes)).collect()
}

/// Derives a copy's leaf checksums from those of another copy of the slice.
///
/// CRC-32C is linear: a different part index flips the same bits in the checksums of all leaves of equal
/// length, so one full leaf gives the difference.
pub fn leaves_of_copy(copy: PartId, data: &[u8], other: &[u32]) -> Vec<u32> {
    assert_eq!(other.len(), data.len().div_ceil(LEAF_BYTES as usize), "one checksum per leaf");
    let mut changed: Option<u32> = None;
    let checksum = |((bytes, other), number): ((&[u8], &u32), u64)| match changed {
        Some(changed) if bytes.len() == LEAF_BYTES as usize => other ^ changed,
        _ => {
            let checksum = leaf(copy, number, bytes);
            changed = Some(checksum ^ other);
            checksum
        }
    };
    data.chunks(LEAF_BYTES as usize).zip(other).zip(0..).map(checksum).collect()
}

/// Number, within the part, of the first leaf whose checksum is wrong or missing. `data` starts at leaf
/// `first`.
pub fn first_bad_leaf(part: PartId, first: u64, data: &[u8], checksums: &[u32]) -> Option<u64> {
    let mut checksums = checksums.iter();
    let mut leaves = data.chunks(LEAF_BYTES as usize).zip(first..);
    let (_, bad) = leaves.find(|(bytes, number)| checksums.next() != Some(&leaf(part, *number, bytes)))?;
    Some(bad)
}

/// Encodes checksums in the disk and wire format.
pub fn encode_checksums(checksums: &[u32]) -> Vec<u8> {
    checksums.iter().flat_map(|checksum| checksum.to_le_bytes()).collect()
}

/// Decodes checksums, ignoring an incomplete last one.
pub fn decode_checksums(bytes: &[u8]) -> Vec<u32> {
    bytes.as_chunks().0.iter().map(|checksum| u32::from_le_bytes(*checksum)).collect()
}

/// Detects damage to the checksums of a part. It does not hold against an attacker, as they do not.
pub type Root = [u8; 8];

/// Root hash of a part: Blake3 over its id, length and leaf checksums.
pub fn root(part: PartId, length: u64, checksums: &[u32]) -> Root {
    let mut hasher = blake3::Hasher::new();
    hasher.update(b"mooseng part root 1");
    hasher.update(&part.slice.raw().to_le_bytes()).update(&[part.index]).update(&length.to_le_bytes());
    for checksum in checksums {
        hasher.update(&checksum.to_le_bytes());
    }
    let hash = hasher.finalize();
    std::array::from_fn(|at| hash.as_bytes()[at])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::{SliceId, Slot};

    fn part(counter: u64, index: u8) -> PartId {
        PartId { slice: SliceId::new(0, Slot::new(3).unwrap(), counter).unwrap(), index }
    }

    #[test]
    fn leaf_checksum_depends_on_location() {
        let data = [7u8; LEAF_BYTES as usize];
        let checksum = leaf(part(1, 0), 0, &data);
        let others = [
            leaf(part(2, 0), 0, &data),
            leaf(part(1, 1), 0, &data),
            leaf(part(1, 0), 1, &data),
            leaf(part(1, 0), 0, &data[1..]),
            leaf(part(1, 0), 0, &[]),
        ];
        assert!(others.iter().all(|other| *other != checksum));
    }

    #[test]
    fn bit_flips_are_detected_at_boundary_lengths() {
        let leaf_bytes = LEAF_BYTES as usize;
        for length in [0, 1, leaf_bytes - 1, leaf_bytes, leaf_bytes + 1, 3 * leaf_bytes, 3 * leaf_bytes + 5] {
            let mut data: Vec<u8> = (0..length).map(|at| (at * 31 % 251) as u8).collect();
            let checksums = leaves(part(9, 2), 4, &data);
            assert_eq!(checksums.len(), length.div_ceil(leaf_bytes));
            assert_eq!(first_bad_leaf(part(9, 2), 4, &data, &checksums), None);
            for at in [0, length / 2, length.saturating_sub(1)].into_iter().filter(|at| *at < length) {
                data[at] ^= 4;
                let bad = 4 + (at / leaf_bytes) as u64;
                assert_eq!(first_bad_leaf(part(9, 2), 4, &data, &checksums), Some(bad));
                data[at] ^= 4;
            }
            if let Some((_, short)) = checksums.split_last() {
                let last = 4 + short.len() as u64;
                assert_eq!(first_bad_leaf(part(9, 2), 4, &data, short), Some(last));
            }
        }
    }

    #[test]
    fn derived_checksums_match_computed_ones() {
        for length in [0, 1, 4_095, 4_096, 4_097, 12_288, 20_000] {
            let data: Vec<u8> = (0..length).map(|at| (at * 37 % 253) as u8).collect();
            let first = leaves(part(7, 0), 0, &data);
            for index in [1, 2, 32] {
                let copy = part(7, index);
                assert_eq!(leaves_of_copy(copy, &data, &first), leaves(copy, 0, &data), "{length} bytes");
            }
        }
    }

    /// These values are part of the disk format and must never change.
    #[test]
    fn checksums_and_roots_are_pinned() {
        assert_eq!(leaf(part(0x123, 5), 7, b"moose"), PINNED_LEAF);
        let root = root(part(0x123, 5), 5, &[PINNED_LEAF]);
        assert_eq!(root[..4], PINNED_ROOT);
    }

    const PINNED_LEAF: u32 = 0xcdbe_9d10;
    const PINNED_ROOT: [u8; 4] = [82, 24, 154, 220];

    #[test]
    fn root_covers_id_length_and_every_checksum() {
        let whole = root(part(1, 0), 9, &[1, 2]);
        let others = [
            root(part(2, 0), 9, &[1, 2]),
            root(part(1, 1), 9, &[1, 2]),
            root(part(1, 0), 8, &[1, 2]),
            root(part(1, 0), 9, &[2, 1]),
            root(part(1, 0), 9, &[1]),
        ];
        assert!(others.iter().all(|other| *other != whole));
    }

    #[test]
    fn crc32c_matches_the_standard_check_value() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
        assert_eq!(crc32c_of(&[b"1234", b"", b"56789"]), 0xe306_9283);
    }
}
