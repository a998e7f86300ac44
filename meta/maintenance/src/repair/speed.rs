//! Estimates how long rebuilds will take, from the last minute or two. Pure. Only operators use the result.

use mooseng_core::time::Instant;
use std::time::Duration;

/// After this long without a rebuilt part, the speed is unknown.
const IDLE_MAX: Duration = Duration::from_secs(30);
/// A shorter measurement gives no estimate. A longer one loses its older half.
const SPAN_MIN: Duration = Duration::from_secs(2);
const SPAN_MAX: Duration = Duration::from_secs(120);

#[derive(Clone, Copy, Debug, Default)]
pub struct RepairSpeed {
    /// The parts rebuilt after `start`, and when the last one was.
    parts: u64,
    start: Instant,
    last: Option<Instant>,
}

impl RepairSpeed {
    /// Records a rebuilt part.
    pub fn record(&mut self, now: Instant) {
        if self.is_idle(now) {
            (self.parts, self.start) = (0, now);
        } else if now.since(self.start) > SPAN_MAX {
            (self.parts, self.start) = (self.parts / 2 + 1, self.start + now.since(self.start) / 2);
        } else {
            self.parts += 1;
        }
        self.last = Some(now);
    }

    /// The time that rebuilding this many parts takes, in milliseconds.
    pub fn estimate_ms(&self, parts: u64, now: Instant) -> Option<u64> {
        let span = Some(now.since(self.start)).filter(|span| *span >= SPAN_MIN && !self.is_idle(now))?;
        (span.as_millis() as u64).saturating_mul(parts).checked_div(self.parts)
    }

    fn is_idle(&self, now: Instant) -> bool {
        self.last.is_none_or(|last| now.since(last) > IDLE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_meta_state::fixtures::at_second;

    #[test]
    fn the_estimate_follows_the_recent_speed() {
        let mut speed = RepairSpeed::default();
        assert_eq!(speed.estimate_ms(60, at_second(9)), None);
        (10..=20).for_each(|second| speed.record(at_second(second)));
        assert_eq!(speed.estimate_ms(60, at_second(20)), Some(60_000));
        (3..=100).for_each(|step| speed.record(at_second(10 * step)));
        assert!(matches!(speed.estimate_ms(60, at_second(1_000)), Some(500_000..=700_000)));
        assert_eq!(speed.estimate_ms(60, at_second(1_031)), None, "repair has stalled");
    }
}
