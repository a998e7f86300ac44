//! The quotas and directories below which a change waits for credit, in any group. Only progress depends on them.

use mooseng_core::id::InodeId;
use mooseng_core::time::Instant;
use mooseng_meta_state::quota::Restrictions;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Leaders repeat their reports several times within this time.
const LIFETIME: Duration = Duration::from_secs(1);
/// Max restrictions of each kind.
const COUNT_MAX: usize = 256;

#[derive(Default)]
pub struct KnownRestrictions {
    scarce: Expiring,
    moving: Expiring,
}

#[derive(Default)]
struct Expiring(BTreeMap<InodeId, Instant>);

impl KnownRestrictions {
    pub fn add(&mut self, reported: Restrictions, now: Instant) {
        self.scarce.add(reported.scarce, now);
        self.moving.add(reported.moving, now);
    }

    /// Up to `count_max` of each kind.
    pub(crate) fn current(&self, now: Instant, count_max: usize) -> Restrictions {
        Restrictions {
            scarce: self.scarce.current(now, count_max),
            moving: self.moving.current(now, count_max),
        }
    }
}

impl Expiring {
    fn add(&mut self, directories: BTreeSet<InodeId>, now: Instant) {
        self.0.retain(|directory, until| now < *until && !directories.contains(directory));
        let free = COUNT_MAX - self.0.len();
        self.0.extend(directories.into_iter().take(free).map(|directory| (directory, now + LIFETIME)));
    }

    fn current(&self, now: Instant, count_max: usize) -> BTreeSet<InodeId> {
        let current = self.0.iter().filter(|(_, until)| now < **until);
        current.map(|(directory, _)| *directory).take(count_max).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restriction_outlasts_the_reports_of_other_servers_and_then_expires() {
        let mut known = KnownRestrictions::default();
        let reported = Restrictions { scarce: [InodeId::ROOT].into(), ..Restrictions::default() };
        known.add(reported.clone(), Instant::ZERO);
        known.add(Restrictions::default(), Instant::ZERO);
        assert_eq!(known.current(Instant::ZERO, 1), reported);
        assert_eq!(known.current(Instant::ZERO + LIFETIME, 1), Restrictions::default());
    }
}
