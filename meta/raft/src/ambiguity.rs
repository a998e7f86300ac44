//! Recovery of a replica whose journal has an uncertain tail. The bytes after the last good record may be a
//! torn write that was never acknowledged (a power cut), or the remains of records that were synced and
//! perhaps acknowledged. The disk alone cannot distinguish the two.
//!
//! Such a replica starts out *inquiring*: it steps no messages into Raft and sends only inquiries. It queries
//! every other voter of the newest configuration it learns of, until each has replied (as serving,
//! recovering, damaged or absent) or is no longer a voter. Then:
//!
//! - It adopts the highest reported term and treats its vote in that term as used.
//! - The highest reported log end is its *required log end*. Until its own log gets there, it does not
//!   campaign and does not vote for a candidate whose log ends earlier. It still accepts and
//!   acknowledges entries from a leader. It keeps querying the replicas that are ahead of it, because
//!   the log end of a voter that has since been lost no longer counts.
//! - Once its log reaches the required log end, the uncertain tail is resolved.
//!
//! Safety argument. A voter has *failed* if it lost data that it had synced. A group tolerates a minority of
//! failed voters, which may include this replica.
//!
//! 1. Every entry acknowledged to a client was first synced by a majority. Suppose this replica lost such
//!    an entry; otherwise there is nothing to repair. The majority outnumbers the failed voters, so it
//!    contains another voter V that has not failed. Either V votes in the newest configuration, or that
//!    configuration's voters received the entry before V was removed. So a replica that holds the entry
//!    replies, and the required log end is at or after the entry in Raft's order. Any log that ends there
//!    or later holds the entry, because the leader of every later term already holds it.
//! 2. Until this replica holds the entry again, its vote cannot help a candidate without it: that
//!    candidate's log ends before the end that V reported, hence before the required log end.
//! 3. If this replica lost the record of a vote, the candidate knows that vote's term. Either the candidate
//!    reports its term; or it has failed too, which makes two failed voters; or it was replaced in a
//!    later term, which its successors' electors report. So the lost vote was for a term in which this
//!    replica now treats its vote as used.
//! 4. A lost voter's log end may be dropped. That voter has failed, so every acknowledged entry is either
//!    covered by another report or still held here. If it were not dropped, an entry that only a dead
//!    voter ever had would block elections.
//! 5. The log end of a learner that replaces a lost voter is ignored: its acknowledgements never counted
//!    toward a quorum. But a membership change that it has logged and not applied may have promoted it.
//!    Then its log end counts, unless the log ends with that change, or the change enters a joint
//!    configuration, where the old voters also had to agree. If a learner's log end always counted, an
//!    entry that only the learner has would block elections, because a learner cannot campaign.
//! 6. It is safe to count this replica's acknowledgements of *new* entries meanwhile. They are synced
//!    here, and Raft's log matching check ensures that all earlier entries of the leader precede them.
//!
//! If this replica and the damaged or absent voters form a quorum, step 1 does not hold. The driver then withholds
//! the reply that completes that quorum, until the voter has its log again or an operator declares it lost.
//!
//! After a cluster-wide power failure, all voters may be inquiring at once. Each replies with the log end it
//! recovered. Every acknowledged entry is covered by some reply, all replicas compute the same required log
//! end, and the replica whose log ends there is the first that may campaign.

use super::members::Members;
use mooseng_core::id::ReplicaId;
use mooseng_net::proto::raft::ReplicaState;
use std::collections::{BTreeMap, BTreeSet};

/// A reply to an inquiry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InquiryAnswer {
    /// The replying replica; `None` if that address hosts none.
    pub replica: Option<ReplicaId>,
    /// Never `Unspecified`.
    pub health: ReplicaState,
    pub term: u64,
    pub end: LogEnd,
    /// Its acknowledgements may have counted toward a quorum: it is a voter, or its log may have promoted it.
    pub counted: bool,
    pub commit: u64,
    pub members: Members,
}

impl InquiryAnswer {
    /// The answer for an absent or lost replica.
    pub fn without_log(replica: Option<ReplicaId>, health: ReplicaState) -> Self {
        let (end, members) = (LogEnd::default(), Members::default());
        Self { replica, health, term: 0, end, counted: true, commit: 0, members }
    }
}

