//! Fingerprints that commute with erasure coding: those of a parity part are the parity of those of the data parts.
//!
//! A fingerprint consists of 16 random linear combinations over GF(256). If two windows differ, and were fixed before
//! the factors were drawn, their fingerprints are equal with a probability of at most 2^-127.

use super::field::double;
use super::portable::add;

/// Max bytes that one fingerprint covers.
pub(crate) const WINDOW_BYTES: usize = 256 << 10;
pub(crate) const FINGERPRINT_BYTES: usize = 16;
/// The first stage combines rows of this length, which vectorizes. The second combines the bytes of its result.
const ROW_BYTES: usize = 128;
const ROWS_MAX: usize = WINDOW_BYTES / ROW_BYTES;

const _: () = assert!(FINGERPRINT_BYTES * ROW_BYTES <= ROWS_MAX);

/// The random factors of both stages.
pub(crate) struct Fingerprinter(Vec<u8>);

impl Fingerprinter {
    pub(crate) fn new(seed: &[u8]) -> Self {
        let mut factors = vec![0; 2 * FINGERPRINT_BYTES * ROWS_MAX];
        let mut hasher = blake3::Hasher::new_derive_key("mooseng fingerprint 1");
        hasher.update(seed).finalize_xof().fill(&mut factors);
        Self(factors)
    }

    pub(crate) fn of(&self, window: &[u8]) -> [u8; FINGERPRINT_BYTES] {
        assert!(window.len() <= WINDOW_BYTES, "a window of {} bytes", window.len());
        let (first, second) = self.0.as_chunks::<ROWS_MAX>().0.split_at(FINGERPRINT_BYTES);
        let rows: Vec<[u8; ROW_BYTES]> = first.iter().map(|factors| combine(window, factors)).collect();
        std::array::from_fn(|at| combine::<1>(rows.as_flattened(), &second[at])[0])
    }
}

/// Multiplies each row by its factor, and adds them up. Rows with equal factors are added first, so a row costs one XOR.
fn combine<const BYTES: usize>(bytes: &[u8], factors: &[u8; ROWS_MAX]) -> [u8; BYTES] {
    let mut by_factor = [[0; BYTES]; 256];
    let (rows, rest) = bytes.as_chunks::<BYTES>();
    let mut padded = [0; BYTES];
    padded[..rest.len()].copy_from_slice(rest);
    for (row, factor) in rows.iter().chain([&padded]).zip(factors) {
        add(&mut by_factor[usize::from(*factor)], row);
    }
    // Horner's rule: each step handles the highest bit of the factors, and removes it from them.
    let mut sum = [0; BYTES];
    for bit in (0..8).rev() {
        sum = sum.map(double);
        let (without, with) = by_factor.split_at_mut(1 << bit);
        for (without, with) in without.iter_mut().zip(with) {
            add(&mut sum, with);
            add(without, with);
        }
    }
    sum
}

#[cfg(test)]
mod tests {
    use super::super::field::multiply;
    use super::*;
    use crate::random::mix;

    #[test]
    fn a_combination_equals_the_sum_of_products() {
        let factors = std::array::from_fn(|at| mix(at as u64) as u8);
        for length in [0, 1, 127, 128, 129, WINDOW_BYTES - 1, WINDOW_BYTES] {
            let bytes: Vec<u8> = (0..length).map(|at| mix(!at as u64) as u8).collect();
            let combined = combine::<ROW_BYTES>(&bytes, &factors);
            let mut expected = [0; ROW_BYTES];
            for (at, byte) in bytes.iter().enumerate() {
                expected[at % ROW_BYTES] ^= multiply(*byte, factors[at / ROW_BYTES]);
            }
            assert_eq!(combined, expected, "{length} bytes");
        }
    }
}
