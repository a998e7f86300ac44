//! Limits the share of the time in which rebuilds run while clients use the server. Unlike a rate, this needs no
//! knowledge of the hardware. Only a finished rebuild causes a pause, so a hanging one blocks no other.

use mooseng_core::time::Instant;
use std::time::Duration;

/// A client counts for this long after a read or write.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(1);
/// The longest pause after a rebuild. Without a limit, one wait for a silent source would stall repair.
const PAUSE_MAX: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct RepairShare {
    own_percent: u32,
    /// The cluster's setting in the leader's last reply; 0 if it is not set.
    cluster_percent: u32,
    clients_until: Instant,
    /// Separate from `clients_until`, or two idle servers could keep reporting clients to each other.
    source_clients_until: Instant,
    /// When the last rebuild ended. Earlier time is not charged again, so overlapping rebuilds count once.
    charged_until: Instant,
    paused_until: Instant,
}

impl RepairShare {
    pub(super) fn new(own_percent: u32) -> Self {
        assert!((1..=100).contains(&own_percent), "the configuration is checked");
        Self { own_percent, ..Self::default() }
    }

    pub(super) fn percent(&self) -> u32 {
        if self.cluster_percent == 0 { self.own_percent } else { self.cluster_percent.min(100) }
    }

    /// Adopts the cluster's setting. Returns a line for the log if it has changed.
    pub(super) fn follow(&mut self, cluster_percent: u32) -> Option<String> {
        let origin = if cluster_percent == 0 { "this server's own value" } else { "the cluster's setting" };
        (std::mem::replace(&mut self.cluster_percent, cluster_percent) != cluster_percent)
            .then(|| format!("repair.share is now {}%, {origin}", self.percent()))
    }

    pub(super) fn on_client(&mut self, now: Instant) {
        self.clients_until = now + CLIENT_TIMEOUT;
    }

    /// Records that a source has clients. That lasts as long as a pause, during which no source is asked.
    pub(super) fn on_source_clients(&mut self, now: Instant) {
        self.source_clients_until = now + PAUSE_MAX;
    }

    /// Whether rebuilds that read from this server should leave time for its clients.
    pub(super) fn protects_clients(&self, now: Instant) -> bool {
        self.percent() < 100 && now < self.clients_until
    }

    /// Charges a rebuild that ends now.
    pub(super) fn charge(&mut self, started: Instant, now: Instant) {
        let from = started.max(self.charged_until);
        self.charged_until = self.charged_until.max(now);
        if now < self.applies_until() {
            let end = self.paused_until.max(from) + now.since(from) * 100 / self.percent();
            self.paused_until = end.min(now + PAUSE_MAX);
        }
    }

    /// No rebuild starts before this time. A pause ends early if the clients leave.
    pub(super) fn pause_end(&self) -> Instant {
        self.paused_until.min(self.applies_until())
    }

    fn applies_until(&self) -> Instant {
        if self.percent() < 100 { self.clients_until.max(self.source_clients_until) } else { Instant::ZERO }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(ms)
    }

    /// A share of 25 % after these rebuilds, with a client at the end of each.
    fn after(rebuilds: &[(u64, u64)]) -> RepairShare {
        let mut share = RepairShare::new(25);
        for &(started, ended) in rebuilds {
            share.on_client(at(ended));
            share.charge(at(started), at(ended));
        }
        share
    }

    #[test]
    fn overlapping_rebuilds_count_once_and_idle_time_earns_nothing() {
        assert_eq!(after(&[(0, 10)]).pause_end(), at(40));
        assert_eq!(after(&[(0, 10), (0, 10), (5, 20)]).pause_end(), at(80));
        assert_eq!(after(&[(0, 10), (500, 510)]).pause_end(), at(540));
    }

    #[test]
    fn a_pause_ends_when_the_clients_leave_or_at_its_limit() {
        let mut share = after(&[(0, 10_000)]);
        assert_eq!(share.pause_end(), at(11_000));
        share.on_client(at(11_900));
        assert_eq!(share.pause_end(), at(12_000));
    }

    #[test]
    fn a_rebuild_without_clients_is_free() {
        let mut share = after(&[]);
        share.charge(at(0), at(100));
        share.on_client(at(100));
        assert_eq!(share.pause_end(), Instant::ZERO);
    }

    #[test]
    fn the_clients_of_a_source_count_but_are_not_passed_on() {
        let mut share = after(&[]);
        share.on_source_clients(at(400));
        share.charge(at(0), at(500));
        assert_eq!((share.pause_end(), share.protects_clients(at(500))), (at(2_000), false));
    }

    #[test]
    fn a_setting_of_100_lifts_the_limit_until_it_is_reset() {
        let mut share = after(&[(0, 10)]);
        assert!(share.follow(100).is_some());
        assert_eq!(share.follow(100), None);
        assert_eq!((share.pause_end(), share.protects_clients(at(10))), (Instant::ZERO, false));
        assert!(share.follow(0).is_some());
        assert_eq!((share.percent(), share.protects_clients(at(10))), (25, true));
    }
}
