//! Decides when a replica campaigns and when it must not vote. Both are deterministic functions of the
//! replica's inputs.
//!
//! A voter makes two promises in addition to Raft's rules:
//! - After replying to a leader at time t, it grants no vote before t + [`VotePromise::duration`]. The
//!   leader's lease depends on this. raft-rs has a similar tick-based check, but resets it when it
//!   sees a higher term.
//! - After a restart, it grants no vote for one election timeout, because it may have replied to a leader
//!   just before. A new replica that has never replied need not wait.

use mooseng_core::id::GroupId;
use mooseng_core::random;
use mooseng_core::time::Instant;
use std::time::Duration;

/// A replica's election timeout for a term, in ticks. `rank` is its position among the `voters` of its
/// configuration. If the range is wide enough, replicas with the same configuration get distinct timeouts,
/// which avoids split votes.
pub fn timeout_ticks(
    seed: u64,
    group: GroupId,
    term: u64,
    rank: usize,
    voters: usize,
    range: (usize, usize),
) -> usize {
    let (min, max) = range;
    assert!(min <= max, "an empty range of election timeouts");
    let choices = max - min + 1;
    let start = random::mix(seed ^ random::mix(group.0 ^ random::mix(term))) as usize % choices;
    min + (start + rank * choices / voters.max(1)) % choices
}

/// Tracks the periods in which a voter has promised not to vote.
#[derive(Clone, Debug)]
pub struct VotePromise {
    duration: Duration,
    started: Option<Instant>,
    wait: Duration,
    heard: Option<Instant>,
}

impl VotePromise {
    /// `started`: the restart time, if an earlier incarnation may have made a promise.
    pub fn new(duration: Duration, started: Option<Instant>, wait: Duration) -> Self {
        Self { duration, started, wait, heard: None }
    }

    /// Records a reply to a leader's message.
    pub fn heard(&mut self, now: Instant) {
        self.heard = Some(now);
    }

    pub fn last_heard(&self) -> Option<Instant> {
        self.heard
    }

    /// Whether a leader's message arrived within the last `span`.
    pub fn heard_within(&self, span: Duration, now: Instant) -> bool {
        self.heard.is_some_and(|heard| now < heard + span)
    }

    /// Whether a vote may be granted. In a leadership transfer the leader has given up its lease, so only the
    /// restart wait applies.
    pub fn allows(&self, transfer: bool, now: Instant) -> bool {
        let is_in_restart_wait = self.started.is_some_and(|started| now < started + self.wait);
        !is_in_restart_wait && (transfer || !self.heard_within(self.duration, now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn voters_get_distinct_election_timeouts() {
        for (voters, term) in (1..=5).flat_map(|voters| (1..200).map(move |term| (voters, term))) {
            let drawn = |rank| timeout_ticks(7, GroupId(1), term, rank, voters, (9, 14));
            let mut all: Vec<usize> = (0..voters).map(drawn).collect();
            assert!(all.iter().all(|ticks| (9..=14).contains(ticks)));
            all.sort_unstable();
            all.dedup();
            assert_eq!(all.len(), voters, "term {term}");
        }
    }

    #[test]
    fn votes_are_refused_until_the_promise_expires() {
        let ms = Duration::from_millis;
        let start = Instant::ZERO + ms(1_000);
        let mut promise = VotePromise::new(ms(345), Some(start), ms(700));
        assert!(!promise.allows(true, start + ms(699)));
        assert!(promise.allows(false, start + ms(700)));
        promise.heard(start + ms(900));
        assert!(!promise.allows(false, start + ms(1_244)));
        assert!(promise.allows(true, start + ms(1_244)));
        assert!(promise.allows(false, start + ms(1_245)));
    }
}
