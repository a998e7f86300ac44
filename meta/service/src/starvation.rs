//! Tracks the claimants whose commands a full leader keeps refusing.
//!
//! A busy client sends its next change as soon as it has a reply, while a refused one backs off. Without reserved
//! capacity, the busy client would always win.

use mooseng_core::id::SessionId;
use mooseng_core::time::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

/// Reserved capacity is idle until the retry, so short overloads reserve none.
const STARVING_AFTER: Duration = Duration::from_secs(1);
/// Longer than a client's longest backoff.
const FORGET_AFTER: Duration = Duration::from_secs(2);

/// A source of commands that competes for the leader's capacity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Claimant {
    Session(SessionId),
    NewSessions,
    Housekeeping,
    OtherGroups,
    /// Operators and repair.
    Others,
}

#[derive(Default)]
pub(super) struct Starvation {
    refused: BTreeMap<Claimant, Refusals>,
    starving_count: usize,
}

/// A claimant's refusals since its last accepted command.
struct Refusals {
    first: Instant,
    last: Instant,
    is_starving: bool,
}

impl Starvation {
    /// For how many commands of starving claimants this one must leave capacity.
    pub(super) fn reserved_against(&self, claimant: Claimant) -> usize {
        let is_starving = self.refused.get(&claimant).is_some_and(|refusals| refusals.is_starving);
        if is_starving { 0 } else { self.starving_count }
    }

    pub(super) fn on_refused(&mut self, claimant: Claimant, now: Instant) {
        let refusals =
            self.refused.entry(claimant).or_insert(Refusals { first: now, last: now, is_starving: false });
        refusals.last = now;
        if !refusals.is_starving && now >= refusals.first + STARVING_AFTER {
            refusals.is_starving = true;
            self.starving_count += 1;
        }
    }

    pub(super) fn on_accepted(&mut self, claimant: Claimant) {
        if self.refused.remove(&claimant).is_some_and(|refusals| refusals.is_starving) {
            self.starving_count -= 1;
        }
    }

    /// Forgets the claimants that have stopped retrying.
    pub(super) fn expire(&mut self, now: Instant) {
        self.refused.retain(|_, refusals| now < refusals.last + FORGET_AFTER);
        self.starving_count = self.refused.values().filter(|refusals| refusals.is_starving).count();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BUSY: Claimant = session(9);

    const fn session(id: u64) -> Claimant {
        Claimant::Session(SessionId(id))
    }

    fn at_ms(ms: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(ms)
    }

    /// Sessions 1 to 3 are refused at each of these times.
    fn refused_at(times_ms: &[u64]) -> Starvation {
        let mut starvation = Starvation::default();
        for ms in times_ms {
            (1..=3).for_each(|id| starvation.on_refused(session(id), at_ms(*ms)));
        }
        starvation
    }

    #[test]
    fn a_second_of_refusals_reserves_capacity() {
        assert_eq!(refused_at(&[0, 999]).reserved_against(BUSY), 0);
        let starvation = refused_at(&[0, 1_000, 1_400]);
        assert_eq!(starvation.reserved_against(BUSY), 3);
        assert_eq!(starvation.reserved_against(session(1)), 0);
    }

    #[test]
    fn a_reservation_ends_with_one_change_or_with_the_retries() {
        let mut starvation = refused_at(&[0, 1_000]);
        starvation.on_accepted(session(1));
        assert_eq!(starvation.reserved_against(session(1)), 2);
        starvation.on_refused(session(2), at_ms(1_400));
        starvation.expire(at_ms(3_000));
        assert_eq!(starvation.reserved_against(BUSY), 1);
    }
}
