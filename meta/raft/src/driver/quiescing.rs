//! Stops and resumes the ticks of a group's task, as [`crate::quiescence`] decides.

use super::RaftGroup;
use crate::machine::StateMachine;
use crate::quiescence::{Partner, Presence};
use mooseng_core::id::{GroupId, ReplicaId, ServerId};
use mooseng_core::{plant, probe};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Activity {
    Busy,
    /// The replica has no work, but still ticks.
    Idle,
    Quiescent,
}

/// Decides whether the replica needs ticks. The root group always does, because it expires sessions.
pub(super) fn update<M: StateMachine>(machine: &mut M) {
    if machine.group().replica.group() == GroupId::ROOT {
        return;
    }
    let is_idle = machine.group().is_idle() && machine.is_idle();
    let group = machine.group();
    let (now, idle_at) = (group.now(), is_idle.then(|| group.replica.last()));
    // Only a Raft message reports that a disk has space again, so the leader must keep sending heartbeats.
    let is_full = |replica: ReplicaId| {
        plant!("leader-quiesces-with-stale-full-disk", group.peers.is_full(replica), false)
    };
    let partners = group.partners().into_iter().map(|(replica, server)| Partner {
        server,
        has_log: !group.leads() || (group.replica.has_whole_log(replica) && !is_full(replica)),
        heard: group.peers.heard_recently(replica, now),
    });
    let (own, partners) = (Presence { idle_at, ..group.own_presence() }, Vec::from_iter(partners));
    let may_quiesce = group.presence.lock().update(group.replica.group(), own, &partners);
    if group.activity == Activity::Quiescent && !may_quiesce {
        probe!("a quiescent replica wakes");
        group.last_tick = now;
        group.replica.resume_ticks(now);
    }
    group.activity = match (may_quiesce, is_idle) {
        (true, _) => Activity::Quiescent,
        (false, true) => Activity::Idle,
        (false, false) => Activity::Busy,
    };
}

impl<M: StateMachine> RaftGroup<M> {
    fn own_presence(&self) -> Presence {
        Presence { term: self.replica.term(), leads: self.leads(), idle_at: None }
    }

    fn partners(&self) -> Vec<(ReplicaId, ServerId)> {
        let others = self.replica.members().iter().filter(|(replica, _)| *replica != self.replica.id());
        let partners = others.filter(|(replica, _)| self.leads() || self.replica.leader() == Some(*replica));
        partners.map(|(replica, member)| (replica, member.server)).collect()
    }

    fn is_idle(&self) -> bool {
        self.replica.is_idle()
            && (!self.leads() || self.compared >= self.replica.applied())
            && self.hash_vote.is_none()
            && !self.space.is_full()
            && !self.is_disk_hung()
            && !self.is_cut_off_leader()
            && !self.is_slow_leader()
            && !self.is_leader_without_keys()
            && !self.peers.has_news(self.replica.members())
    }

    /// Catches up on what ticks and Raft heartbeats would have shown a quiescent replica.
    pub(super) fn refresh(&mut self) {
        self.update_space();
        for (replica, server) in self.partners() {
            let seen = self.presence.lock().last_seen(server, self.replica.group(), self.own_presence());
            if let Some(at) = seen {
                self.peers.on_server_heartbeat(replica, at);
                self.replica.on_server_heartbeat(replica, at);
            }
        }
    }
}
