//! Decides when a disk that has failed is opened again. Pure.
//!
//! An error may pass. But a disk that keeps returning would never count as lost, and keep taking new parts.

use mooseng_core::time::Instant;
use std::collections::VecDeque;
use std::time::Duration;

const PAUSE: Duration = Duration::from_secs(5);
const DAY: Duration = Duration::from_secs(24 * 3_600);
const DAILY_MAX: usize = 3;

/// The times of the latest attempts.
#[derive(Default)]
pub(crate) struct Reopenings(VecDeque<Instant>);

impl Reopenings {
    /// Returns the time of the next attempt.
    pub(crate) fn on_failure(&mut self, now: Instant) -> Instant {
        let mut next = now + PAUSE;
        if self.0.len() == DAILY_MAX
            && let Some(oldest) = self.0.pop_front()
        {
            next = next.max(oldest + DAY);
        }
        self.0.push_back(next);
        next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_opened_again_three_times_a_day() {
        let mut reopenings = Reopenings::default();
        let mut now = Instant::ZERO;
        for seconds in [5, 10, 15, 86_405, 86_410, 86_415, 172_805] {
            now = reopenings.on_failure(now);
            assert_eq!(now.since(Instant::ZERO).as_secs(), seconds);
        }
    }
}
