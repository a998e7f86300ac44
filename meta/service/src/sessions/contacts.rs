//! Tracks each session's last contact, so that the leader can propose to expire idle sessions. The table is
//! not replicated: a new leader grants every session a full lifetime. A client counts the lifetime from
//! before its request and the leader from after the grant, so the client's view always expires first. A
//! session is not renewed once its expiry has been proposed.

use mooseng_core::id::SessionId;
use mooseng_core::plant;
use mooseng_core::time::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// When to propose the end of an evicted session again. The group may have refused the first proposal.
const EVICTION_RETRY: Duration = Duration::from_secs(2);

/// How much longer than `span` the leader must wait until `span` has certainly passed on a client's clock.
pub(crate) fn drift_margin(span: Duration, drift_ppm: u32) -> Duration {
    // A slow client clock stretches the span by 1 / (1 - drift), and a fast leader clock measures that as
    // (1 + drift) times longer still.
    span.saturating_mul(2 * drift_ppm) / (1_000_000 - drift_ppm.min(500_000))
}

#[derive(Clone, Debug, Default)]
pub struct Contacts {
    /// The lifetime granted to sessions. They are kept `grace` longer to cover clock drift.
    lifetime: Duration,
    grace: Duration,
    last_contact: BTreeMap<SessionId, Instant>,
    /// Sessions whose expiry this leader has proposed. Kept until it is applied or leadership changes.
    ending: BTreeSet<SessionId>,
    /// Sessions that an operator evicts. They are not renewed, and expire as soon as they are not spared.
    evicted: BTreeSet<SessionId>,
}

impl Contacts {
    pub fn new(lifetime: Duration, drift_ppm: u32) -> Self {
        Self { lifetime, grace: drift_margin(lifetime, drift_ppm), ..Self::default() }
    }

    pub fn lifetime(&self) -> Duration {
        self.lifetime
    }

    /// Starts tracking the live sessions when this replica becomes leader.
    pub fn lead(&mut self, sessions: impl Iterator<Item = SessionId>, now: Instant) {
        self.last_contact = sessions.map(|session| (session, now)).collect();
        self.ending.clear();
        self.evicted.clear();
    }

    /// Restarts all lifetimes after a pause in which sessions could not reach the leader.
    pub fn wake(&mut self, now: Instant) {
        for last_contact in self.last_contact.values_mut() {
            *last_contact = now;
        }
    }

    /// Keeps all sessions but the evicted ones from expiring. Only the root group decides that a session is idle.
    pub fn renew_unless_evicted(&mut self, now: Instant) {
        let kept = self.last_contact.iter_mut().filter(|(session, _)| !self.evicted.contains(session));
        kept.for_each(|(_, last_contact)| *last_contact = now);
    }

    /// Whether the session's expiry has been proposed. If so, it must not be renewed.
    pub fn is_ending(&self, session: SessionId) -> bool {
        plant!("ending-session-kept-alive", self.ending.contains(&session), false)
    }

    /// Records that a session was opened or renewed.
    pub fn heard(&mut self, session: SessionId, now: Instant) {
        self.last_contact.insert(session, now);
    }

    pub fn ended(&mut self, session: SessionId) {
        self.last_contact.remove(&session);
        self.ending.remove(&session);
        self.evicted.remove(&session);
    }

    /// The time since a session's timer was last restarted.
    pub fn idle(&self, session: SessionId, now: Instant) -> Duration {
        self.last_contact.get(&session).map_or(Duration::ZERO, |at| now.since(*at))
    }

    /// Cuts a session's lifetime short. Returns false if it is evicted already.
    pub fn evict(&mut self, session: SessionId) -> bool {
        self.evicted.insert(session)
    }

    pub fn has_evictions(&self) -> bool {
        !self.evicted.is_empty()
    }

    pub fn is_evicted(&self, session: SessionId) -> bool {
        self.evicted.contains(&session)
    }

