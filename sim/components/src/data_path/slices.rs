//! Random slices, and the parts that the manual prescribes for them.

use super::driver::Driver;
use bytes::Bytes;
use mooseng_core::checksum::{encode_checksums, leaves};
use mooseng_core::class::{LEAF_BYTES, StorageClass};
use mooseng_core::erasure::codec;
use mooseng_core::id::{PartId, SliceId};
use mooseng_core::random::{Rng, mix};

pub(super) const LEAF: usize = LEAF_BYTES as usize;

#[derive(Clone)]
pub(super) struct ModelSlice {
    pub(super) id: SliceId,
    pub(super) class: StorageClass,
    pub(super) bytes: Bytes,
    pub(super) parts: Vec<Bytes>,
}

impl ModelSlice {
    pub(super) fn new(driver: &mut Driver, class: StorageClass, length: usize) -> Self {
        let (id, bytes) = (part_id(driver.rng.between(1, 1 << 40), 0).slice, draw_bytes(driver, length));
        let mut parts = vec![bytes.clone(); class.parts().into()];
        if !class.is_copies() {
            let width = length.div_ceil(LEAF * usize::from(class.data())) * LEAF;
            parts = (0..usize::from(class.data())).map(|at| clip(&bytes, at * width, width)).collect();
            let mut parity = vec![vec![0; width]; class.parity().into()];
            let data: Vec<&[u8]> = parts.iter().map(|part| &part[..]).collect();
            codec(class.data(), class.parity()).encode(&data, &mut parity);
            parts.extend(parity.into_iter().map(Bytes::from));
        }
        Self { id, class, bytes, parts }
    }

    /// A slice whose parts have at most `leaves_max` leaves.
    pub(super) fn draw(driver: &mut Driver, leaves_max: usize) -> Self {
        let class = draw_class(driver);
        let length = draw_length(driver, leaves_max * usize::from(class.data()));
        Self::new(driver, class, length)
    }

    pub(super) fn part(&self, index: usize) -> PartId {
        PartId { slice: self.id, index: index as u8 }
    }

    /// Whether a leaf of part `index` can be read or decoded, if the parts that `has_leaf` selects supply theirs.
    pub(super) fn is_decodable(&self, index: usize, has_leaf: impl Fn(usize) -> bool) -> bool {
        has_leaf(index)
            || (0..self.parts.len()).filter(|at| has_leaf(*at)).count() >= self.class.data().into()
    }
}

/// A class of at most five parts.
pub(super) fn draw_class(driver: &mut Driver) -> StorageClass {
    let (data, parity) =
        driver.pick(&[(1, 0), (1, 1), (1, 2), (1, 2), (1, 3), (2, 1), (2, 2), (2, 3), (3, 2)]);
    StorageClass::new(data, parity, driver.one_in(4)).expect("a valid class")
}

/// A length that is often at the end of a leaf, or one byte off.
pub(super) fn draw_length(driver: &mut Driver, leaves_max: usize) -> usize {
    let any = driver.below(LEAF);
    driver.below(leaves_max) * LEAF + driver.pick(&[0, 1, any, any, LEAF - 1, LEAF])
}

pub(super) fn draw_bytes(driver: &mut Driver, length: usize) -> Bytes {
    let seed = driver.rng.word();
    let words: Vec<_> = (0..=length as u64 / 8).map(|at| mix(seed ^ at).to_le_bytes()).collect();
    Bytes::from(words.into_flattened()).slice(..length)
}

pub(super) fn part_id(slice: u64, index: u32) -> PartId {
    PartId { slice: SliceId::from_raw(slice).expect("a valid slice"), index: index as u8 }
}

/// The bytes of a range that may reach past the end.
pub(super) fn clip(bytes: &Bytes, offset: usize, length: usize) -> Bytes {
    bytes.slice(offset.min(bytes.len())..(offset + length).min(bytes.len()))
}

/// The encoded checksums of the bytes at this offset of a part.
pub(super) fn sums(part: PartId, offset: usize, bytes: &[u8]) -> Bytes {
    encode_checksums(&leaves(part, (offset / LEAF) as u64, bytes)).into()
}
