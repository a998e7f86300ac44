//! Recovery from an uncertain log tail, and fencing. See [`crate::ambiguity`].

use super::ready::{decode_change, dry_run};
use super::{Inquiry, InquiryAnswer, LogEnd, Members, Notice, Replica, ReplicaMode};
use mooseng_core::id::ReplicaId;
use mooseng_core::probe;
use mooseng_core::time::Instant;
use mooseng_net::proto::raft::ReplicaState;
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeV2, Entry, EntryType};
use raft::{GetEntriesContext, ProgressTracker};

/// Max bytes of unapplied entries to scan for membership changes.
const UNAPPLIED_BYTES_MAX: u64 = 1 << 20;

impl Replica {
    /// Starts an inquiry with the voters that the whole log names, because the snapshot may predate a promotion.
    /// A change that is not known to be committed adds voters and removes none.
    pub(super) fn begin_inquiry(&self) -> Inquiry {
        let log = &self.node.raft.raft_log;
        let (mut tracker, mut logged) = (self.node.raft.prs().clone(), self.members.clone());
        let (mut members, mut index) = (logged.clone(), log.committed);
        let last = log.last_index();
        let entries = (self.applied + 1..=last)
            .flat_map(|at| log.slice(at, at + 1, None, GetEntriesContext::empty(false)));
        for entry in entries.flatten().filter(|entry| entry.get_entry_type() != EntryType::EntryNormal) {
            let Some(next) = replay_change(&mut tracker, &logged, &entry) else { continue };
            logged = next;
            if entry.index <= log.committed {
                members = logged.clone();
            } else {
                members.add_voters_of(&logged);
                // A reply replaces these members only if its sender has applied this entry.
                index = entry.index - 1;
            }
        }
        Inquiry::new(self.own, members, index)
    }

    /// Resets the leader's progress for a member that reported an uncertain tail. It may have lost entries,
    /// so its earlier acknowledgements no longer count and its log is probed again.
    pub fn reset_progress(&mut self, replica: ReplicaId, now: Instant) {
        let last = self.node.raft.raft_log.last_index();
        if self.leader_term.is_none() || replica == self.own {
            return;
        }
        if let Some(progress) = self.node.raft.mut_prs().get_mut(replica.0) {
            progress.become_probe();
            progress.matched = 0;
            progress.next_idx = last + 1;
        }
        self.after_step(now);
    }

    /// The replicas to query during recovery: first those that have not replied, then those that are ahead.
    pub fn inquiries(&self) -> Vec<ReplicaId> {
        match &self.mode {
            ReplicaMode::Inquiring(inquiry) => inquiry.unanswered(),
            ReplicaMode::CatchingUp { inquiry, .. } => inquiry.ahead_of(self.end()),
            _ => Vec::new(),
        }
    }

    /// The newest membership learned during recovery. It may be newer than this replica's own.
    pub fn inquired_members(&self) -> Option<&Members> {
        match &self.mode {
            ReplicaMode::Inquiring(inquiry) | ReplicaMode::CatchingUp { inquiry, .. } => {
                Some(inquiry.members())
            }
            _ => None,
        }
    }

    /// Handles the reply to the inquiry sent to `asked`.
    pub fn answered(&mut self, asked: ReplicaId, answer: &InquiryAnswer, now: Instant) {
        let (term, own) = (self.node.raft.term, self.end());
        match &mut self.mode {
            ReplicaMode::Inquiring(inquiry) => {
                inquiry.answered(asked, answer);
                self.conclude(now);
            }
            ReplicaMode::CatchingUp { inquiry, required_end } => {
                inquiry.answered(asked, answer);
                *required_end = inquiry.greatest(term, own).required_end;
                self.after_step(now);
            }
            _ => {}
        }
    }

    /// Starts catching up once all other voters have replied. A sole voter does so at once.
    pub fn conclude(&mut self, now: Instant) {
        let own = self.end();
        let ReplicaMode::Inquiring(inquiry) = &self.mode else { return };
        let Some(result) = inquiry.result(self.node.raft.term, own) else { return };
        let inquiry = inquiry.clone();
        if result.required_end > own {
            probe!("recovering replica is behind the required log end");
        }
        let raft = &mut self.node.raft;
        if result.term > raft.term {
            raft.become_follower(result.term, raft::INVALID_ID);
        }
        // Use up this term's vote: vote for itself without campaigning.
        if raft.vote == raft::INVALID_ID {
            raft.vote = raft.id;
        }
        self.mode = ReplicaMode::CatchingUp { inquiry, required_end: result.required_end };
        self.after_step(now);
    }

