//! Model of storage classes and size limits. It reads only the three numbers of a class, and derives the rest from
//! the documented rules.

use mooseng_core::class::StorageClass;

/// No extent crosses a multiple of this file offset.
pub(super) const CHUNK_BYTES: u64 = 64 * 1024 * 1024;
pub(super) const SLICE_BYTES_MAX: u32 = 64 * 1024 * 1024;
/// A slice is erasure-coded only if each data part gets this many bytes.
const SHARD_BYTES_MIN: u32 = 64 * 1024;

/// The class of a new file system.
pub(super) const TWO_COPIES: StorageClass = StorageClass::new(1, 1, false).expect("a valid class");

pub(super) fn parts(class: StorageClass) -> usize {
    usize::from(class.data()) + usize::from(class.parity())
}

/// Do `stored` parts survive as many losses as G3 promises when a call returns?
pub(super) fn may_commit(class: StorageClass, stored: usize) -> bool {
    let losses = match (class.parity(), class.strict()) {
        (0, _) => 0,
        (_, false) => 1,
        (parity, true) => usize::from(parity),
    };
    stored >= usize::from(class.data()) + losses
}

/// The data and parity parts of a slice in a file of this class. `length` is `None` for an inline slice.
pub(super) fn layout(class: StorageClass, length: Option<u32>) -> (u8, u8) {
    let is_small = length.is_some_and(|length| length / u32::from(class.data()) < SHARD_BYTES_MIN);
    (if is_small { 1 } else { class.data() }, class.parity())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_product_agrees_for_every_class() {
        assert_eq!(TWO_COPIES, StorageClass::default());
        for class in (0..1 << 17).filter_map(StorageClass::from_raw) {
            assert_eq!(parts(class), usize::from(class.parts()));
            let needed = usize::from(class.parts_to_commit());
            assert!(may_commit(class, needed) && !may_commit(class, needed - 1), "{class}");
            let limit = u32::from(class.data()) * SHARD_BYTES_MIN;
            for length in [1, limit - 1, limit, SLICE_BYTES_MAX] {
                let stored = class.for_length(length);
                assert_eq!(layout(class, Some(length)), (stored.data(), stored.parity()), "{class}");
            }
        }
    }
}
