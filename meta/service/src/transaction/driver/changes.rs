//! The clients' changes that involve other groups or meet an intent.
//!
//! Such a change is admitted like any other. It stays first in the queue for its names, and its inodes are not leased,
//! until the leader answers it.

use super::{Transactions, denial};
use crate::request::{ChangeReply, ClientState};
use crate::transaction::{Obstacle, RequestId, place};
use crate::{ChangeInfo, FileStateMachine, Proposal};
use mooseng_core::id::{GroupId, InodeId, SLOTS, Slot};
use mooseng_core::namespace::Op;
use mooseng_core::random::Rng;
use mooseng_core::time::Stamp;
use mooseng_meta_raft::handle::{Denied, Responder};
use mooseng_meta_state::command::{CommandKind, Reply};
use std::collections::BTreeSet;
use std::time::Duration;

/// Max further copies of a request that wait for its answer.
const COPIES_MAX: usize = 8;

pub(super) struct WaitingChange {
    pub(super) client: ClientState,
    pub(super) change: ChangeInfo,
    reply: Responder<ChangeReply>,
    copies: Vec<Responder<ChangeReply>>,
    /// Why the log will never take the change.
    pub(super) refusal: Option<Denied>,
}

impl WaitingChange {
    pub(super) fn refuse(self, denied: &Denied) {
        self.copies.into_iter().chain([self.reply]).for_each(|reply| drop(reply.send(Err(denied.clone()))));
    }
}

impl Transactions {
    pub(crate) fn has_change(&self, request: RequestId) -> bool {
        self.changes.contains_key(&request)
    }

    pub(crate) fn changes(&self) -> impl ExactSizeIterator<Item = &ChangeInfo> {
        self.changes.values().map(|waiting| &waiting.change)
    }
}

impl FileStateMachine {
    /// Passes an admitted change to the leader. A copy of a request joins the one in progress.
    pub(crate) fn coordinate(&mut self, request: RequestId, proposal: Proposal) {
        let Proposal { kind, client, change, reply, .. } = proposal;
        if !self.leads_transactions() {
            self.leasing.table.finish(change.number);
            return drop(reply.send(Err(self.group.not_leader())));
        }
        if let Some(first) = self.transactions.changes.get_mut(&request) {
            self.leasing.table.finish(change.number);
            first.copies.retain(|copy| !copy.is_canceled());
            if first.copies.len() >= COPIES_MAX {
                return drop(reply.send(Err(Denied::Overloaded)));
            }
            first.copies.push(reply);
        } else {
            let waiting = WaitingChange { client, change, reply, copies: Vec::new(), refusal: None };
            self.transactions.changes.insert(request, waiting);
        }
        self.witness_log();
        let stamp = self.clock.tick(self.group.env.clock().wall());
        let placement = self.placement(&kind, stamp);
        self.drive(|leader, cx| leader.change(cx, kind, stamp, placement));
    }

    /// The group for the directory that a change creates. A group gets its share of the slots as its chance.
    fn placement(&self, kind: &CommandKind, stamp: Stamp) -> GroupId {
        let (state, env) = (&self.group.state, &self.group.env);
        let own = state.layout.group();
        let CommandKind::Mutate { op: Op::Mkdir { parent, .. }, .. } = kind else { return own };
        let draw = env.rng("placement", stamp.0).word();
        let first = (draw >> 32) as u16 % SLOTS;
        let slots = (first..SLOTS).chain(0..first).filter_map(Slot::new);
        let mut owners = slots.map(|slot| state.layout.slot_table().owner(slot));
        match self.config.remote_directories_percent {
            Some(percent) if draw % 100 >= u64::from(percent) => own,
            Some(_) => owners.find(|owner| *owner != own).unwrap_or(own),
            None => {
                let sizes = self.known_groups.slots.lock().sizes(self.config.overfull_records_min);
                place(state, *parent, &sizes, owners)
            }
        }
    }

    /// Those of `parents` in which a batch may create directories. For the others, the policy would draw a group.
    pub(crate) fn keeping_new_directories(
        &self,
        parents: impl Iterator<Item = InodeId>,
    ) -> BTreeSet<InodeId> {
        let state = &self.group.state;
        if state.layout.slot_table().is_single() {
            return parents.collect();
        }
        let own = state.layout.group();
        let sizes = self.known_groups.slots.lock().sizes(self.config.overfull_records_min);
        let is_drawn =
            |percent| self.group.env.rng("placement", state.applied()).word() % 100 < u64::from(percent);
        let is_drawn = self.config.remote_directories_percent.map(is_drawn);
        let keeps = |parent: &InodeId| {
            let owners = (0..SLOTS).filter_map(Slot::new).map(|slot| state.layout.slot_table().owner(slot));
            let others = owners.filter(|owner| *owner != own);
            match is_drawn {
                _ if parent.volume().is_some() => true,
                Some(is_drawn) => !is_drawn,
                None => place(state, *parent, &sizes, others) == own,
            }
        };
        parents.filter(keeps).collect()
    }

    pub(super) fn answer_change(&mut self, request: RequestId, result: Result<Reply, Obstacle>) {
        let Some(mut waiting) = self.transactions.changes.remove(&request) else { return };
        let reply = match result {
            Ok(Reply::WrongGroup { .. }) => Err(denial(Obstacle::WrongGroup)),
            Ok(reply) => Ok(reply),
            Err(obstacle) => Err(waiting.refusal.take().unwrap_or(denial(obstacle))),
        };
        let reply = match reply {
            Ok(reply) => reply,
            Err(denied) => {
                self.leasing.table.timed_out(waiting.change.number);
                return waiting.refuse(&denied);
            }
        };
        let applied = self.group.state.applied();
        let index = if let Reply::Outcome { index, .. } = reply { index } else { applied };
        for copy in waiting.copies {
            let _ = copy.send(Ok(ChangeReply::cached(reply.clone(), index)));
        }
        // An older reply may not describe the current state, so it carries no leases.
        let done = if index == applied {
            self.finish_change(waiting.change, reply, index, Duration::ZERO)
        } else {
            self.leasing.table.finish(waiting.change.number);
            Ok(ChangeReply::cached(reply, index))
        };
        let _ = waiting.reply.send(done);
    }

    /// Admits a change again, because a `Prepare` got ahead of it in the log. It keeps its place for its names.
    pub(crate) fn readmit(&mut self, reply: Responder<ChangeReply>, change: ChangeInfo) {
        // A change of an export must pass its gate again.
        let is_confined =
            change.request.is_some_and(|(session, _)| self.group.state.session_rule(session).is_some());
        let mut again = self.transactions.again.take();
        let Some(kind) = again.take_if(|kind| !is_confined && !self.may_be_sealed(kind)) else {
            self.leasing.table.finish(change.number);
            return drop(reply.send(Err(Denied::Overloaded)));
        };
        // Without the client's list of dropped inodes, its own leases are recalled, too.
        let client = ClientState::default();
        self.leasing.park(Proposal { kind, client, change, reply, arrived: self.group.now() });
    }
}
