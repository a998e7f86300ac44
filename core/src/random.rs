//! Deterministic randomness: keyed streams, and sampling on top of raw 64-bit draws. Sampling is implemented
//! here because a change in a dependency's algorithm would change what every saved plan does.

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng as RawRng, SeedableRng};

/// Returns the random stream for (seed, purpose, node, key). Using one stream never affects another.
pub fn stream(seed: u64, purpose: &str, node: u64, key: u64) -> ChaCha8Rng {
    ChaCha8Rng::from_seed(hash(seed, purpose, node, key))
}

/// Returns a single random value for (seed, purpose, node, key), without creating a stream.
pub fn once(seed: u64, purpose: &str, node: u64, key: u64) -> u64 {
    first_word(&hash(seed, purpose, node, key))
}

/// The first eight bytes of a hash, as a little-endian number.
pub fn first_word(hash: &[u8; 32]) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|at| hash[at]))
}

fn hash(seed: u64, purpose: &str, node: u64, key: u64) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    hasher.update(&seed.to_le_bytes()).update(&node.to_le_bytes()).update(&key.to_le_bytes());
    *hasher.update(purpose.as_bytes()).finalize().as_bytes()
}

/// A cheap, stable 64-bit hash (SplitMix64's finalizer).
pub const fn mix(word: u64) -> u64 {
    let word = (word ^ (word >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    word ^ (word >> 31)
}

/// Sampling methods over a source of random 64-bit words.
pub trait Rng {
    fn word(&mut self) -> u64;

    /// A number in `0..bound`. Lemire's multiply-shift always takes one draw, at a negligible bias of at most
    /// `bound / 2^64`.
    fn below(&mut self, bound: u64) -> u64 {
        assert!(bound > 0, "bound must be positive");
        ((u128::from(self.word()) * u128::from(bound)) >> 64) as u64
    }

    /// A number in `low..=high`.
    fn between(&mut self, low: u64, high: u64) -> u64 {
        assert!(low <= high, "an empty range: {low}..={high}");
        if low == 0 && high == u64::MAX { self.word() } else { low + self.below(high - low + 1) }
    }

    /// True with a probability of `millionths` in a million. Always takes one draw.
    fn chance(&mut self, millionths: u32) -> bool {
        self.below(1_000_000) < u64::from(millionths)
    }

    /// A random item. `items` must not be empty.
    fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.below(items.len() as u64) as usize]
    }

    /// The index of a weight, drawn in proportion to it. Their sum must not be zero.
    fn weighted(&mut self, weights: &[u32]) -> usize {
        let mut left = self.below(weights.iter().map(|weight| u64::from(*weight)).sum());
        for (index, weight) in weights.iter().enumerate() {
            let weight = u64::from(*weight);
            if left < weight {
                return index;
            }
            left -= weight;
        }
        unreachable!("the draw lies below the sum of the weights")
    }

    /// Fisher-Yates shuffle.
    fn shuffle<T>(&mut self, items: &mut [T]) {
        for last in (1..items.len()).rev() {
            items.swap(last, self.below(last as u64 + 1) as usize);
        }
    }
}

impl Rng for ChaCha8Rng {
    fn word(&mut self) -> u64 {
        self.next_u64()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_depend_on_every_key_component() {
        let word = |seed, purpose, node, key| stream(seed, purpose, node, key).word();
        let base = word(1, "a", 2, 3);
        assert_eq!(base, word(1, "a", 2, 3));
        for other in [word(2, "a", 2, 3), word(1, "b", 2, 3), word(1, "a", 3, 3), word(1, "a", 2, 4)] {
            assert_ne!(base, other);
        }
    }

    /// A seed must give the same values on every machine.
    #[test]
    fn draws_are_pinned() {
        let mut rng = stream(7, "pinned", 1, 2);
        let draws: Vec<u64> = (0..4).map(|_| rng.below(1_000)).collect();
        assert_eq!(draws, PINNED);
    }

    const PINNED: [u64; 4] = [178, 454, 604, 356];

    #[test]
    fn a_weight_of_zero_is_never_drawn() {
        let mut rng = stream(1, "weights", 0, 0);
        assert!((0..1_000).all(|_| rng.weighted(&[0, 3, 0, 1]) % 2 == 1));
    }
}
