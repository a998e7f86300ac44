//! A distribution of durations. All histograms have the same buckets, so merging loses nothing.

use std::time::Duration;

/// The upper bounds within one power of ten. Neighbours differ by at most 22 %.
const STEPS: [u64; 16] = [100, 115, 130, 150, 175, 200, 225, 250, 300, 350, 400, 450, 500, 600, 700, 850];

/// Inclusive, from 1 µs to 1,000 s.
static BOUNDS_NS: [u64; Histogram::BUCKETS] = {
    let mut bounds = [0; Histogram::BUCKETS];
    let mut bucket = 0;
    while bucket < bounds.len() {
        bounds[bucket] = STEPS[bucket % STEPS.len()] * 10_u64.pow(1 + (bucket / STEPS.len()) as u32);
        bucket += 1;
    }
    bounds
};

/// Sums saturate, so the values may come from the network.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Histogram {
    /// Sorted by bucket, without empty ones.
    counts: Vec<(usize, u64)>,
    sum_ns: u64,
}

impl Histogram {
    pub const BUCKETS: usize = 9 * STEPS.len() + 1;

    /// The last bucket also takes all longer durations.
    pub fn bucket_of(duration: Duration) -> usize {
        let nanos = super::nanos(duration);
        BOUNDS_NS.partition_point(|bound| *bound < nanos).min(Self::BUCKETS - 1)
    }

    pub fn upper_bound(bucket: usize) -> Duration {
        Duration::from_nanos(BOUNDS_NS[bucket.min(Self::BUCKETS - 1)])
    }

    /// Takes pairs of a bucket and its count, in any order.
    pub fn from_buckets(buckets: impl IntoIterator<Item = (usize, u64)>, sum_ns: u64) -> Self {
        let mut histogram = Self { counts: Vec::new(), sum_ns };
        buckets.into_iter().for_each(|(bucket, count)| histogram.add(bucket, count));
        histogram
    }

    fn add(&mut self, bucket: usize, count: u64) {
        let bucket = bucket.min(Self::BUCKETS - 1);
        match self.counts.binary_search_by_key(&bucket, |(other, _)| *other) {
            Ok(at) => self.counts[at].1 = self.counts[at].1.saturating_add(count),
            Err(at) if count > 0 => self.counts.insert(at, (bucket, count)),
            Err(_) => {}
        }
    }

    pub fn record(&mut self, duration: Duration) {
        self.add(Self::bucket_of(duration), 1);
        self.sum_ns = self.sum_ns.saturating_add(super::nanos(duration));
    }

    pub fn merge(&mut self, other: &Self) {
        other.buckets().for_each(|(bucket, count)| self.add(bucket, count));
        self.sum_ns = self.sum_ns.saturating_add(other.sum_ns);
    }

    /// The values that were added to `earlier`.
    pub fn since(&self, earlier: &Self) -> Self {
        let mut before = [0; Self::BUCKETS];
        earlier.buckets().for_each(|(bucket, count)| before[bucket] = count);
        let added = self.buckets().map(|(bucket, count)| (bucket, count.saturating_sub(before[bucket])));
        Self::from_buckets(added, self.sum_ns.wrapping_sub(earlier.sum_ns))
    }

    /// The buckets that are not empty, with their counts, in ascending order.
    pub fn buckets(&self) -> impl Iterator<Item = (usize, u64)> + '_ {
        self.counts.iter().copied()
    }

    pub fn count(&self) -> u64 {
        self.buckets().fold(0, |sum, (_, count)| sum.saturating_add(count))
    }

    pub fn sum_ns(&self) -> u64 {
        self.sum_ns
    }

    /// The duration that this share of the values does not exceed, such as 0.99. `None` without values.
    pub fn quantile(&self, share: f64) -> Option<Duration> {
        let mut rank = ((self.count() as f64 * share).ceil() as u64).min(self.count()).max(1);
        for (bucket, count) in self.buckets() {
            if rank <= count {
                let lower = bucket.checked_sub(1).map_or(Duration::ZERO, Self::upper_bound);
                let width = Self::upper_bound(bucket) - lower;
                return Some(lower + width.mul_f64((rank as f64 - 0.5) / count as f64));
            }
            rank -= count;
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(micros: impl IntoIterator<Item = u64>) -> Histogram {
        let mut histogram = Histogram::default();
        micros.into_iter().for_each(|micros| histogram.record(Duration::from_micros(micros)));
        histogram
    }

    #[test]
    fn merged_histograms_give_the_quantiles_of_all_values() {
        let mut merged = of(1..=9_000);
        merged.merge(&of(9_001..=10_000));
        assert_eq!(merged, of(1..=10_000));
        assert_eq!(merged.since(&of(1..=9_000)), of(9_001..=10_000));
        for (share, micros) in [(0.5, 5_000), (0.99, 9_900), (1.0, 10_000)] {
            assert!(merged.quantile(share).unwrap().as_micros().abs_diff(micros) <= 1, "{share}");
        }
        assert_eq!(Histogram::default().quantile(0.5), None);
    }

    #[test]
    fn hostile_counts_saturate() {
        let mut hostile = Histogram::from_buckets([(usize::MAX, u64::MAX), (3, 7), (999, 1)], u64::MAX);
        hostile.merge(&hostile.clone());
        assert_eq!(hostile.count(), u64::MAX);
        assert!(hostile.quantile(0.99).unwrap() > Duration::from_secs(850));
    }
}
