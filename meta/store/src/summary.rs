//! The size and the hash of some records. Both are sums, so they follow each change in constant time.

use super::digest::Digest;
use super::record::StateRecord;
use std::iter::Sum;
use std::ops::{Add, Sub};

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Summary {
    pub records: usize,
    /// An estimate of their memory. Replicas may differ in it, so `apply` must not use it.
    pub bytes: usize,
    /// 0 for an index.
    pub hash: u128,
    /// The sum of [`StateRecord::weight`].
    pub weight: u64,
}

impl Summary {
    pub fn of<R: StateRecord>(key: &R::Key, record: &R) -> Self {
        assert!(R::TABLE != 0, "0 is reserved for the configuration and scalars");
        let mut digest = Digest::new(R::TABLE);
        record.put(key, &mut digest);
        // A longer encoding comes from a separate allocation, such as that of a long name.
        let bytes = in_tree(size_of::<Option<(R::Key, R)>>().max(digest.length()));
        Self { records: 1, bytes, hash: digest.finish(), weight: record.weight(key) }
    }
}

/// Adds the spare capacity of leaves, the branches and the allocator's overhead.
pub(super) fn in_tree(bytes: usize) -> usize {
    bytes + bytes / 4
}

impl Add for Summary {
    type Output = Self;

    #[inline]
    fn add(self, other: Self) -> Self {
        let hash = self.hash.wrapping_add(other.hash);
        let weight = self.weight.wrapping_add(other.weight);
        Self { records: self.records + other.records, bytes: self.bytes + other.bytes, hash, weight }
    }
}

impl Sub for Summary {
    type Output = Self;

    #[inline]
    fn sub(self, other: Self) -> Self {
        let hash = self.hash.wrapping_sub(other.hash);
        let weight = self.weight.wrapping_sub(other.weight);
        Self { records: self.records - other.records, bytes: self.bytes - other.bytes, hash, weight }
    }
}

impl Sum for Summary {
    fn sum<I: Iterator<Item = Self>>(summaries: I) -> Self {
        summaries.fold(Self::default(), Add::add)
    }
}
