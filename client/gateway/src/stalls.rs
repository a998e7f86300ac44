//! Remembers the changes whose merges keep failing. Pure.

use mooseng_core::time::Instant;
use mooseng_volume::{ChangeId, MemberId, Vector};
use std::collections::BTreeMap;
use std::time::Duration;

/// Longer than an election or a recall.
const SHOWN_AFTER: Duration = Duration::from_secs(10);
/// Longer than one attempt, so a lasting failure shows without a gap.
const SHOWN_FOR: Duration = Duration::from_secs(60);

/// One for each maker, because the changes of the others may still be merged.
#[derive(Default)]
pub(crate) struct Stalls(BTreeMap<MemberId, Stall>);

struct Stall {
    change: ChangeId,
    first_at: Instant,
    last_at: Instant,
    why: String,
}

impl Stalls {
    pub(crate) fn on_failure(&mut self, now: Instant, change: ChangeId, why: String) {
        self.0.retain(|_, stall| now.since(stall.last_at) < SHOWN_FOR);
        let earlier = self.0.get(&change.member).filter(|stall| stall.change == change);
        let first_at = earlier.map_or(now, |stall| stall.first_at);
        self.0.insert(change.member, Stall { change, first_at, last_at: now, why });
    }

    /// What `mooseng status` shows.
    pub(crate) fn reason(&self, now: Instant, merged: &Vector) -> Option<String> {
        let lasting = self.0.values().find(|stall| {
            !merged.has(stall.change)
                && stall.last_at.since(stall.first_at) >= SHOWN_AFTER
                && now.since(stall.last_at) < SHOWN_FOR
        });
        lasting.map(|stall| stall.why.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::tests::at;

    #[test]
    fn a_change_that_keeps_failing_shows_until_it_is_merged() {
        let change = |number| ChangeId { member: MemberId(1), number };
        let mut stalls = Stalls::default();
        let mut merged = Vector::default();
        for (ms, number, is_shown) in
            [(0, 1, false), (10_000, 2, false), (19_000, 2, false), (20_000, 2, true)]
        {
            stalls.on_failure(at(ms), change(number), "full".to_owned());
            assert_eq!(stalls.reason(at(ms), &merged).is_some(), is_shown, "after {ms} ms");
        }
        assert_eq!(stalls.reason(at(20_000) + SHOWN_FOR, &merged), None);
        merged.advance(change(2));
        assert_eq!(stalls.reason(at(20_000), &merged), None);
    }
}
