//! Hands over leadership when a leader steps down after an election timeout without a quorum.
//!
//! If the partition has just healed, the followers have heard from the leader again and would wait another
//! full timeout with no leader. So it sends `MsgTimeoutNow` to the most up-to-date voter. If that arrives
//! late, a later term has a leader and the message is ignored.
//!
//! The lease ends with the leadership, so it is safe for this election to override the voters' promises.

use super::{Replica, ReplicaId};
use mooseng_core::plant;
use raft::StateRole;
use raft::eraftpb::{Message, MessageType};

impl Replica {
    /// The voter that should campaign if this leader steps down at its next tick: the most up-to-date one,
    /// with ties broken by the latest echo.
    pub(super) fn handover_target(&self) -> Option<ReplicaId> {
        let raft = &self.node.raft;
        let checks_quorum =
            raft.state == StateRole::Leader && raft.election_elapsed + 1 >= raft.election_timeout();
        if !checks_quorum {
            return None;
        }
        let voters = self.members.voters().into_iter().filter(|voter| *voter != self.own);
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
