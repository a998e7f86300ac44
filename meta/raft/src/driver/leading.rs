//! Membership changes and leadership transfers.

use super::{RaftGroup, Waiter};
use crate::handle::{Denied, MemberRequest, Responder, SILENT_AFTER};
use crate::machine::StateMachine;
use crate::members::{MemberChange, Members, Newcomer, ReplicaLiveness, Roster, Template};
use crate::replica::LeaderRefusal;
use bytes::Bytes;
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, ReplicaId};
use mooseng_core::time::Instant;
use mooseng_core::{plant, probe};
use raft::eraftpb::ConfChangeTransition;

/// Interval at which buggify may force a leadership transfer.
const TRANSFER_TICKS: u64 = 32;

impl<M: StateMachine> RaftGroup<M> {
    /// Hands over leadership at rare and awkward times, in the simulator only.
    pub(super) fn buggify_handover(&mut self, now: Instant) {
        let random =
            self.ticks.is_multiple_of(TRANSFER_TICKS) && self.env.buggify("leader hands over for no reason");
        // A leader whose lease is about to expire may already be partitioned.
        let expiring =
            self.replica.lease_expires_soon(now) && self.env.buggify("leader hands over as its lease fades");
        let planted = plant!("needless-leader-transfer", false, self.ticks.is_multiple_of(TRANSFER_TICKS));
        if (random || expiring || planted)
            && let Some(successor) = self.replica.successor()
            && self.hand_over_to(successor, now).is_ok()
        {
            probe!("leadership handed over");
        }
    }

    pub(super) fn advance_membership(&mut self, roster: Option<&Roster>, template: Option<&Template>) {
        let now = self.now();
        let members = self.replica.members();
        let is_root = self.replica.group() == GroupId::ROOT;
        // A leader that is to leave the voters lets one of them complete the change.
        if (roster.is_some() || !is_root) && !members.voters().contains(&self.replica.id()) {
            if self.replica.successor().is_some_and(|successor| self.hand_over_to(successor, now).is_ok()) {
                probe!("a leaving leader hands over");
            }
            return;
        }
        let liveness = |replica| self.peers.liveness(replica, self.config.voter_dead_after, now);
        let caught_up = |replica| self.replica.has_caught_up(replica);
        let change = match is_root {
            true => self.replica.next_change(roster, liveness),
            false if !self.replica.may_change_members() => None,
            false => members.next_change_like(template, self.replica.id(), caught_up, liveness),
        };
        let change = change.or_else(|| self.next_move(liveness));
        let Some(change) = change.or_else(|| self.abandoned_learner(now).map(MemberChange::Remove)) else {
            return template.into_iter().for_each(|template| self.hand_over_if_removed(&template.root));
        };
        // Exercises the rare case in which another leader has to leave the joint configuration.
        let explicit = matches!(change, MemberChange::Reconfigure { .. })
            || (!matches!(change, MemberChange::LeaveJoint | MemberChange::Move { .. })
                && self.env.buggify("joint configuration left by hand"));
        let leave = if explicit { ConfChangeTransition::Explicit } else { ConfChangeTransition::Auto };
        let proposed = self.replica.propose_change_with(&change, leave, now).is_ok();
        if proposed && matches!(change, MemberChange::Promote { .. }) {
            probe!("learner promoted");
        }
        if proposed && !is_root && matches!(change, MemberChange::Reconfigure { .. }) {
            probe!("a group follows the voters of the root group");
        }
        if proposed && change == MemberChange::LeaveJoint {
            probe!("leaving the joint configuration proposed");
        }
    }

    /// Clients and the root group look for a leader only on the root group's servers.
    fn hand_over_if_removed(&mut self, root: &Members) {
        let stays =
            |id: &ReplicaId| self.replica.members().get(*id).is_some_and(|member| root.is_on(member.server));
        if !stays(&self.replica.id())
            && let Some(successor) = self.successors().into_iter().find(stays)
        {
            // The next template repeats it.
            let _ = self.hand_over_to(successor, self.now());
        }
    }

    pub(super) fn successors(&self) -> Vec<ReplicaId> {
        let mut voters = if self.leads() { self.replica.members().voters() } else { Vec::new() };
        voters.retain(|voter| {
            self.peers.heard_within(*voter, self.config.group.leader_timeout(), self.now())
                && self.replica.has_caught_up(*voter)
                && !self.peers.is_full(*voter)
        });
        self.prefer_unimpaired(&mut voters);
        voters
    }

    /// A silent learner whose server runs its old voter again, because the journal lost the fence record.
    ///
    /// A voter that stays fenced cannot acknowledge the entry that admits its replacement.
    fn abandoned_learner(&self, now: Instant) -> Option<ReplicaId> {
        let members = self.replica.members();
        let may_remove = self.replica.may_change_members() && !members.is_joint();
        if !may_remove || plant!("abandoned-learner-stays", false, true) {
            return None;
        }
        let server_of = |id: ReplicaId| members.get(id).map(|member| member.server);
        members.learners().into_iter().find(|learner| {
            let is_back = |voter: ReplicaId| {
                server_of(voter) == server_of(*learner) && self.replica.has_whole_log(voter)
            };
            members.voters().into_iter().any(is_back)
                && self.peers.last_heard(members).get(learner).is_some_and(|at| now >= *at + SILENT_AFTER)
        })
    }

    /// The change that records an announced address. That of a silent member may be out of date.
    fn next_move(&self, liveness: impl Fn(ReplicaId) -> ReplicaLiveness) -> Option<MemberChange> {
        self.replica.members().iter().find_map(|(replica, member)| {
            let address =
                self.peers.announced.get(&member.server).filter(|address| **address != member.address)?;
            let is_alive = replica == self.replica.id() || liveness(replica) == ReplicaLiveness::Alive;
            let moved =
                Newcomer { replica, server: member.server, address: address.clone(), auto_promote: true };
            let is_due = is_alive && self.is_ready_leader();
            is_due.then(|| MemberChange::Move { member: moved, votes: member.votes() })
        })
    }

    pub(super) fn hand_over_to(&mut self, target: ReplicaId, now: Instant) -> Result<(), LeaderRefusal> {
        self.replica.transfer(target, now)?;
        let (group, replica, term) = (self.replica.group(), self.replica.id(), self.replica.term());
        self.env.note(Event::HandingOver { group, replica, term, target });
        Ok(())
    }
}

pub(super) fn change_members<M: StateMachine>(
    machine: &mut M,
    request: MemberRequest,
    reply: Responder<u64>,
) {
    let (queued, group) = (machine.queued(), machine.group());
    let members = group.replica.members();
    let change = match request {
        MemberRequest::Admit(newcomer) => members.admit(newcomer),
        MemberRequest::Remove(replica) => members.get(replica).map(|_| MemberChange::Remove(replica)),
    };
    if group.is_full(queued) || (change.is_some() && group.leads() && !group.is_ready_leader()) {
        return drop(reply.send(Err(Denied::Overloaded)));
    }
    let (now, term) = (group.now(), group.replica.term());
    let proposed = match change {
        Some(change) => group.replica.propose_change(&change, now),
        // The membership is already as requested. Committing a no-op proves that this view was current.
        None => {
            let entry = (Bytes::new(), machine.noop());
            machine.group().replica.propose(vec![entry], now)
        }
    };
    let group = machine.group();
    match proposed {
        Ok(index) => group.waiting.push_back((index, term, Waiter::Membership(reply))),
        Err(refusal) => drop(reply.send(Err(group.denied(refusal)))),
    }
}