    /// Returns up to `count_max` expired sessions that are not `spared`. Restarts their timers, so that they
    /// are not returned again while the proposal is in flight.
    pub fn expire(
        &mut self,
        now: Instant,
        count_max: usize,
        spared: impl Fn(SessionId) -> bool,
    ) -> Vec<SessionId> {
        let is_due = |session: &SessionId, last_contact: &Instant| {
            let in_flight = self.ending.contains(session) && now < *last_contact + EVICTION_RETRY;
            *last_contact + self.lifetime + self.grace <= now
                || (self.evicted.contains(session) && !in_flight)
        };
        let spared = |session: SessionId| {
            spared(session)
                && (!self.evicted.contains(&session) || plant!("eviction-ignores-leases", true, false))
        };
        let due = self.last_contact.iter().filter(|(session, last_contact)| is_due(session, last_contact));
        let over = due.filter(|(session, _)| !spared(**session));
        let out: Vec<SessionId> = over.map(|(session, _)| *session).take(count_max).collect();
        for session in &out {
            self.last_contact.insert(*session, now);
            self.ending.insert(*session);
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_meta_state::fixtures::at_second;

    #[test]
    fn sessions_expire_after_lifetime_plus_drift() {
        let mut contacts = Contacts::new(Duration::from_secs(100), 10_000);
        contacts.lead([SessionId(1), SessionId(2)].into_iter(), at_second(0));
        contacts.heard(SessionId(2), at_second(50));
        assert_eq!(contacts.expire(at_second(102), 9, |_| false), []);
        assert!(!contacts.is_ending(SessionId(1)));
        assert_eq!(contacts.expire(at_second(103), 9, |_| false), [SessionId(1)]);
        assert_eq!(contacts.expire(at_second(104), 9, |_| false), [], "its expiry is already in flight");
        assert!(contacts.is_ending(SessionId(1)) && !contacts.is_ending(SessionId(2)));
        contacts.ended(SessionId(1));
        assert!(!contacts.is_ending(SessionId(1)));
        assert_eq!(contacts.expire(at_second(400), 9, |_| false), [SessionId(2)]);
    }

    #[test]
    fn an_evicted_session_expires_once_it_is_not_spared() {
        let mut contacts = Contacts::new(Duration::from_secs(100), 0);
        contacts.lead([SessionId(1), SessionId(2)].into_iter(), at_second(0));
        assert!(contacts.evict(SessionId(1)) && !contacts.evict(SessionId(1)));
        assert_eq!(contacts.expire(at_second(1), 9, |_| true), [], "it may hold leases");
        assert!(!contacts.is_ending(SessionId(1)));
        assert_eq!(contacts.expire(at_second(6), 9, |_| false), [SessionId(1)]);
        assert_eq!(contacts.expire(at_second(7), 9, |_| false), [], "its expiry is already in flight");
        assert_eq!(contacts.expire(at_second(8), 9, |_| false), [SessionId(1)], "it may have been refused");
        contacts.lead([SessionId(1)].into_iter(), at_second(8));
        assert!(!contacts.is_evicted(SessionId(1)), "a new leader forgets evictions");
    }

    #[test]
    fn huge_lifetimes_do_not_overflow() {
        for lifetime in [Duration::MAX, Duration::from_millis(u64::MAX), Duration::from_hours(1 << 40)] {
            let mut contacts = Contacts::new(lifetime, 10_000);
            contacts.heard(SessionId(1), at_second(1));
            assert_eq!(contacts.expire(at_second(1 << 33), 10, |_| false), []);
        }
    }

    #[test]
    fn new_leader_grants_every_session_a_full_lifetime() {
        let mut contacts = Contacts::new(Duration::from_secs(100), 0);
        contacts.heard(SessionId(1), at_second(0));
        contacts.heard(SessionId(2), at_second(0));
        contacts.lead([SessionId(1)].into_iter(), at_second(99));
        assert_eq!(contacts.expire(at_second(198), 9, |_| false), []);
        assert_eq!(contacts.expire(at_second(199), 9, |_| false), [SessionId(1)], "2 had ended before");
        assert!(contacts.is_ending(SessionId(1)));
        contacts.lead([SessionId(1)].into_iter(), at_second(200));
        assert!(!contacts.is_ending(SessionId(1)), "a new leader forgets proposed expiries");
    }

    /// Worst case: the slowest allowed client clock and the fastest allowed leader clock.
    #[test]
    fn grace_period_covers_max_clock_drift() {
        let lifetime = Duration::from_secs(1_000);
        let mut contacts = Contacts::new(lifetime, 10_000);
        contacts.lead([SessionId(1)].into_iter(), at_second(0));
        let granted = lifetime.as_secs_f64() / 0.99;
        let counted = Instant::ZERO + Duration::from_secs_f64(granted * 1.01 - 1e-6);
        assert_eq!(contacts.expire(counted, 9, |_| false), []);
    }

    #[test]
    fn lifetimes_restart_after_a_leader_pause() {
        let mut contacts = Contacts::new(Duration::from_secs(100), 0);
        contacts.lead([SessionId(1)].into_iter(), at_second(0));
        contacts.wake(at_second(500));
        assert_eq!(contacts.expire(at_second(599), 9, |_| false), []);
        assert_eq!(contacts.expire(at_second(600), 9, |_| false), [SessionId(1)]);
    }
}
