//! G5: no session ends before its lease expires. The client's cache, locks and open files are valid until
//! then. The client times the lease on its own clock, from before it sent the request. This assumes that
//! clocks stay within their documented drift bound.

use super::{Fact, Observation, Oracle, Promise, Violation, seconds};

pub struct SessionExpiry {
    /// If clocks exceed their drift bound, lease expiry cannot be checked.
    clocks_within_bound: bool,
}

impl SessionExpiry {
    pub fn new(clocks_within_bound: bool) -> Self {
        Self { clocks_within_bound }
    }
}

impl Oracle for SessionExpiry {
    fn identity(&self) -> (&'static str, Promise) {
        ("sessions", Promise(5))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        let Fact::SessionLost { client, notified, granted_until } = seen.fact else { return Ok(()) };
        if notified >= granted_until || !self.clocks_within_bound {
            return Ok(());
        }
        let early = seconds(granted_until.since(notified));
        let what = format!("the session of client-{} was ended {early} too early", client + 1);
        Err(self.violation(seen.at, what))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, feed};
    use super::*;
    use mooseng_core::time::Instant;

    fn lost(notified_ms: u64) -> Fact<'static> {
        let at = |ms: u64| Instant::from_nanos(ms * 1_000_000);
        Fact::SessionLost { client: 1, notified: at(notified_ms), granted_until: at(7_000) }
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
    fn excessive_clock_drift_disables_the_check() {
        assert_eq!(feed(&mut SessionExpiry::new(false), &Script::new(), lost(1)), Ok(()));
    }
}
