//! The name and the bytes of the object that holds a slice. Pure.
//!
//! ```text
//! name   parts/SLOT/SLICE          4 and 16 hexadecimal digits
//! tag    the content ID            hexadecimal
//! bytes  | leaf 0 | checksum | leaf 1 | checksum | … | last leaf | checksum |
//! ```
//!
//! So one ranged request returns leaves with the checksums of their writer.

use bytes::Bytes;
use mooseng_core::checksum::first_bad_leaf;
use mooseng_core::class::LEAF_BYTES;
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::env::ObjectRange;
use mooseng_core::id::{PartId, SliceId, Slot};
use mooseng_net::hosts::{from_hex, to_hex};
use std::ops::Range;

pub(super) const PARTS_PREFIX: &str = "parts/";
const CHECKSUM_BYTES: u64 = 4;
const STRIDE_BYTES: u64 = LEAF_BYTES as u64 + CHECKSUM_BYTES;

/// Leaves of a part, as a bucket has returned them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Leaves {
    pub(super) data: Bytes,
    pub(super) sums: Vec<u32>,
    pub(super) part_length: u32,
    pub(super) content_id: Bytes,
    /// All leaves match their checksums.
    pub(super) is_intact: bool,
}

/// Sorts before the names of this slot, and after those of all lower slots.
pub(super) fn slot_start(slot: Slot) -> String {
    format!("{PARTS_PREFIX}{:04x}", slot.get())
}

pub(super) fn object_name(slice: SliceId) -> String {
    format!("{}/{:016x}", slot_start(slice.slot()), slice.raw())
}

/// `None` if no chunk server has chosen this name.
pub(super) fn slice_of_object(name: &str) -> Option<SliceId> {
    let (_, digits) = name.rsplit_once('/')?;
    let slice = SliceId::from_raw(u64::from_str_radix(digits, 16).ok()?)?;
    (object_name(slice) == name).then_some(slice)
}

pub(super) fn tag(content: ContentId) -> String {
    to_hex(&content.0)
}

pub(super) fn part_length(object_bytes: u64) -> u32 {
    let checksums = object_bytes.div_ceil(STRIDE_BYTES) * CHECKSUM_BYTES;
    u32::try_from(object_bytes.saturating_sub(checksums)).unwrap_or(u32::MAX)
}

/// The bytes of the object with the leaves that a range of the part touches: at least one.
pub(super) fn range(offset: u32, length: u32) -> Range<u64> {
    assert!(offset.is_multiple_of(LEAF_BYTES), "a read begins at a leaf");
    let start = u64::from(offset / LEAF_BYTES) * STRIDE_BYTES;
    start..start + u64::from(length.div_ceil(LEAF_BYTES).max(1)) * STRIDE_BYTES
}

pub(super) fn encode(data: &[u8], sums: &[u32]) -> Bytes {
    assert_eq!(sums.len(), data.len().div_ceil(LEAF_BYTES as usize), "one checksum per leaf");
    let mut object = Vec::with_capacity(data.len() + size_of_val(sums));
    for (leaf, sum) in data.chunks(LEAF_BYTES as usize).zip(sums) {
        object.extend_from_slice(leaf);
        object.extend_from_slice(&sum.to_le_bytes());
    }
    object.into()
}

/// Decodes the reply to a read of [`range`].
pub(super) fn decode(part: PartId, offset: u32, read: &ObjectRange) -> Leaves {
    let mut data = Vec::with_capacity(read.bytes.len());
    let mut sums = Vec::new();
    let strides =
        read.bytes.chunks(STRIDE_BYTES as usize).filter_map(|stride| stride.split_last_chunk::<4>());
    for (leaf, sum) in strides.filter(|(leaf, _)| !leaf.is_empty()) {
        data.extend_from_slice(leaf);
        sums.push(u32::from_le_bytes(*sum));
    }
    Leaves {
        is_intact: first_bad_leaf(part, u64::from(offset / LEAF_BYTES), &data, &sums).is_none(),
        data: data.into(),
        sums,
        part_length: part_length(read.object_bytes),
        content_id: from_hex(&read.tag).map(|id| ContentId(id).encode()).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::checksum::leaves;

    fn slice(slot: u16, counter: u64) -> SliceId {
        SliceId::new(0, Slot::new(slot).unwrap(), counter).unwrap()
    }

    #[test]
    fn names_sort_like_slices_and_other_names_are_ignored() {
        assert_eq!(object_name(slice(10, 255)), "parts/000a/0000a000000000ff");
        let slices = [slice(0, 9), slice(0, 16), slice(4_095, 1), slice(4_097, 1)];
        assert!(slices.is_sorted() && slices.map(object_name).is_sorted());
        assert_eq!(slices.map(|slice| slice_of_object(&object_name(slice))), slices.map(Some));
        for other in ["identity", "parts/000b/0000a000000000ff", "parts/000a/a000000000ff", "parts/"] {
            assert_eq!(slice_of_object(other), None, "{other}");
        }
    }

    #[test]
    fn a_range_has_its_leaves_and_shows_damage() {
        let part = PartId { slice: slice(1, 2), index: 0 };
        let data = Vec::from_iter((0..10_000_u32).map(|at| (at % 251) as u8));
        let mut content = ContentId::TRUSTED;
        content.0[1] = 0xab;
        let object = encode(&data, &leaves(part, 0, &data));
        let read = |part, bytes| {
            decode(part, 4_096, &ObjectRange { bytes, object_bytes: 10_012, tag: tag(content) })
        };
        assert_eq!((object.len(), range(4_096, 4_097)), (10_012, 4_100..12_300));
        let found = read(part, object.slice(4_100..));
        assert!(found.is_intact && content.matches(&found.content_id));
        assert_eq!((&found.data[..], found.part_length), (&data[4_096..], 10_000));
        assert!(!read(part, object.slice(4_100..9_000)).is_intact, "cut short");
        assert!(!read(part, object.slice(..4_100)).is_intact, "another leaf");
        assert!(!read(PartId { slice: slice(1, 3), index: 0 }, object.slice(4_100..)).is_intact);
    }
}
