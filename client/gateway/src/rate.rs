//! The rate limit of a link. Pure.

use mooseng_core::time::Instant;
use std::time::Duration;

/// A link may make up for this much idle time, because timers fire late.
const BURST: Duration = Duration::from_millis(20);

/// A message leaves whole, and the next one waits for its time. Urgent messages wait only for each other.
#[derive(Default)]
pub(crate) struct Rate {
    bytes_per_second: u64,
    free_at: Instant,
    urgent_free_at: Instant,
}

impl Rate {
    /// Returns when the message may leave. A new limit forgets what was sent under the old one.
    pub(crate) fn reserve(
        &mut self,
        now: Instant,
        bytes_per_second: u64,
        bytes: usize,
        is_urgent: bool,
    ) -> Instant {
        if self.bytes_per_second != bytes_per_second {
            *self = Self { bytes_per_second, ..Self::default() };
        }
        let time =
            Duration::from_nanos((bytes as u64).saturating_mul(1_000_000_000) / bytes_per_second.max(1));
        let take = |free_at: &mut Instant| {
            let start = (now - BURST).max(*free_at);
            *free_at = start + time;
            start
        };
        let start = take(&mut self.free_at);
        if is_urgent { take(&mut self.urgent_free_at) } else { start }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urgent_messages_go_first_and_still_count() {
        let mut rate = Rate::default();
        let mut second = |limit, is_urgent| {
            rate.reserve(Instant::ZERO, limit, 100, is_urgent).since(Instant::ZERO).as_secs()
        };
        let starts = [false, false, true, true, false].map(|is_urgent| second(100, is_urgent));
        assert_eq!(starts, [0, 1, 0, 1, 4]);
        assert_eq!(second(200, false), 0);
    }
}
