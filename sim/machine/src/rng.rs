//! A cheap RNG for the hot path. A draw depends only on the stream's key, the current time and the number of
//! earlier draws at that time. Removing a message, write or fault from a run therefore changes no draw at any
//! other time.

use mooseng_core::random::{self, Rng};

/// The golden ratio in 64 bits: an odd constant that spreads counters over all bits.
const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;

#[derive(Clone, Debug, Default)]
pub(crate) struct TimedRng {
    key: u64,
    time: u64,
    drawn: u64,
}

impl TimedRng {
    pub(crate) fn new(seed: u64, purpose: &str, node: u64, key: u64) -> Self {
        Self { key: random::once(seed, purpose, node, key), time: 0, drawn: 0 }
    }

    /// Positions the stream at `time`.
    pub(crate) fn at(&mut self, time: u64) -> &mut Self {
        if self.time != time {
            self.time = time;
            self.drawn = 0;
        }
        self
    }
}

impl Rng for TimedRng {
    fn word(&mut self) -> u64 {
        self.drawn += 1;
        random::mix(self.key ^ random::mix(self.time.wrapping_add(self.drawn.wrapping_mul(SPREAD))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skipping_a_draw_does_not_change_draws_at_later_times() {
        let mut all = TimedRng::new(1, "test", 0, 0);
        let mut some = all.clone();
        let first: Vec<u64> = (0..3).map(|_| all.at(5).word()).collect();
        assert!(first[0] != first[1] && first[1] != first[2]);
        assert_eq!(some.at(5).word(), first[0]);
        assert_eq!(all.at(6).word(), some.at(6).word());
    }

    #[test]
    fn draws_are_spread_evenly() {
        let mut rng = TimedRng::new(9, "test", 0, 0);
        let mut counts = [0u32; 8];
        for time in 0..8_000 {
            counts[rng.at(time).below(8) as usize] += 1;
        }
        assert!(counts.iter().all(|count| (900..1_100).contains(count)), "{counts:?}");
    }
}