/// The last entry of a log. Ordered as in Raft: by term, then by index.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct LogEnd {
    pub term: u64,
    pub index: u64,
}

/// The highest term and log end among the replies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct InquiryResult {
    pub term: u64,
    pub required_end: LogEnd,
}

#[derive(Clone, Debug)]
pub struct Inquiry {
    own: ReplicaId,
    members: Members,
    /// The applied index of the replica that reported `members`.
    members_index: u64,
    answers: BTreeMap<ReplicaId, (u64, LogEnd)>,
    /// The replicas that replied as serving, so without an uncertain tail of their own.
    serving: BTreeSet<ReplicaId>,
}

impl Inquiry {
    pub fn new(own: ReplicaId, members: Members, commit: u64) -> Self {
        Self { own, members, members_index: commit, answers: BTreeMap::new(), serving: BTreeSet::new() }
    }

    /// The newest known membership, which has the addresses to query.
    pub fn members(&self) -> &Members {
        &self.members
    }

    /// The voters that have not replied yet.
    pub fn unanswered(&self) -> Vec<ReplicaId> {
        let mut unanswered = self.members.all_voters();
        unanswered.retain(|voter| *voter != self.own && !self.answers.contains_key(voter));
        unanswered
    }

    /// Records the reply to the inquiry sent to `asked`.
    pub fn answered(&mut self, asked: ReplicaId, answer: &InquiryAnswer) {
        // An absent or damaged voter will never report a log. If another replica has replaced it, the reply
        // counts for the replacement only.
        let has_log = matches!(answer.health, ReplicaState::Serving | ReplicaState::Waiting);
        let mut reported = if has_log { (answer.term, answer.end) } else { (0, LogEnd::default()) };
        if !answer.counted {
            reported.1 = LogEnd::default();
        }
        if answer.health == ReplicaState::Serving {
            self.serving.extend(answer.replica);
        }
        self.answers.insert(asked, (0, LogEnd::default()));
        self.answers.insert(answer.replica.unwrap_or(asked), reported);
        if has_log && answer.commit > self.members_index && !answer.members.is_empty() {
            self.members_index = answer.commit;
            self.members = answer.members.clone();
        }
    }

    /// The replicas that reported a log end after `end`.
    pub fn ahead_of(&self, end: LogEnd) -> Vec<ReplicaId> {
        let ahead = self.answers.iter().filter(|(_, (_, reported))| *reported > end);
        ahead.map(|(replica, _)| *replica).collect()
    }

    /// The result once all voters have replied, given this replica's own term and log end.
    pub fn result(&self, term: u64, end: LogEnd) -> Option<InquiryResult> {
        self.unanswered().is_empty().then(|| self.greatest(term, end))
    }

    /// Whether fewer than a majority of voters have an uncertain tail, so that some reply is sure to cover
    /// every acknowledged entry. Otherwise a torn write is indistinguishable from an acknowledged one that
    /// was corrupted on every replica. Always false for a sole voter.
    pub fn is_conclusive(&self) -> bool {
        let all_voters = self.members.all_voters();
        let serving = all_voters.iter().filter(|voter| self.serving.contains(voter)).count();
        2 * serving >= all_voters.len()
    }

