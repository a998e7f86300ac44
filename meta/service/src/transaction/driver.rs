//! Runs the group's [`TransactionLeader`] for transactions: it passes on changes, reads and messages, and executes the outputs.

mod changes;
mod proposals;
mod reads;

use super::{Context, Message, Obstacle, Output, RequestId, TransactionLeader, WAITING_MAX};
use crate::FileStateMachine;
use crate::request::NO_SPACE;
use changes::WaitingChange;
use mooseng_core::id::GroupId;
use mooseng_core::time::Instant;
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_raft::read_queue::ReadQueue;
use mooseng_meta_state::command::{CommandKind, GroupCommand, Prepare};
use mooseng_meta_state::quota::Shortage;
use mooseng_net::rpc::Load;
use reads::WaitingRead;
use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct Transactions {
    /// The leader and its term, once this replica has applied all entries of earlier terms.
    leader: Option<(TransactionLeader, u64)>,
    changes: BTreeMap<RequestId, WaitingChange>,
    reads: BTreeMap<u64, WaitingRead>,
    /// The leader's commands that are not applied yet, by their tickets.
    proposed: BTreeMap<u64, CommandKind>,
    /// The last ticket or id of a read.
    serial: u64,
    /// The `Prepare`s that wait until a change to their name is applied.
    deferred: Vec<Prepare>,
    /// The messages about outcomes that wait for the confirmation of leadership.
    pub(crate) questions: ReadQueue<(GroupId, Message)>,
    /// The last command whose reply was `Again`.
    pub(crate) again: Option<CommandKind>,
}

impl Transactions {
    pub(crate) fn due(&self) -> Option<Instant> {
        self.leader.as_ref()?.0.due()
    }

    /// Ends the leader's term. The next leader may still apply a decision that is in the log.
    pub(crate) fn refuse(&mut self, denied: &Denied) {
        let Self { changes, reads, .. } = std::mem::take(self);
        changes.into_values().for_each(|change| change.refuse(&Denied::Uncertain));
        reads.into_values().for_each(|waiting| drop(waiting.read.reply.send(Err(denied.clone()))));
    }

    /// Is a `Prepare` on its way through the log?
    pub(crate) fn is_preparing(&self) -> bool {
        self.proposed.values().any(|kind| matches!(kind, CommandKind::Groups(GroupCommand::Prepare(_))))
    }

    pub(crate) fn awaits_leases(&self) -> bool {
        self.leader.as_ref().is_some_and(|(leader, _)| leader.awaits_leases())
    }

    pub(crate) fn commands(&self) -> usize {
        self.proposed.len()
    }

    pub(crate) fn loads(&self, requests_max: usize) -> [Load; 4] {
        [
            // A decision per waiting change, a `Resolve` per intent, and the `Prepare`s that were admitted.
            ("commands of transactions", self.commands(), 2 * WAITING_MAX + requests_max),
            ("changes in transactions", self.changes.len(), WAITING_MAX),
            ("reads waiting for transactions", self.reads.len(), WAITING_MAX),
            ("outcome queries in flight", self.questions.count(), requests_max),
        ]
        .map(|(what, value, limit)| Load { what, value: value as u64, limit: limit as u64 })
    }

    fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }
}

/// After `WrongGroup`, the client's retry is redirected, or gets its cached reply.
fn denial(obstacle: Obstacle) -> Denied {
    match obstacle {
        Obstacle::Busy | Obstacle::Recalling | Obstacle::WrongGroup => Denied::Overloaded,
        Obstacle::NoSpace => NO_SPACE,
    }
}

impl FileStateMachine {
    fn leads_transactions(&self) -> bool {
        self.transactions.leader.as_ref().is_some_and(|(_, term)| self.group.replica().leads() == Some(*term))
    }

    /// Gives the leader an input, and executes its outputs before the state can change.
    pub(crate) fn drive(&mut self, input: impl FnOnce(&mut TransactionLeader, &mut Context<'_>)) {
        let (leads, mut outputs) = (self.leads_transactions(), Vec::new());
        if leads && let Some((leader, _)) = &mut self.transactions.leader {
            input(
                leader,
                &mut Context { state: &self.group.state, now: self.group.now(), outputs: &mut outputs },
            );
        }
        for output in outputs {
            match output {
                Output::Propose(kind) => self.propose_for_leader(kind),
                Output::Send { group, message } => {
                    (self.outbox)(self.group.state.layout.group(), group, message)
                }
                Output::Claim(claim) => {
                    self.known_groups
                        .add_shortage(self.group.state.layout.group(), Shortage::Claims(vec![claim]));
                }
                Output::Answer { request, result } => self.answer_change(request, result),
                Output::Read { id, result } => self.answer_waiting_read(id, result),
            }
        }
    }

    /// Takes a message of another group's leader.
    pub(crate) fn on_message(&mut self, sender: GroupId, message: Message) -> Result<(), Denied> {
        if !self.leads_transactions() {
            return Err(self.group.not_leader());
        }
        if !message.needs_confirmed_leader() {
            self.drive(|leader, cx| leader.receive(cx, sender, message));
        } else if self.transactions.questions.count() < self.group.config().requests_max {
            self.transactions.questions.waiting.push((sender, message));
        } else {
            return Err(Denied::Overloaded);
        }
        Ok(())
    }

    /// Starts the leader, and continues its work that waited for the log or for a quorum.
    pub(crate) fn resume_transactions(&mut self) {
        let Some(term) = self.group.replica().leads() else { return };
        if self.transactions.leader.is_none() {
            let cx =
                &mut Context { state: &self.group.state, now: self.group.now(), outputs: &mut Vec::new() };
            let leader =
                TransactionLeader::elected(cx, term, self.config.region, self.group.is_ready_leader());
            self.transactions.leader = leader.map(|leader| (leader, term));
        }
        if self.group.state.data.has_returns() {
            self.drive(TransactionLeader::schedule_returns);
        }
        for prepare in std::mem::take(&mut self.transactions.deferred) {
            self.propose_prepare(prepare);
        }
        let (queue, applied) = (&mut self.transactions.questions, self.group.replica().applied());
        let mut questions: Vec<_> = std::iter::from_fn(|| queue.take_confirmed(applied)).flatten().collect();
        if !queue.waiting.is_empty() && self.group.holds_lease() {
            self.group.note_lease_read();
            questions.append(&mut queue.waiting);
        }
        for (sender, message) in questions {
            self.drive(|leader, cx| leader.receive(cx, sender, message));
        }
    }
}
