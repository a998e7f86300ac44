//! Encodes a slice into parts with checksums. Pure, and expensive enough to run off the reactor.

use bytes::Bytes;
use mooseng_core::class::StorageClass;
use mooseng_core::cross_checksum::{CrossChecksum, SliceDigest};
use mooseng_core::erasure::{Layout, codec};
use mooseng_core::id::{PartId, SliceId};
use mooseng_core::{checksum, plant};

/// One part, ready to be sent.
pub(super) struct Encoded {
    pub(super) part: PartId,
    pub(super) bytes: Bytes,
    pub(super) sums: Vec<u32>,
    /// Empty if the writer is trusted.
    pub(super) cross_checksum: Bytes,
}

/// `class` must be the effective class for a slice of this length. Copies and data parts share the slice's
/// buffer.
pub(super) fn encode(slice: SliceId, class: StorageClass, bytes: &Bytes) -> Vec<Encoded> {
    let layout = Layout::new(class, bytes.len() as u32);
    let data_part = |index: u8| {
        let start = layout.part_start(index) as usize;
        bytes.slice(start..start + layout.part_bytes(index) as usize)
    };
    let mut parts: Vec<Bytes>;
    if class.is_copies() {
        parts = vec![bytes.clone(); usize::from(class.parts())];
    } else {
        parts = (0..class.data()).map(data_part).collect();
        let mut parity = vec![vec![0; layout.part_bytes_max() as usize]; usize::from(class.parity())];
        let length = |part: &'_ Bytes| plant!("parity-from-stale-part", part.len(), part.len() / 2);
        let data: Vec<&[u8]> = parts.iter().map(|part| &part[..length(part)]).collect();
        codec(class.data(), class.parity()).encode(&data, &mut parity);
        parts.extend(parity.into_iter().map(Bytes::from));
    }
    let mut encoded: Vec<Encoded> = Vec::with_capacity(parts.len());
    for (bytes, index) in parts.into_iter().zip(0..) {
        let part = PartId { slice, index };
        let sums = match encoded.first() {
            Some(first) if class.is_copies() => checksum::leaves_of_copy(part, &bytes, &first.sums),
            _ => checksum::leaves(part, 0, &bytes),
        };
        encoded.push(Encoded { part, bytes, sums, cross_checksum: Bytes::new() });
    }
    encoded
}

/// Gives the parts their cross-checksum, and returns its digest for the commit.
pub(super) fn add_cross_checksum(layout: Layout, parts: &mut [Encoded]) -> SliceDigest {
    let bytes: Vec<Bytes> = parts.iter().map(|part| part.bytes.clone()).collect();
    let sum = CrossChecksum::new(layout, &bytes);
    parts.iter_mut().for_each(|part| part.cross_checksum = sum.encode());
    sum.digest()
}

/// The digest of parts that need no cross-checksum.
pub(super) fn trusted_digest(parts: &[Encoded]) -> SliceDigest {
    SliceDigest::trusted(parts.iter().flat_map(|part| &part.sums).copied())
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::Slot;

    #[test]
    fn parts_have_the_layout_length_and_valid_checksums() {
        let slice = SliceId::new(0, Slot::default(), 3).unwrap();
        for (class, length) in
            [("copies=3", 0), ("copies=2", 5_000), ("ec=4+2", 300_000), ("ec=2+1", 131_072)]
        {
            let class: StorageClass = class.parse().unwrap();
            let bytes = Bytes::from(vec![5; length]);
            let parts = encode(slice, class, &bytes);
            let layout = Layout::new(class, length as u32);
            assert_eq!(parts.len(), usize::from(class.parts()));
            for (encoded, index) in parts.iter().zip(0..) {
                assert_eq!(encoded.part, PartId { slice, index });
                assert_eq!(encoded.bytes.len(), layout.part_bytes(index) as usize);
                assert_eq!(checksum::first_bad_leaf(encoded.part, 0, &encoded.bytes, &encoded.sums), None);
            }
        }
    }
}
