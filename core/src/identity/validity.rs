//! The lifetime of a certificate, and the rule by which every machine judges that of a peer.

use crate::time::WallTime;
use std::time::Duration;

const SECOND_NS: i64 = 1_000_000_000;

/// When a certificate is valid. Both ends are inclusive. X.509 keeps whole seconds only.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Validity {
    pub not_before: WallTime,
    pub not_after: WallTime,
}

impl Validity {
    /// From `start` for `lifetime`, rounded down to whole seconds.
    pub fn starting(start: WallTime, lifetime: Duration) -> Self {
        let end = start.0.saturating_add(i64::try_from(lifetime.as_nanos()).unwrap_or(i64::MAX));
        let whole = |nanos: i64| WallTime(nanos.max(0) / SECOND_NS * SECOND_NS);
        Self { not_before: whole(start.0), not_after: whole(end) }
    }

    pub fn contains(self, now: WallTime) -> bool {
        (self.not_before..=self.not_after).contains(&now)
    }

    pub fn lifetime(self) -> Duration {
        Duration::from_nanos(self.not_after.0.saturating_sub(self.not_before.0).max(0) as u64)
    }

    /// Whether more than half of the lifetime has passed. A running cluster renews a certificate long before that.
    pub fn is_overdue(self, now: WallTime) -> bool {
        now.0 > self.not_before.0.midpoint(self.not_after.0)
    }

    /// Whether a process whose own certificate has the validity `own` takes this one for expired.
    ///
    /// If `own` is overdue or has not begun, the cluster may have been off, or the clock may have jumped. So the
    /// process judges as of the start of `own`. It accepts a certificate that is not valid yet, because only a
    /// difference of clocks can produce one.
    pub fn has_expired(self, own: Option<Validity>, now: WallTime) -> bool {
        let now = match own {
            Some(own) if !own.contains(now) => own.not_before,
            Some(own) if own.is_overdue(now) => own.not_before,
            _ => now,
        };
        self.not_after < now
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_outside_the_first_half_of_the_own_validity_is_not_believed() {
        let between = |from, to| Validity { not_before: WallTime(from), not_after: WallTime(to) };
        let own = Some(between(100, 190));
        for (peer, now, expired) in [
            (between(50, 140), 140, false),
            (between(50, 140), 141, true),
            (between(50, 140), 145, true),
            (between(50, 140), 146, false),
            (between(160, 250), 110, false),
            (between(60, 150), 9_000, false),
            (between(5, 99), 9_000, true),
            (between(5, 99), 50, true),
        ] {
            assert_eq!(peer.has_expired(own, WallTime(now)), expired, "{peer:?} at {now}");
        }
        assert!(between(60, 150).has_expired(None, WallTime(9_000)));
    }
}
