//! Sends inquiries to other replicas: to resolve an uncertain log tail, or to learn the address of an unknown
//! peer.

use super::RaftGroup;
use crate::Members;
use crate::ambiguity::{InquiryAnswer, LogEnd};
use crate::handle::Input;
use crate::inbox::Lane;
use crate::machine::StateMachine;
use mooseng_core::env::Address;
use mooseng_core::event::Event;
use mooseng_core::id::{GroupId, ReplicaId, ServerId};
use mooseng_core::plant;
use mooseng_net::proto::raft::{InquireReply, InquireRequest, ReplicaState};
use std::time::Duration;

/// A recovering replica asks the voters that have already replied again after this many rounds.
const REFRESH_ROUNDS: u64 = 4;

impl<M: StateMachine> RaftGroup<M> {
    /// Sends the pending inquiries every `inquiry_ticks`.
    pub(super) fn inquire(&mut self) {
        if !self.ticks.is_multiple_of(self.config.inquiry_ticks) {
            return;
        }
        self.request_hashes();
        if self.ticks == self.config.inquiry_ticks {
            self.check_dead_replicas();
        }
        if let Some(members) = self.replica.inquired_members() {
            self.peers.learn(members);
        }
        let mut targets = self.replica.inquiries();
        // The group may have replaced the voter that does not reply.
        let refresh = self.replica.is_inquiring()
            && self.ticks.is_multiple_of(self.config.inquiry_ticks * REFRESH_ROUNDS);
        if std::mem::take(&mut self.peers.saw_unknown) || refresh {
            targets.extend(self.peers.all());
            targets.sort_unstable();
            targets.dedup();
            // All members that this replica knows may have left.
            if self.replica.group() != GroupId::ROOT {
                self.member_list.get().iter().for_each(|server| self.ask_for_members(server));
            }
        }
        for peer in targets {
            if self.config.dead_replicas.contains(&peer) {
                self.answered(peer, Some(InquiryAnswer::without_log(Some(peer), ReplicaState::Damaged)));
            } else {
                self.send_inquiry(peer);
            }
        }
    }

    /// Warns of IDs that name no other voter. They are no error: a newer configuration or another group may have them.
    fn check_dead_replicas(&self) {
        let members = self.replica.inquired_members().unwrap_or(self.replica.members());
        let mut others = members.all_voters();
        others.retain(|voter| *voter != self.replica.id());
        for dead in self.config.dead_replicas.iter().filter(|dead| !others.contains(dead)) {
            let (group, ids) = (self.replica.group(), Vec::from_iter(others.iter().map(|voter| voter.0)));
            self.env.note(Event::Note(format!(
                "dead-replicas: {} is not among the other known voters of {group}, whose replica IDs are {ids:?}",
                dead.0
            )));
        }
    }

    pub(super) fn inquiry_timeout(&self) -> Duration {
        self.config.group.tick * self.config.inquiry_ticks as u32 * 2
    }

    fn send_inquiry(&self, peer: ReplicaId) {
        let Some(client) = self.peers.client(peer) else { return };
        // Only a recovering replica identifies itself. That makes the leader reset its replication progress.
        let asker = if self.replica.is_inquiring() { self.replica.id().0 } else { 0 };
        let request = InquireRequest { group: self.replica.group().0, replica: asker };
        let (env, inbox) = (self.env.clone(), self.inbox.clone());
        let timeout = self.inquiry_timeout();
        self.env.spawn("inquiry", async move {
            let deadline = env.clock().now() + timeout;
            let answer = client.inquire(&request, deadline).await.ok().and_then(|reply| parse_reply(&reply));
            let _ = inbox.put(Lane::Report, Input::Answered { peer, answer });
        });
    }

    /// An unknown server may be the only way to the leader: all members that this replica knows may have left.
    pub(super) fn on_announcement(&mut self, server: ServerId, address: Address) {
        if !self.peers.knows_server(server) {
            self.ask_for_members(&address);
        }
        self.peers.announced(self.replica.members(), server, address);
    }

