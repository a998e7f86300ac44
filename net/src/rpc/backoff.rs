//! Exponential backoff and retry budgets. The caller supplies time and randomness.

use mooseng_core::random::Rng;
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BackoffConfig {
    pub first: Duration,
    pub max: Duration,
}

impl Default for BackoffConfig {
    fn default() -> Self {
        Self { first: Duration::from_millis(10), max: Duration::from_millis(250) }
    }
}

impl BackoffConfig {
    /// The delay after `failures` consecutive failures (at least 1). It doubles up to `max` and is jittered
    /// to 50-100%, so that callers that failed together do not retry together.
    pub fn wait(&self, failures: u32, rng: &mut impl Rng) -> Duration {
        assert!(failures > 0, "nothing has failed");
        let doublings = (failures - 1).min(20);
        let whole = self.first.saturating_mul(1 << doublings).min(self.max);
        let nanos = u64::try_from(whole.as_nanos()).unwrap_or(u64::MAX);
        Duration::from_nanos(rng.between(nanos / 2, nanos))
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RetryConfig {
    /// Bucket size: the max burst of retries.
    pub tokens_max: u32,
    /// Number of first attempts that earn one retry.
    pub tries_per_token: u32,
}

impl Default for RetryConfig {
    fn default() -> Self {
        Self { tokens_max: 64, tries_per_token: 4 }
    }
}

/// A token bucket that first attempts fill and retries drain. When everything fails, retries add a bounded
/// share to the load instead of multiplying it.
#[derive(Clone, Debug)]
pub struct RetryBudget {
    config: RetryConfig,
    /// The balance, in units of 1/`tries_per_token` tokens.
    credits: u64,
}

impl RetryBudget {
    /// Creates a full bucket.
    pub fn new(config: RetryConfig) -> Self {
        assert!(config.tries_per_token > 0, "tries_per_token must be positive");
        Self { config, credits: u64::from(config.tokens_max) * u64::from(config.tries_per_token) }
    }

    /// Records a first attempt.
    pub fn tried(&mut self) {
        let max = u64::from(self.config.tokens_max) * u64::from(self.config.tries_per_token);
        self.credits = (self.credits + 1).min(max);
    }

    /// Is at most a quarter of the tokens left?
    pub fn is_low(&self) -> bool {
        self.credits * 4 <= u64::from(self.config.tokens_max) * u64::from(self.config.tries_per_token)
    }

    /// Takes a token for a retry. If none is left, the caller must delay the retry longer.
    pub fn try_spend(&mut self) -> bool {
        let Some(left) = self.credits.checked_sub(u64::from(self.config.tries_per_token)) else {
            return false;
        };
        self.credits = left;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::random::stream;

    #[test]
    fn delays_double_up_to_the_max_with_jitter() {
        let config = BackoffConfig { first: Duration::from_millis(10), max: Duration::from_millis(100) };
        let mut rng = stream(1, "backoff", 0, 0);
        for (failures, whole) in [(1, 10), (2, 20), (3, 40), (4, 80), (5, 100), (6, 100), (u32::MAX, 100)] {
            let waits: Vec<u128> = (0..50).map(|_| config.wait(failures, &mut rng).as_micros()).collect();
            assert!(
                waits.iter().all(|wait| (whole * 500..=whole * 1_000).contains(wait)),
                "{failures}: {waits:?}"
            );
            assert!(waits.iter().any(|wait| *wait != waits[0]), "{failures}: no jitter");
        }
    }

    #[test]
    fn retries_are_a_bounded_share() {
        let mut budget = RetryBudget::new(RetryConfig { tokens_max: 3, tries_per_token: 4 });
        let retries = |budget: &mut RetryBudget| (0..100).filter(|_| budget.try_spend()).count();
        assert_eq!(retries(&mut budget), 3);
        (0..3).for_each(|_| budget.tried());
        assert_eq!(retries(&mut budget), 0);
        (0..6).for_each(|_| budget.tried());
        assert_eq!(retries(&mut budget), 2);
        (0..1_000).for_each(|_| budget.tried());
        assert_eq!(retries(&mut budget), 3);
    }
}
