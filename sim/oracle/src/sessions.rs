//! G5: no session ends before its lease expires. The client's cache, locks and open files are valid until
//! then. The client times the lease on its own clock, from before it sent the request. This assumes that
//! clocks stay within their documented drift bound. Only an operator's eviction may end a session earlier.
//!
//! A session that has ended in the root group must soon end in all other groups.

use crate::{Fact, FinalState, Observation, Oracle, Promise, Violation, seconds};
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, SessionId};
use mooseng_core::time::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Enough for an election, and for the new leader to wait out the session's leases.
const END_DELAY_MAX: Duration = Duration::from_secs(10);

pub struct SessionExpiry {
    /// If clocks exceed their drift bound, lease expiry cannot be checked.
    clocks_within_bound: bool,
    evicted: BTreeSet<SessionId>,
    /// When each session ended in the root group.
    ended: BTreeMap<SessionId, Instant>,
}

impl SessionExpiry {
    pub fn new(clocks_within_bound: bool) -> Self {
        Self { clocks_within_bound, evicted: BTreeSet::new(), ended: BTreeMap::new() }
    }
}

impl Oracle for SessionExpiry {
    fn identity(&self) -> (&'static str, Promise) {
        ("sessions", Promise(5))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        if let Fact::Eviction { session, .. } = seen.fact {
            self.evicted.insert(session);
        }
        if let Fact::Event { event: Event::SessionEnded { group: GroupId::ROOT, session, .. }, .. } =
            seen.fact
            && !seen.history.owners().is_single()
        {
            self.ended.entry(*session).or_insert(seen.at);
        }
        let Fact::SessionLost { client, session, notified, granted_until } = seen.fact else { return Ok(()) };
        if notified >= granted_until || !self.clocks_within_bound || self.evicted.contains(&session) {
            return Ok(());
        }
        let early = seconds(granted_until.since(notified));
        let what = format!("the session of client-{} was ended {early} too early", client + 1);
        Err(self.violation(seen.at, what))
    }

    fn finish(&mut self, end: &FinalState<'_>) -> Result<(), Violation> {
        for session in end.replicas.iter().flat_map(|replica| &replica.tree.sessions) {
            if let Some(at) = self.ended.get(session).filter(|at| end.at.since(**at) >= END_DELAY_MAX) {
                let what =
                    format!("{session} ended in the root group at {at}, but another group still has it");
                return Err(self.violation(end.at, what));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, feed};
    use super::*;
    use mooseng_core::time::Instant;

    fn lost(notified_ms: u64) -> Fact<'static> {
        let at = |ms: u64| Instant::from_nanos(ms * 1_000_000);
        Fact::SessionLost {
            client: 1,
            session: SessionId(4),
            notified: at(notified_ms),
            granted_until: at(7_000),
        }
    }

    #[test]
    fn a_session_that_is_ended_early_is_found() {
        let script = Script::new();
        assert_eq!(feed(&mut SessionExpiry::new(true), &script, lost(7_000)), Ok(()));
        let violation = feed(&mut SessionExpiry::new(true), &script, lost(6_500)).unwrap_err();
        assert_eq!((violation.oracle, violation.promise), ("sessions", Promise(5)));
        assert_eq!(violation.what, "the session of client-2 was ended 0.500 s too early");
    }

    #[test]
    fn an_eviction_excuses_only_its_own_session() {
        for (evicted, is_excused) in [(4, true), (5, false)] {
            let (script, mut oracle) = (Script::new(), SessionExpiry::new(true));
            feed(&mut oracle, &script, Fact::Eviction { session: SessionId(evicted), is_accepted: false })
                .unwrap();
            assert_eq!(feed(&mut oracle, &script, lost(1)).is_ok(), is_excused);
        }
    }

    #[test]
    fn excessive_clock_drift_disables_the_check() {
        assert_eq!(feed(&mut SessionExpiry::new(false), &Script::new(), lost(1)), Ok(()));
    }
}
