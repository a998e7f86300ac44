//! Hands over leadership when a leader steps down after an election timeout without a quorum, or is impaired.
//!
//! If the partition has just healed, the followers have heard from the leader again and would wait another
//! full timeout with no leader. So it sends `MsgTimeoutNow` to the most up-to-date voter. If that arrives
//! late, a later term has a leader and the message is ignored.
//!
//! The lease ends with the leadership, so it is safe for this election to override the voters' promises.

use super::{Replica, ReplicaId};
use mooseng_core::plant;
use mooseng_core::time::Instant;
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

/// An impaired replica waits this many further election timeouts. It cannot wait for ever: it may have the longest log.
const IMPAIRED_TIMEOUTS: usize = 2;

impl Replica {
    pub(super) fn lets_others_campaign(&self) -> bool {
        let raft = &self.node.raft;
        let ticks = raft.randomized_election_timeout() + IMPAIRED_TIMEOUTS * self.config.election_ticks_max;
        self.is_impaired
            && self.leader_term.is_none()
            && raft.election_elapsed < ticks
            && !self.members.is_sole_voter(self.own)
    }

    /// Stops leading at once, and asks the most up-to-date of these voters to campaign.
    pub fn step_down_for(&mut self, voters: &[ReplicaId], now: Instant) {
        let Some(term) = self.leader_term else { return };
        let target = self.most_up_to_date(voters);
        self.node.raft.become_follower(term, raft::INVALID_ID);
        self.resign(target);
        self.after_step(now);
    }

    /// The voter that should campaign if this leader steps down at its next tick.
    pub(super) fn handover_target(&self) -> Option<ReplicaId> {
        let raft = &self.node.raft;
        let checks_quorum =
            raft.state == StateRole::Leader && raft.election_elapsed + 1 >= raft.election_timeout();
        if !checks_quorum {
            return None;
        }
        self.most_up_to_date(&self.members.voters())
    }

    /// The latest echo breaks ties.
    fn most_up_to_date(&self, voters: &[ReplicaId]) -> Option<ReplicaId> {
        let raft = &self.node.raft;
        let voters = voters.iter().copied().filter(|voter| *voter != self.own);
        let candidates = voters.filter_map(|voter| Some((raft.prs().get(voter.0)?.matched, voter)));
        candidates
            .max_by_key(|(matched, voter)| (*matched, self.lease.echo(*voter), *voter))
            .map(|(_, voter)| voter)
    }

    /// Queues `MsgTimeoutNow` if this leader has stepped down without seeing a higher term.
    pub(super) fn resign(&mut self, target: Option<ReplicaId>) {
        let raft = &self.node.raft;
        let (Some(target), Some(term)) = (target, self.leader_term) else { return };
        if raft.state == StateRole::Leader || raft.term != term {
            return;
        }
        let msg_type = MessageType::MsgTimeoutNow;
        let message = Message { msg_type, to: target.0, from: self.own.0, term, ..Message::default() };
        plant!("leader-never-resigns", self.timeout_now = Some(message), {});
    }
}
