//! The queries and opens that meet an intent.

use super::denial;
use crate::FileStateMachine;
use crate::leases::Grant;
use crate::reads::Leases;
use crate::request::{PendingRead, ReadReply, ReadRequest};
use crate::transaction::{Obstacle, WAITING_MAX};
use mooseng_core::id::IdKind;
use mooseng_core::namespace::{Caller, Outcome, Query};
use mooseng_meta_state::query::intents_met;

pub(super) struct WaitingRead {
    pub(super) read: PendingRead,
    /// The applied index at its arrival. Unlike the state's index, it counts Raft's own entries.
    applied: u64,
}

impl FileStateMachine {
    /// The query of a read whose result a transaction may have changed already.
    pub(crate) fn query_under_intent(&self, read: &mut PendingRead) -> Option<(Caller, Query)> {
        let state = &self.group.state;
        state.transactions.intents().next()?;
        if self.confine_read(read).is_some() || !state.sessions.contains(read.session) {
            return None;
        }
        let (caller, query) = match &read.request {
            ReadRequest::Query { caller, query, .. } => (caller, query.clone()),
            ReadRequest::Open { caller, inode, access, .. } => {
                (caller, Query::Access { inode: *inode, access: *access })
            }
            _ => return None,
        };
        (!intents_met(state, &query).is_empty()).then(|| (caller.clone(), query))
    }

    /// Passes a read to the leader. Leadership must have been confirmed for it.
    pub(crate) fn wait_for_outcome(&mut self, read: PendingRead, caller: Caller, query: Query) {
        if !self.leads_transactions() {
            return drop(read.reply.send(Err(self.group.not_leader())));
        }
        let waiting = &self.transactions.reads;
        let sessions = waiting.values().map(|waiting| waiting.read.session);
        if !self.group.state.has_share(read.session, waiting.len(), WAITING_MAX, sessions) {
            return drop(read.reply.send(Err(denial(Obstacle::Busy))));
        }
        let (id, applied) = (self.transactions.next_serial(), self.group.replica().applied());
        self.transactions.reads.insert(id, WaitingRead { read, applied });
        self.drive(|leader, cx| leader.read(cx, id, caller, query));
    }

    pub(super) fn answer_waiting_read(&mut self, id: u64, result: Result<(Outcome, u64), Obstacle>) {
        let Some(WaitingRead { mut read, applied }) = self.transactions.reads.remove(&id) else { return };
        let result = match result {
            Ok(_) if !self.group.state.sessions.contains(read.session) => ReadReply::UnknownSession,
            // The directory may have left the export meanwhile.
            Ok((outcome, index)) => {
                let reply = ReadReply::Outcome(outcome, index.max(applied), Grant::default());
                self.confine_read(&mut read).unwrap_or(reply)
            }
            Err(obstacle) => return drop(read.reply.send(Err(denial(obstacle)))),
        };
        if let (ReadRequest::Open { inode, .. }, ReadReply::Outcome(Ok(_), ..)) = (&read.request, &result)
            && inode.kind() == IdKind::File
        {
            self.leasing.table.record_busy_open(read.session, *inode, self.group.now());
        }
        let Some(read) = self.pass_delegations(read, &result) else { return };
        self.answer_valid_read(read, result, Leases::Withheld, self.group.now());
    }
}
