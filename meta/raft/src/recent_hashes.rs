//! The state hashes after the most recently applied entries, used to detect divergence. The leader puts its
//! own hash into the context of some entries. A replica that had a different hash at that index has computed
//! a different state from the same log. [`crate::hash_vote`] decides which of the two is wrong.
//!
//! ```text
//!   context: u64 index | u128 hash
//! ```
//!
//! A replica that lags behind the others has no recent index in common with them. So all replicas also keep the hashes
//! of *milestones*, the indexes that are multiples of the number of recent hashes.

use std::collections::{BTreeMap, VecDeque};

/// By default these cover four million entries.
const MILESTONES_MAX: usize = 4096;

#[derive(Clone, Debug)]
pub struct RecentHashes {
    /// The index of the first hash kept.
    first: u64,
    hashes: VecDeque<u128>,
    hashes_max: usize,
    milestones: BTreeMap<u64, u128>,
}

impl RecentHashes {
    pub fn new(hashes_max: usize) -> Self {
        assert!(hashes_max > 0, "the newest hash is always kept");
        Self { first: 0, hashes: VecDeque::new(), hashes_max, milestones: BTreeMap::new() }
    }

    /// Discards all hashes and restarts with the hash at `index`.
    pub fn begin(&mut self, index: u64, hash: u128) {
        self.first = index;
        self.hashes.clear();
        self.milestones.clear();
        self.hashes.push_back(hash);
    }

    /// Records the hash after the next applied entry.
    pub fn step(&mut self, index: u64, hash: u128) {
        assert_eq!(index, self.first + self.hashes.len() as u64, "indexes must be consecutive");
        self.hashes.push_back(hash);
        if self.hashes.len() > self.hashes_max {
            self.hashes.pop_front();
            self.first += 1;
        }
        if index.is_multiple_of(self.hashes_max as u64) {
            self.milestones.insert(index, hash);
            if self.milestones.len() > MILESTONES_MAX {
                self.milestones.pop_first();
            }
        }
    }

    /// The newest milestone, if it is later than `index`.
    pub fn milestone_after(&self, index: u64) -> Option<u64> {
        self.milestones.keys().next_back().copied().filter(|milestone| *milestone > index)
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
        match index.checked_sub(self.first) {
            Some(position) => self.hashes.get(usize::try_from(position).ok()?).copied(),
            None => self.milestones.get(&index).copied(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn different_hash_at_the_same_index_is_divergence() {
        let (mut one, mut other) = (RecentHashes::new(8), RecentHashes::new(8));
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
        let mut recent = RecentHashes::new(1_024);
        recent.begin(0, 0);
        let early = recent.context();
        (1..=2_000).for_each(|index| recent.step(index, u128::from(index)));
        assert_eq!(recent.hashes.len(), 1_024);
        assert_eq!(recent.diverges_at(&early), None);
        assert_eq!(recent.diverges_at(&[1_990_u64.to_le_bytes().as_slice(), &[0; 16]].concat()), Some(1_990));
    }

    #[test]
    fn milestones_outlast_the_recent_hashes() {
        let mut recent = RecentHashes::new(2);
        recent.begin(0, 0);
        (1..=9_001).for_each(|index| recent.step(index, u128::from(index)));
        assert_eq!([808, 810, 811].map(|index| recent.at(index)), [None, Some(810), None]);
        assert_eq!([8_999, 9_000].map(|index| recent.milestone_after(index)), [Some(9_000), None]);
        recent.begin(9_500, 0);
        assert_eq!(recent.at(9_000), None, "it belongs to the state that the snapshot replaced");
    }
}
