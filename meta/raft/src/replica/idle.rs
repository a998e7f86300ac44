//! Lets a replica go without ticks while its group is quiescent.

use super::{Replica, ReplicaId, ReplicaMode};
use mooseng_core::time::Instant;

impl Replica {
    /// Would ticks do nothing but send heartbeats, or wait for them?
    pub fn is_idle(&self) -> bool {
        self.applied == self.last()
            && self.pending.is_empty()
            && matches!(self.mode, ReplicaMode::Serving)
            && self.leader().is_some_and(|leader| self.members.votes(leader))
            && !self.is_handing_over()
            && !self.is_changing_voters()
            && self.members.learners().is_empty()
    }

    /// Has another replica acknowledged all of this leader's log?
    pub fn has_whole_log(&self, replica: ReplicaId) -> bool {
        self.node.raft.prs().get(replica.0).is_some_and(|progress| progress.matched == self.last())
    }

    /// Records that the server of another replica has shown it in this term.
    pub fn on_server_heartbeat(&mut self, source: ReplicaId, at: Instant) {
        if self.leader() == Some(source) && self.promise.last_heard() < Some(at) {
            self.promise.heard(at);
        }
    }

    /// A follower counts the time for which its leader has been silent. A leader gives its followers time to reply.
    pub fn resume_ticks(&mut self, now: Instant) {
        let heard =
            self.promise.last_heard().filter(|_| self.leader().is_some_and(|leader| leader != self.own));
        let ticks = heard.map_or(0, |at| now.since(at).as_nanos() / self.config.tick.as_nanos()) as usize;
        // The remaining ticks keep the followers from campaigning at the same time.
        let ticks = ticks.min(self.config.election_ticks_min - 1);
        self.node.raft.election_elapsed = ticks;
    }
}
