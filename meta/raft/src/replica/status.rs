//! Read-only accessors of a replica.

use super::{GroupId, Members, Replica, ReplicaId, ReplicaMode};
use bytes::Bytes;
use mooseng_core::time::Instant;
use raft::eraftpb::{Entry, EntryType};

impl Replica {
    pub fn group(&self) -> GroupId {
        self.group
    }

    pub fn id(&self) -> ReplicaId {
        self.own
    }

    pub fn members(&self) -> &Members {
        &self.members
    }

    pub fn term(&self) -> u64 {
        self.node.raft.term
    }

    /// The replica it voted for in this term.
    pub fn vote(&self) -> Option<ReplicaId> {
        Some(self.node.raft.vote).filter(|id| *id != raft::INVALID_ID).map(ReplicaId)
    }

    /// The current term, if this replica is the leader.
    pub fn leads(&self) -> Option<u64> {
        self.leader_term
    }

    /// The leader, as far as this replica knows.
    pub fn leader(&self) -> Option<ReplicaId> {
        Some(self.node.raft.leader_id).filter(|id| *id != raft::INVALID_ID).map(ReplicaId)
    }

    /// The leader, if it was heard from recently enough to be presumed alive.
    pub fn live_leader(&self, now: Instant) -> Option<ReplicaId> {
        let live = self.promise.heard_within(self.config.leader_timeout(), now);
        self.leader().filter(|leader| *leader == self.own || live)
    }

    pub fn last(&self) -> u64 {
        self.node.raft.raft_log.last_index()
    }

    /// The data of the state machine's last entry in the log, applied or not. `None` if it is in the snapshot.
    pub fn last_command(&self) -> Option<Bytes> {
        let unstable = &self.node.raft.raft_log.unstable;
        // The unstable entries replace the stored ones from their offset on.
        let stored = self.node.store().iter().filter(|entry| entry.index < unstable.offset);
        let is_command =
            |entry: &&Entry| entry.get_entry_type() == EntryType::EntryNormal && !entry.data.is_empty();
        stored.chain(&unstable.entries).rfind(is_command).map(|entry| entry.data.clone())
    }

    pub fn committed(&self) -> u64 {
        self.node.raft.raft_log.committed
    }

    pub fn applied(&self) -> u64 {
        self.applied
    }

    /// The index of the snapshot the journal points to.
    pub fn checkpoint(&self) -> u64 {
        self.checkpoint.0
    }

    pub fn is_inquiring(&self) -> bool {
        matches!(self.mode, ReplicaMode::Inquiring(_))
    }

    /// Whether this is a leader that has applied an entry of its own term, and so all commits of earlier
    /// terms.
    pub fn is_ready_leader(&self) -> bool {
        self.leader_term.is_some() && self.node.raft.apply_to_current_term()
    }

    /// Whether an election may still need a majority of the old voters. Only a leader knows all such cases.
    ///
    /// A follower uses a configuration once it knows that it is committed, and saves that knowledge only with a later
    /// entry. So the leader appends one, and the change is complete when a majority has it.
    pub fn is_changing_voters(&self) -> bool {
        let is_new_leader = self.leader_term.is_some() && !self.is_ready_leader();
        self.members.is_joint() || self.applied < self.change_end || is_new_leader
    }

    /// Whether the lease is valid but has less than half its length left.
    pub fn lease_expires_soon(&self, now: Instant) -> bool {
        self.holds_lease(now) && !self.holds_lease(now + self.config.lease / 2)
    }

    pub fn may_change_members(&self) -> bool {
        self.is_ready_leader() && !self.node.raft.has_pending_conf()
    }

    /// Whether another replica has almost all of this leader's log.
    pub fn has_caught_up(&self, replica: ReplicaId) -> bool {
        let goal = self.last().saturating_sub(self.config.promotion_lag_max);
        self.node.raft.prs().get(replica.0).is_some_and(|progress| progress.matched >= goal.max(1))
    }

    /// Whether another replica has all that this leader has committed.
    pub fn has_committed_log(&self, replica: ReplicaId) -> bool {
        self.node.raft.prs().get(replica.0).is_some_and(|progress| progress.matched >= self.committed())
    }

    /// Whether the other voters have committed entries that are not durable here, and so cannot be applied here.
    pub fn commits_ahead_of_disk(&self) -> bool {
        self.committed() > self.node.raft.raft_log.persisted
    }

    pub fn is_handing_over(&self) -> bool {
        self.node.raft.lead_transferee.is_some()
    }

    /// The most up-to-date active voter, as the target of a leadership transfer.
    pub fn successor(&self) -> Option<ReplicaId> {
        let raft = &self.node.raft;
        let matched = |replica: &ReplicaId| {
            raft.prs().get(replica.0).filter(|progress| progress.recent_active).map(|p| p.matched)
        };
        let others = self.members.voters().into_iter().filter(|replica| *replica != self.own);
        others.filter_map(|replica| Some((matched(&replica)?, replica))).max().map(|(_, replica)| replica)
    }
}
