//! Runs the vote on a state hash that differs between replicas. See [`crate::hash_vote`].

use super::RaftGroup;
use crate::handle::Input;
use crate::hash_vote::{HashReport, HashVerdict, HashVote, TIE_REMEDY};
use crate::inbox::Lane;
use crate::machine::StateMachine;
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, ReplicaId};
use mooseng_net::proto::raft::StateHash;

/// Rounds of requests for one index. Voters that lag get this long to reach it.
const ROUNDS_MAX: u32 = 8;

impl<M: StateMachine> RaftGroup<M> {
    /// Does this replica's state differ from another one, with no majority for either? It then keeps
    /// replicating, so that lagging voters can decide, but it does not act on its state.
    pub(super) fn is_disputed(&self) -> bool {
        let members = self.replica.members();
        self.hash_vote.as_ref().is_some_and(|(vote, _)| vote.verdict(members) != HashVerdict::Confirmed)
    }

    fn own_hash(&self, index: u64) -> Option<HashReport> {
        Some(HashReport { replica: self.replica.id(), index, hash: self.recent_hashes.at(index)? })
    }

    /// Starts a vote, because another replica has a different hash at this index.
    pub(super) fn dispute(&mut self, index: u64) {
        let Some(own) = self.own_hash(index).filter(|_| self.hash_vote.is_none()) else { return };
        self.env.note(Event::Note(format!(
            "{}: {}: state hashes differ after index {index}; asking the voters",
            self.replica.group(),
            own.replica
        )));
        self.hash_vote = Some((HashVote::new(own), 0));
        self.request_hashes();
    }

    /// Returns this replica's hash for a peer that sent its own.
    pub(super) fn compare_hash(&mut self, theirs: HashReport) -> Option<HashReport> {
        let own = self.own_hash(theirs.index).filter(|_| !self.is_fenced())?;
        if own.hash != theirs.hash && self.replica.members().votes(theirs.replica) {
            self.dispute(own.index);
        }
        Some(own)
    }

    /// Runs the next round of the vote, if there is one. A confirmed replica also keeps asking, so that the
    /// wrong one learns of the difference even if calls are lost.
    pub(super) fn request_hashes(&mut self) {
        if self.hash_vote.as_ref().is_some_and(|(_, rounds)| *rounds >= ROUNDS_MAX) {
            self.renew_vote();
        }
        let Some((vote, rounds)) = &mut self.hash_vote else { return };
        *rounds += 1;
        let own = vote.own;
        for client in self.replica.members().all_voters().into_iter().filter_map(|id| self.peers.client(id)) {
            let (env, inbox, request) =
                (self.env.clone(), self.inbox.clone(), to_wire(self.replica.group(), own));
            let deadline = env.clock().now() + self.inquiry_timeout();
            env.spawn("hashes compared", async move {
                if let Some(report) =
                    client.compare_hash(&request, deadline).await.ok().as_ref().and_then(parse)
                {
                    let _ = inbox.put(Lane::Report, Input::HashReported(report));
                }
            });
        }
    }

    /// Ends a confirmed vote, or moves it to a later index: a difference persists. Voters that are far ahead remember
    /// only milestones. Those that have just restarted may lack the last one, so the newest index comes next.
    fn renew_vote(&mut self) {
        let is_disputed = self.is_disputed();
        let Some((vote, _)) = self.hash_vote.take().filter(|_| is_disputed) else {
            self.is_tie_logged = false;
            return;
        };
        if vote.differing_hash().is_some() && !std::mem::replace(&mut self.is_tie_logged, true) {
            let (group, replica) = (self.replica.group(), self.replica.id());
            let line = format!("{group}: {replica}: no majority decides which state is right; {TIE_REMEDY}");
            self.env.note(Event::Note(line));
        }
        let milestone = self.recent_hashes.milestone_after(vote.own.index);
        let index = milestone.unwrap_or(self.replica.applied());
        self.hash_vote = self.own_hash(index).map(|own| (HashVote::new(own), 0));
    }

    pub(super) fn hash_reported(&mut self, report: HashReport) {
        let Some((vote, _)) = &mut self.hash_vote else { return };
        vote.record(report);
        if vote.verdict(self.replica.members()) == HashVerdict::Outvoted {
            let index = vote.own.index;
            self.hash_vote = None;
            self.fence(format!("its state after index {index} differs from that of a majority"));
        }
    }
}

pub fn to_wire(group: GroupId, report: HashReport) -> StateHash {
    let hash = report.hash.to_le_bytes().to_vec().into();
    StateHash { group: group.0, replica: report.replica.0, index: report.index, hash }
}

/// Returns `None` if the message is malformed.
pub fn parse(message: &StateHash) -> Option<HashReport> {
    let hash = u128::from_le_bytes(message.hash[..].try_into().ok()?);
    Some(HashReport { replica: ReplicaId(message.replica), index: message.index, hash })
}
