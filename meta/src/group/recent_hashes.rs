//! The state hashes after the most recently applied entries, used to detect divergence. The leader puts its
//! own hash into the context of some entries. A replica that had a different hash at that index has computed
//! a different state from the same log. [`super::hash_vote`] decides which of the two is wrong.
//!
//! ```text
//!   context: u64 index | u128 hash
//! ```

use std::collections::VecDeque;

const HASHES_MAX: usize = 1024;

#[derive(Clone, Debug, Default)]
pub struct RecentHashes {
    /// The index of the first hash kept.
    first: u64,
    hashes: VecDeque<u128>,
}

impl RecentHashes {
    /// Discards all hashes and restarts with the hash at `index`.
    pub fn begin(&mut self, index: u64, hash: u128) {
        self.first = index;
        self.hashes.clear();
        self.hashes.push_back(hash);
    }

    /// Records the hash after the next applied entry.
    pub fn step(&mut self, index: u64, hash: u128) {
        assert_eq!(index, self.first + self.hashes.len() as u64, "indexes must be consecutive");
        self.hashes.push_back(hash);
        if self.hashes.len() > HASHES_MAX {
            self.hashes.pop_front();
            self.first += 1;
        }
    }

    /// Encodes the latest index and hash as an entry context.
    pub fn context(&self) -> Vec<u8> {
        let index = self.first + self.hashes.len() as u64 - 1;
        let hash = self.hashes.back().copied().unwrap_or_default();
        [index.to_le_bytes().as_slice(), hash.to_le_bytes().as_slice()].concat()
    }

    /// Returns the context's index if this replica had a different hash there. Returns `None` for an index
    /// that is not retained or a context in another format.
    pub fn diverges_at(&self, context: &[u8]) -> Option<u64> {
        let (index, hash) = context.split_first_chunk::<8>()?;
        let (index, hash) = (u64::from_le_bytes(*index), u128::from_le_bytes(hash.try_into().ok()?));
        (self.at(index)? != hash).then_some(index)
    }

    /// The hash after `index`, if it is retained.
    pub fn at(&self, index: u64) -> Option<u128> {
        self.hashes.get(usize::try_from(index.checked_sub(self.first)?).ok()?).copied()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_hash_at_the_same_index_is_divergence() {
        let (mut one, mut other) = (RecentHashes::default(), RecentHashes::default());
        one.begin(5, 50);
        other.begin(4, 40);
        other.step(5, 50);
        one.step(6, 60);
        other.step(6, 61);
        assert_eq!(one.diverges_at(&other.context()), Some(6));
        assert_eq!(one.diverges_at(&one.context()), None);
        other.step(7, 70);
        assert_eq!(one.diverges_at(&other.context()), None, "index 7 is not applied yet");
        assert_eq!(one.diverges_at(b"rubbish"), None);
    }

    #[test]
    fn old_hashes_are_evicted() {
        let mut recent = RecentHashes::default();
        recent.begin(0, 0);
        let early = recent.context();
        (1..=2_000).for_each(|index| recent.step(index, u128::from(index)));
        assert_eq!(recent.hashes.len(), HASHES_MAX);
        assert_eq!(recent.diverges_at(&early), None);
        assert_eq!(recent.diverges_at(&[1_990_u64.to_le_bytes().as_slice(), &[0; 16]].concat()), Some(1_990));
    }
}