    fn ask_for_members(&self, server: &Address) {
        let (client, inbox) = (self.peers.client_at(server), self.inbox.clone());
        let request = InquireRequest { group: self.replica.group().0, replica: 0 };
        let deadline = self.env.clock().now() + self.inquiry_timeout();
        self.env.spawn("members asked", async move {
            if let Some(answer) =
                client.inquire(&request, deadline).await.ok().and_then(|reply| parse_reply(&reply))
            {
                let _ = inbox.put(Lane::Report, Input::Addresses(answer.members));
            }
        });
    }

    pub(super) fn answered(&mut self, peer: ReplicaId, answer: Option<InquiryAnswer>) {
        let Some(answer) = answer else { return };
        self.peers.learn(&answer.members);
        if self.keeps_waiting(peer, &answer) {
            return;
        }
        let now = self.now();
        self.replica.answered(peer, &answer, now);
    }

    /// Whether a reply without a log counts as no reply. If this replica and the lost voters form a quorum, they
    /// may have held all copies of an acknowledged entry. Only an operator knows whether a disk can return.
    fn keeps_waiting(&mut self, peer: ReplicaId, answer: &InquiryAnswer) -> bool {
        let Some(tail) = self.uncertain.as_mut().filter(|tail| tail.is_unreadable) else { return false };
        let Some(members) = self.replica.inquired_members() else { return false };
        let has_log = matches!(answer.health, ReplicaState::Serving | ReplicaState::Waiting);
        if has_log || self.config.dead_replicas.contains(&peer) {
            tail.lost.remove(&peer);
            return false;
        }
        // If a newer configuration makes the peer a voter, the inquiry must ask it again.
        if !members.all_voters().contains(&peer) {
            return self.replica.is_inquiring();
        }
        let (group, own, is_new) = (self.replica.group(), self.replica.id(), tail.lost.insert(peer));
        tail.lost.extend(answer.replica);
        let waits =
            members.quorum(|voter| (voter == own || tail.lost.contains(&voter)).then_some(())).is_some();
        if waits && is_new {
            self.env.note(Event::Note(format!(
                "{group}: {own} cannot read its last journal write, and {peer} has lost its log. Bring that data \
                 back, or restart this server with `--dead-replicas {}` added, which may lose acknowledged changes",
                peer.0
            )));
        }
        waits
    }
}

/// Converts an answer to its wire form.
pub fn to_reply(answer: &InquiryAnswer) -> InquireReply {
    let raw = |replicas: Vec<ReplicaId>| replicas.into_iter().map(|replica| replica.0).collect();
    InquireReply {
        term: answer.term,
        last_index: answer.end.index,
        last_term: plant!("inquiry-reply-ends-log-in-current-term", answer.end.term, answer.term),
        state: answer.health as i32,
        voters: raw(answer.members.voters()),
        learners: raw(answer.members.learners()),
        commit: answer.commit,
        replica: answer.replica.map_or(0, |replica| replica.0),
        members: answer.members.encode(),
        uncounted: !answer.counted,
    }
}

/// Parses a reply. Returns `None` if it is malformed, which counts as no reply.
pub fn parse_reply(reply: &InquireReply) -> Option<InquiryAnswer> {
    let health =
        ReplicaState::try_from(reply.state).ok().filter(|state| *state != ReplicaState::Unspecified)?;
    let members = if reply.members.is_empty() {
        Members::default()
    } else {
        Members::decode(reply.members.clone()).ok()?
    };
    let number_max = crate::check::NUMBER_MAX;
    if reply.term.max(reply.last_term).max(reply.last_index) > number_max {
        return None;
    }
    Some(InquiryAnswer {
        replica: (reply.replica != 0).then_some(ReplicaId(reply.replica)),
        health,
        term: reply.term,
        end: LogEnd { term: reply.last_term, index: reply.last_index },
        counted: !reply.uncounted,
        commit: reply.commit,
        members,
    })
}
