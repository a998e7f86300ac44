//! A per-peer circuit breaker. After `failures_max` consecutive failures, calls fail immediately, except for
//! an occasional probe that checks whether the peer is back. The caller supplies the time.
//!
//! ```text
//!            failures_max in a row                    cooldown ends
//!  CLOSED --------------------------> OPEN (waits) --------------------> HALF OPEN (one probe)
//!    ^                                  ^     it fails: longer cooldown     |     |
//!    |                                  +-----------------------------------+     |
//!    +---------------------------------------- it succeeds ------------------------+
//! ```

use mooseng_core::plant;
use mooseng_core::time::Instant;
use std::time::Duration;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BreakerConfig {
    pub failures_max: u32,
    pub cooldown_first: Duration,
    pub cooldown_max: Duration,
}

impl Default for BreakerConfig {
    fn default() -> Self {
        Self {
            failures_max: 8,
            cooldown_first: Duration::from_millis(50),
            cooldown_max: Duration::from_millis(500),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum BreakerState {
    Closed {
        failures: u32,
    },
    Open {
        until: Instant,
        cooldown: Duration,
    },
    /// A probe is in flight. If its result never arrives, another is allowed at `next_probe`.
    HalfOpen {
        next_probe: Instant,
        cooldown: Duration,
    },
}

#[derive(Clone, Debug)]
pub struct Breaker {
    config: BreakerConfig,
    state: BreakerState,
}

impl Breaker {
    pub fn new(config: BreakerConfig) -> Self {
        assert!(config.failures_max > 0, "failures_max must be positive");
        Self { config, state: BreakerState::Closed { failures: 0 } }
    }

    /// Admits a call, or returns the earliest time at which one will be admitted.
    pub fn admit(&mut self, now: Instant) -> Result<(), Instant> {
        let (due, cooldown) = match self.state {
            BreakerState::Closed { .. } => return Ok(()),
            BreakerState::Open { until, cooldown } => (until, cooldown),
            BreakerState::HalfOpen { next_probe, cooldown } => (next_probe, cooldown),
        };
        if now < due {
            return Err(due);
        }
        self.state = BreakerState::HalfOpen { next_probe: now + cooldown, cooldown };
        Ok(())
    }

    /// Is a probe in flight?
    pub fn is_half_open(&self) -> bool {
        matches!(self.state, BreakerState::HalfOpen { .. })
    }

    fn is_closed(&self) -> bool {
        matches!(self.state, BreakerState::Closed { .. })
    }

    /// Records a reply from the peer. Returns true if that closed the breaker.
    pub fn succeeded(&mut self) -> bool {
        let was_open = !self.is_closed();
        self.state = BreakerState::Closed { failures: 0 };
        was_open
    }

    /// Returns true if this failure opened the breaker.
    pub fn failed(&mut self, now: Instant) -> bool {
        let cooldown = match self.state {
            BreakerState::Closed { failures } if failures + 1 < self.config.failures_max => {
                self.state = BreakerState::Closed { failures: failures + 1 };
                return false;
            }
            BreakerState::Closed { .. } => self.config.cooldown_first.min(self.config.cooldown_max),
            // The call started before the cooldown, so its failure adds no information.
            BreakerState::Open { .. } => return false,
            BreakerState::HalfOpen { cooldown, .. } => {
                let max = plant!("breaker-cooldown-without-limit", self.config.cooldown_max, Duration::MAX);
                cooldown.saturating_mul(2).min(max)
            }
        };
        self.state = BreakerState::Open { until: now + cooldown, cooldown };
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::from_nanos(millis * 1_000_000)
    }

    fn breaker() -> Breaker {
        Breaker::new(BreakerConfig {
            failures_max: 3,
            cooldown_first: Duration::from_millis(100),
            cooldown_max: Duration::from_millis(300),
        })
    }

    fn fail_thrice(breaker: &mut Breaker) {
        let effects = [(); 3].map(|()| breaker.failed(at(0)));
        assert_eq!(effects, [false, false, true]);
    }

    #[test]
    fn only_consecutive_failures_open_the_breaker() {
        let mut breaker = breaker();
        for _ in 0..5 {
            assert!(!breaker.failed(at(0)));
            assert!(!breaker.failed(at(0)));
            assert!(!breaker.succeeded());
        }
        breaker.failed(at(0));
        breaker.failed(at(0));
        assert!(breaker.failed(at(0)));
        assert_eq!(breaker.admit(at(99)), Err(at(100)));
    }

    #[test]
    fn a_single_probe_closes_or_reopens_the_breaker() {
        let mut breaker = breaker();
        fail_thrice(&mut breaker);
        assert_eq!(breaker.admit(at(100)), Ok(()));
        assert_eq!(breaker.admit(at(150)), Err(at(200)));
        assert!(breaker.failed(at(160)));
        // The cooldown doubles, up to the max.
        assert_eq!(breaker.admit(at(359)), Err(at(360)));
        assert_eq!(breaker.admit(at(360)), Ok(()));
        assert!(breaker.failed(at(400)));
        assert_eq!(breaker.admit(at(699)), Err(at(700)));
        assert_eq!(breaker.admit(at(700)), Ok(()));
        assert!(breaker.succeeded());
        assert_eq!(breaker.admit(at(701)), Ok(()));
        assert_eq!(breaker.admit(at(701)), Ok(()));
    }

    /// A cancelled probe must not leave the breaker half open forever.
    #[test]
    fn an_abandoned_probe_is_followed_by_another() {
        let mut breaker = breaker();
        fail_thrice(&mut breaker);
        assert_eq!(breaker.admit(at(100)), Ok(()));
        assert_eq!(breaker.admit(at(199)), Err(at(200)));
        assert_eq!(breaker.admit(at(200)), Ok(()));
    }

    #[test]
    fn late_failures_do_not_extend_the_cooldown() {
        let mut breaker = breaker();
        fail_thrice(&mut breaker);
        assert!(!breaker.failed(at(90)));
        assert_eq!(breaker.admit(at(100)), Ok(()));
    }
}