    /// Ends recovery once the log has reached the required log end and is fully durable.
    pub(super) fn clear_if_caught_up(&mut self) {
        let ReplicaMode::CatchingUp { required_end, inquiry } = &self.mode else { return };
        let (required_end, vouched) = (*required_end, inquiry.is_conclusive());
        let flushed = self.pending.is_empty() && !self.node.has_ready() && self.all_durable();
        if flushed && self.end() >= required_end {
            probe!("recovering replica caught up");
            self.mode = ReplicaMode::Serving;
            let end = self.node.raft.raft_log.last_index();
            self.notices.push(Notice::Cleared { end, vouched });
        }
    }

    /// Permanently stops participating under this replica ID.
    pub fn fence(&mut self, reason: String) {
        self.mode = ReplicaMode::Fenced(reason);
        self.leader_term = None;
        self.lease.end();
    }

    pub fn fenced(&self) -> Option<&str> {
        match &self.mode {
            ReplicaMode::Fenced(reason) => Some(reason),
            _ => None,
        }
    }

    pub fn end(&self) -> LogEnd {
        let log = &self.node.raft.raft_log;
        LogEnd { term: log.last_term(), index: log.last_index() }
    }

    /// Whether this replica's latest acknowledgements could have counted toward a quorum. A learner's do not,
    /// unless an unapplied entry in its log has promoted it.
    fn may_have_counted(&self) -> bool {
        if self.members.votes(self.own) {
            return true;
        }
        let log = &self.node.raft.raft_log;
        let (next, last) = (self.applied + 1, log.last_index());
        if next >= last {
            return false;
        }
        // Exclude the last entry: a change affects only the entries after it.
        let Ok(unapplied) = log.slice(next, last, UNAPPLIED_BYTES_MAX, GetEntriesContext::empty(false))
        else {
            return true;
        };
        (unapplied.len() as u64) < last - next || unapplied.iter().any(may_change_quorum)
    }

    /// This replica's reply to an inquiry.
    pub fn answer(&self) -> InquiryAnswer {
        let health = match &self.mode {
            ReplicaMode::Serving => ReplicaState::Serving,
            ReplicaMode::Inquiring(_) | ReplicaMode::CatchingUp { .. } => ReplicaState::Waiting,
            ReplicaMode::Fenced(_) => ReplicaState::Damaged,
        };
        InquiryAnswer {
            replica: Some(self.own),
            health,
            term: self.node.raft.term,
            end: self.end(),
            counted: self.may_have_counted(),
            commit: self.applied,
            members: self.members.clone(),
        }
    }
}

/// The members after a configuration entry. `None` if the entry is invalid, so that all replicas ignore it.
fn replay_change(tracker: &mut ProgressTracker, members: &Members, entry: &Entry) -> Option<Members> {
    let (change, newcomers) = decode_change(&entry.data, members)?;
    members.after(&dry_run(tracker, &change)?, &newcomers)
}

/// Whether entries after this one may commit without a majority of the previous voters.
fn may_change_quorum(entry: &Entry) -> bool {
    entry.get_entry_type() != EntryType::EntryNormal
        && ConfChangeV2::parse_from_bytes(&entry.data).is_ok_and(|change| change.enter_joint().is_none())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::members;
    use crate::members::MemberChange;
    use raft::eraftpb::ConfChangeTransition::{Auto, Explicit};

    #[test]
    fn an_inquiry_ignores_the_removal_of_a_non_member() {
        let mut tracker = ProgressTracker::new(1);
        for learner in [1, 2, 3].map(ReplicaId) {
            let change = MemberChange::Promote { learner, replaced: Vec::new() };
            dry_run(&mut tracker, &change.conf_change(Auto)).unwrap();
        }
        let mut remove = |replica, leave| {
            let data = MemberChange::Remove(ReplicaId(replica)).conf_change(leave).write_to_bytes().unwrap();
            let entry = Entry { data: data.into(), ..Entry::default() };
            replay_change(&mut tracker, &members(&[1, 2, 3]), &entry).map(|next| next.voters().len())
        };
        assert_eq!(remove(9, Explicit), None);
        assert_eq!(remove(3, Auto), Some(2), "a joint configuration would refuse this change");
    }
}
