//! Decides how soon another region needs a heartbeat. Pure.

use crate::election::{failover_after, voters};
use crate::members::{admits, is_cache};
use mooseng_core::id::RegionId;
use mooseng_volume::{MemberStatus, Mode, Progress};
use std::time::Duration;

pub(crate) const INTERVAL_MAX: Duration = Duration::from_millis(400);
const INTERVAL_MIN: Duration = Duration::from_millis(25);

/// Only the loss of a strong volume's home must be noticed quickly.
pub(crate) fn interval(status: &MemberStatus, target: RegionId) -> Duration {
    let homes = [status.progress.promised.home, status.progress.position.epoch.home];
    if status.mode == Mode::Strong && homes.contains(&target) {
        (failover_after(status) / 4).clamp(INTERVAL_MIN, INTERVAL_MAX)
    } else {
        INTERVAL_MAX
    }
}

/// Whether the member has another phase or epoch.
pub(crate) fn has_new_role(before: &Progress, now: &Progress) -> bool {
    std::mem::discriminant(&before.phase) != std::mem::discriminant(&now.phase)
        || before.promised != now.promised
        || before.position.epoch != now.position.epoch
}

/// Whether replies in the target wait for this progress.
pub(crate) fn is_awaited(before: &Progress, status: &MemberStatus, target: RegionId) -> bool {
    let now = &status.progress;
    if status.mode != Mode::Strong || !admits(status, target) {
        return false;
    }
    if !status.is_home {
        return target == now.promised.home && now.position != before.position;
    }
    // Of up to three voters, each knows that it is a majority with the home.
    now.safe != before.safe && (voters(status).len() > 3 || is_cache(status, target))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::tests::{member, region, status};

    #[test]
    fn only_a_strong_home_is_watched_closely() {
        let millis = |mode, target| interval(&status(mode, 1), region(target)).as_millis();
        let pauses = [millis(Mode::Strong, 0), millis(Mode::Strong, 2), millis(Mode::Home, 0)];
        assert_eq!(pauses, [100, 400, 400]);
    }

    #[test]
    fn acknowledgements_go_to_the_home_and_safety_to_caches() {
        for (own, expected) in [(1, [true, false, false]), (0, [false, false, true])] {
            let mut own = status(Mode::Strong, own);
            let before = own.progress.clone();
            own.members.get_mut(&member(2)).unwrap().is_cache = true;
            own.progress.position.number = 1;
            own.progress.safe = 1;
            assert_eq!([0, 1, 2].map(|target| is_awaited(&before, &own, region(target))), expected);
        }
    }
}
