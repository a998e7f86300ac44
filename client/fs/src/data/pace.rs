//! Measures how fast a client's uploads complete. Pure.

use mooseng_core::time::Instant;
use std::time::Duration;

/// Always allowed, and allowed before anything is measured.
const BACKLOG_BYTES_MIN: u64 = 1 << 20;
/// After this much time, older uploads count half.
const HALF_LIFE: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct UploadPace {
    /// The bytes of the uploads under way, and of those that write-behind has queued.
    in_flight: u64,
    queued: u64,
    /// Recent uploads have stored `stored` bytes in the time `busy`.
    stored: u64,
    busy: Duration,
    changed_at: Instant,
    /// The uploads that no server takes at the moment.
    pub(super) stuck: usize,
}

impl UploadPace {
    pub(super) fn begin(&mut self, bytes: u64, now: Instant) {
        self.advance(now);
        self.in_flight += bytes;
    }

    pub(super) fn end(&mut self, bytes: u64, is_stored: bool, now: Instant) {
        self.advance(now);
        self.in_flight -= bytes;
        self.stored += if is_stored { bytes } else { 0 };
        if self.busy > HALF_LIFE {
            self.stored /= 2;
            self.busy /= 2;
        }
    }

    /// Counts bytes as queued, if they would be stored within about a second.
    pub(super) fn try_queue(&mut self, bytes: u64, now: Instant) -> bool {
        self.advance(now);
        // Small uploads may pass a slow link in a burst, so the estimate never exceeds what was seen.
        let per_second = u128::from(self.stored) * 1_000_000 / self.busy.as_micros().max(1_000_000);
        let fits = self.in_flight.max(self.queued) + bytes <= (per_second as u64).max(BACKLOG_BYTES_MIN);
        self.queued += if fits { bytes } else { 0 };
        fits
    }

    /// Would another upload wait for the link, even if it went to all its servers at once?
    pub(super) fn has_backlog(&self) -> bool {
        self.in_flight > BACKLOG_BYTES_MIN
    }

    pub(super) fn end_queued(&mut self, bytes: u64) {
        self.queued -= bytes;
    }

    fn advance(&mut self, now: Instant) {
        let passed = now.since(std::mem::replace(&mut self.changed_at, now));
        if self.in_flight > 0 {
            self.busy += passed;
        } else {
            // The link may have filled meanwhile.
            let halvings = passed.as_secs() / HALF_LIFE.as_secs();
            self.stored = self.stored.unbounded_shr(halvings.min(64) as u32);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    /// Uploads 64 MiB, one by one.
    fn measured(millis_per_mib: u64) -> (UploadPace, Instant) {
        let (mut pace, mut now) = (UploadPace::default(), Instant::ZERO);
        for _ in 0..64 {
            pace.begin(MIB, now);
            now = now + Duration::from_millis(millis_per_mib);
            pace.end(MIB, true, now);
        }
        (pace, now)
    }

    #[test]
    fn one_second_of_uploads_may_be_queued() {
        let queued =
            |(mut pace, now): (UploadPace, Instant)| (0..).take_while(|_| pace.try_queue(MIB, now)).count();
        assert_eq!(queued(Default::default()), 1);
        assert_eq!(queued(measured(2)), 64);
        assert_eq!(queued(measured(125)), 8);
        assert_eq!(queued(measured(4_000)), 1);
    }

    #[test]
    fn an_idle_mount_forgets_its_rate() {
        let (mut pace, now) = measured(2);
        assert!(!pace.try_queue(2 * MIB, now + Duration::from_secs(60)));
    }

    #[test]
    fn other_uploads_take_the_same_link() {
        let (mut pace, now) = measured(125);
        pace.begin(8 * MIB, now);
        assert!(!pace.try_queue(MIB, now));
    }
}