    /// The highest term and log end reported so far.
    pub fn greatest(&self, term: u64, end: LogEnd) -> InquiryResult {
        let fold = |result: InquiryResult, (term, end): &(u64, LogEnd)| InquiryResult {
            term: result.term.max(*term),
            required_end: result.required_end.max(*end),
        };
        self.answers.values().fold(InquiryResult { term, required_end: end }, fold)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::members;

    fn answer(replica: u64, health: ReplicaState, term: u64, end: (u64, u64)) -> InquiryAnswer {
        let end = LogEnd { term: end.0, index: end.1 };
        let (replica, members) = (Some(ReplicaId(replica)), members(&[1, 2, 3]));
        InquiryAnswer { replica, health, term, end, counted: true, commit: 5, members }
    }

    const OWN_END: LogEnd = LogEnd { term: 3, index: 7 };

    #[test]
    fn inquiry_waits_for_every_other_voter() {
        let mut inquiry = Inquiry::new(ReplicaId(1), members(&[1, 2, 3]), 5);
        inquiry.answered(ReplicaId(2), &answer(2, ReplicaState::Serving, 6, (4, 2)));
        assert_eq!(inquiry.unanswered(), [ReplicaId(3)]);
        assert_eq!(inquiry.result(3, OWN_END), None);
        inquiry.answered(ReplicaId(3), &answer(3, ReplicaState::Waiting, 4, (3, 9)));
        let required_end = LogEnd { term: 4, index: 2 };
        assert_eq!(inquiry.result(3, OWN_END), Some(InquiryResult { term: 6, required_end }));
    }

    #[test]
    fn inquiry_is_inconclusive_if_a_majority_is_uncertain() {
        let alone = Inquiry::new(ReplicaId(1), members(&[1]), 5);
        assert!(alone.result(3, OWN_END).is_some() && !alone.is_conclusive());
        let mut inquiry = Inquiry::new(ReplicaId(1), members(&[1, 2, 3]), 5);
        inquiry.answered(ReplicaId(2), &answer(2, ReplicaState::Serving, 6, (4, 2)));
        inquiry.answered(ReplicaId(3), &answer(3, ReplicaState::Waiting, 4, (3, 9)));
        assert!(!inquiry.is_conclusive());
        inquiry.answered(ReplicaId(3), &answer(3, ReplicaState::Serving, 4, (3, 9)));
        assert!(inquiry.is_conclusive());
    }

    #[test]
    fn damaged_voters_log_end_is_ignored() {
        let mut inquiry = Inquiry::new(ReplicaId(1), members(&[1, 2, 3]), 5);
        inquiry.answered(ReplicaId(2), &answer(2, ReplicaState::Damaged, 90, (90, 90)));
        inquiry.answered(ReplicaId(3), &answer(3, ReplicaState::Serving, 4, (2, 9)));
        assert_eq!(inquiry.result(3, OWN_END), Some(InquiryResult { term: 4, required_end: OWN_END }));
    }

    #[test]
    fn log_end_is_dropped_when_its_voter_is_lost() {
        let mut inquiry = Inquiry::new(ReplicaId(1), members(&[1, 2, 3]), 5);
        inquiry.answered(ReplicaId(2), &answer(2, ReplicaState::Serving, 4, (4, 20)));
        inquiry.answered(ReplicaId(3), &answer(3, ReplicaState::Serving, 4, (3, 9)));
        assert_eq!(inquiry.ahead_of(LogEnd { term: 3, index: 9 }), [ReplicaId(2)]);
        inquiry.answered(ReplicaId(2), &answer(2, ReplicaState::Damaged, 0, (0, 0)));
        let required_end = LogEnd { term: 3, index: 9 };
        assert_eq!(inquiry.result(3, OWN_END), Some(InquiryResult { term: 4, required_end }));
    }

    /// Replica 2 is lost, and learner 4 replaces it.
    #[test]
    fn learners_log_end_is_ignored_unless_it_may_have_counted() {
        let mut inquiry = Inquiry::new(ReplicaId(1), members(&[1, 2, 3]), 5);
        inquiry.answered(ReplicaId(3), &answer(3, ReplicaState::Serving, 3, (3, 6)));
        let learner = InquiryAnswer { counted: false, ..answer(4, ReplicaState::Serving, 5, (3, 8)) };
        inquiry.answered(ReplicaId(2), &learner);
        assert_eq!(inquiry.result(3, OWN_END), Some(InquiryResult { term: 5, required_end: OWN_END }));
        inquiry.answered(ReplicaId(2), &answer(4, ReplicaState::Serving, 5, (3, 8)));
        let required_end = inquiry.result(3, OWN_END).unwrap().required_end;
        assert_eq!(required_end, LogEnd { term: 3, index: 8 }, "4 is now a voter");
    }

    #[test]
    fn newly_added_voters_are_queried_too() {
        let mut inquiry = Inquiry::new(ReplicaId(1), members(&[1, 2, 3]), 5);
        let mut newer = answer(3, ReplicaState::Serving, 6, (6, 20));
        (newer.commit, newer.members) = (19, members(&[1, 3, 4]));
        inquiry.answered(ReplicaId(3), &newer);
        assert_eq!(inquiry.unanswered(), [ReplicaId(4)], "2 was replaced by 4");
    }
}
