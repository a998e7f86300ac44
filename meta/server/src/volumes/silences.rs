//! Decides when a gateway has gone for good, so that other regions stop calling it. Pure.

use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// A gateway is forgotten once only others have reported for this long.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(3_600);
/// After this long without any report, another leader may have got them.
const GAP_MAX: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Silences {
    since: BTreeMap<String, Instant>,
    last_report: Instant,
}

impl Silences {
    /// Returns a recorded gateway that should be forgotten.
    pub(super) fn on_report<'a>(
        &mut self,
        now: Instant,
        sender: &str,
        recorded: impl Iterator<Item = &'a String>,
    ) -> Option<String> {
        if now.since(std::mem::replace(&mut self.last_report, now)) > GAP_MAX {
            self.since.clear();
        }
        let others = recorded.filter(|name| *name != sender);
        self.since =
            others.map(|name| (name.clone(), self.since.get(name).copied().unwrap_or(now))).collect();
        let forgotten = self.since.iter().find(|(_, since)| now.since(**since) >= FORGOTTEN_AFTER);
        forgotten.map(|(name, _)| name.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_is_forgotten_after_an_hour_in_which_this_leader_hears_only_others() {
        let recorded = ["a", "b"].map(str::to_owned);
        let mut silences = Silences::default();
        let mut report = |second, sender| {
            silences.on_report(Instant::ZERO + Duration::from_secs(second), sender, recorded.iter())
        };
        assert!((0..3_000).chain(4_000..7_000).all(|second| report(second, "a").is_none()));
        assert_eq!(report(7_000, "b"), None);
        assert!((7_000..10_600).all(|second| report(second, "a").is_none()));
        assert_eq!(report(10_600, "a").as_deref(), Some("b"));
    }
}
