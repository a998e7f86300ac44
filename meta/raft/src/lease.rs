//! The leader lease, which lets the leader serve reads without contacting a quorum.
//!
//! Every message carries `sent`, a timestamp from the sender's clock, and `echo`, the last timestamp received
//! from the peer. A voter that echoes a leader's timestamp has promised, at that time or later, not to vote
//! for a fixed period ([`super::election::VotePromise`]). So no other leader can be elected for that period after
//! the earliest timestamp in a majority of echoes. The lease starts at that timestamp, never at the arrival
//! of the replies. Only clock rates matter, not offsets: the lease is shorter than the promise by more than
//! the drift bound.
//!
//! Starting a leadership transfer forfeits the lease for the rest of the term: `MsgTimeoutNow` may arrive
//! late, and the vote requests that it triggers override the promises.

use super::members::Members;
use mooseng_core::id::ReplicaId;
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct LeaderLease {
    length: Duration,
    /// When this replica became leader; `None` if it is not the leader.
    since: Option<Instant>,
    echoes: BTreeMap<ReplicaId, Instant>,
    forfeited: bool,
}

impl LeaderLease {
    /// Creates a lease of `length`, shortened by the max clock drift in parts per million.
    pub fn new(length: Duration, drift_ppm: u32) -> Self {
        let length = length.saturating_sub(length * drift_ppm / 1_000_000);
        Self { length, since: None, echoes: BTreeMap::new(), forfeited: false }
    }

    pub fn begin(&mut self, now: Instant) {
        self.since = Some(now);
        self.echoes.clear();
        self.forfeited = false;
    }

    pub fn end(&mut self) {
        self.since = None;
        self.echoes.clear();
    }

    pub fn forfeit(&mut self) {
        plant!("lease-kept-over-transfer", self.forfeited = true, {});
    }

    /// Records a timestamp that a voter echoed in this leader's term.
    pub fn echoed(&mut self, voter: ReplicaId, echo: u64, now: Instant) {
        let sent = plant!("lease-from-receive-time", Instant::from_nanos(echo), now);
        // A timestamp from the future or from before this leadership cannot be a real echo.
        if self.since.is_none_or(|since| sent < since) || sent > now {
            return;
        }
        let latest = self.echoes.entry(voter).or_insert(sent);
        *latest = (*latest).max(sent);
    }

    /// The latest timestamp that a voter has echoed.
    pub fn echo(&self, voter: ReplicaId) -> Option<Instant> {
        self.echoes.get(&voter).copied()
    }

    /// Whether the lease is valid at `now`.
    pub fn holds(&self, own: ReplicaId, members: &Members, now: Instant) -> bool {
        if self.since.is_none() {
            return false;
        }
        if self.forfeited {
            probe!("lease forfeited by a transfer");
            return false;
        }
        let echo = |voter| if voter == own { Some(now) } else { self.echoes.get(&voter).copied() };
        members.quorum(echo).is_some_and(|start| now < start + self.length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::members;

    const OWN: ReplicaId = ReplicaId(1);

    fn at(ms: u64) -> Instant {
        Instant::ZERO + Duration::from_millis(ms)
    }

    fn five() -> Members {
        members(&[1, 2, 3, 4, 5])
    }

    #[test]
    fn lease_starts_at_the_timestamp_a_majority_echoed() {
        let mut lease = LeaderLease::new(Duration::from_millis(340), 10_000);
        lease.begin(at(1_000));
        lease.echoed(ReplicaId(2), at(1_100).as_nanos(), at(1_200));
        assert!(!lease.holds(OWN, &five(), at(1_200)), "two of five are not a majority");
        lease.echoed(ReplicaId(3), at(1_050).as_nanos(), at(1_200));
        assert!(lease.holds(OWN, &five(), at(1_386)));
        assert!(!lease.holds(OWN, &five(), at(1_387)), "340 ms less 1 % after 1,050 ms");
    }

    #[test]
    fn stale_and_future_echoes_are_ignored() {
        let mut lease = LeaderLease::new(Duration::from_millis(340), 0);
        lease.begin(at(1_000));
        for voter in [2, 3, 4] {
            lease.echoed(ReplicaId(voter), at(999).as_nanos(), at(1_001));
            lease.echoed(ReplicaId(voter), at(5_000).as_nanos(), at(1_001));
        }
        assert!(!lease.holds(OWN, &five(), at(1_001)));
    }

    #[test]
    fn transfer_forfeits_the_lease_until_the_next_term() {
        let mut lease = LeaderLease::new(Duration::from_millis(340), 0);
        for start in [1_000, 2_000] {
            lease.begin(at(start));
            lease.echoed(ReplicaId(2), at(start).as_nanos(), at(start + 1));
            lease.echoed(ReplicaId(3), at(start).as_nanos(), at(start + 1));
            assert!(lease.holds(OWN, &five(), at(start + 1)));
            lease.forfeit();
            assert!(!lease.holds(OWN, &five(), at(start + 1)));
        }
    }
}
