//! Reads that meet an intent. They wait for its outcome to be logged, but never for a pending transaction.
//!
//! A result is valid if each intent that it met was uncommitted at some time after its evaluation. So the leader
//! evaluates first, and asks then. It evaluates again if an intent is resolved meanwhile. That could go on for ever in
//! a busy directory, so `Prepare`s wait for a read that has lost an evaluation.

use super::participant::ask;
use super::{Context, GRACE, Obstacle, Output, RESEND, TIMEOUT, TransactionLeader, WAITING_MAX, conflict};
use mooseng_core::namespace::{Caller, Outcome, Query};
use mooseng_core::plant;
use mooseng_core::time::Instant;
use mooseng_meta_state::query::{intents_met, items_read, query};
use mooseng_meta_state::{IntentId, Item, State, TransactionId};
use std::collections::BTreeSet;

pub(super) struct Read {
    caller: Caller,
    query: Query,
    pub(super) due: Instant,
    deadline: Instant,
    evaluation: Option<Evaluation>,
    /// The items that no transaction may lock until the read ends.
    reserved: Vec<Item>,
}

struct Evaluation {
    id: TransactionId,
    result: (Outcome, u64),
    /// The intents that are not yet known to have been uncommitted. All of them still stand.
    unconfirmed: BTreeSet<IntentId>,
}

impl Read {
    fn evaluate(&self, state: &State) -> (Outcome, u64) {
        (query(state, &self.caller, &self.query), state.applied())
    }
}

impl TransactionLeader {
    /// Takes a read for which the driver has confirmed its leadership, and for which [`intents_met`] is not empty.
    pub fn read(&mut self, cx: &mut Context<'_>, id: u64, caller: Caller, query: Query) {
        if self.reads.len() >= WAITING_MAX {
            return cx.outputs.push(Output::Read { id, result: Err(Obstacle::Busy) });
        }
        let due = plant!("control-every-read-queries-the-outcome", cx.now + GRACE, cx.now);
        let deadline = cx.now + TIMEOUT;
        let read = Read { caller, query, due, deadline, evaluation: None, reserved: Vec::new() };
        self.review_read(cx, id, read);
    }

    pub(super) fn is_needed_by_read(&self, items: &[Item]) -> bool {
        self.reads.values().any(|read| conflict(&read.reserved, items))
    }

    pub(super) fn review_reads(&mut self, cx: &mut Context<'_>) {
        for (id, read) in std::mem::take(&mut self.reads) {
            self.review_read(cx, id, read);
        }
    }

    fn review_read(&mut self, cx: &mut Context<'_>, id: u64, mut read: Read) {
        let state = cx.state;
        // Once an intent is gone, its commit record may be, too. The coordinator would then report an abort.
        let is_outdated = |evaluation: &mut Evaluation| {
            let intents = state.transactions.intents_table();
            evaluation.unconfirmed.iter().any(|intent| intents.get(intent).is_none())
        };
        if read.evaluation.take_if(is_outdated).is_some() {
            read.due = cx.now;
            read.reserved = items_read(state, &read.query);
        }
        if read.evaluation.is_none() {
            let unconfirmed = intents_met(state, &read.query);
            if unconfirmed.is_empty() {
                return cx.outputs.push(Output::Read { id, result: Ok(read.evaluate(state)) });
            }
            if read.due <= cx.now {
                let result = read.evaluate(state);
                read.evaluation = Some(Evaluation { id: self.next_serial(), result, unconfirmed });
            }
        }
        if read.deadline <= cx.now {
            return cx.outputs.push(Output::Read { id, result: Err(Obstacle::Busy) });
        }
        if let Some(evaluation) = read.evaluation.as_ref().filter(|_| read.due <= cx.now) {
            evaluation.unconfirmed.iter().for_each(|intent| ask(cx, *intent, Some(evaluation.id)));
            read.due = cx.now + RESEND;
        }
        self.reads.insert(id, read);
    }

    /// The coordinator had not committed the intent when it got the question of the evaluation `query`.
    pub(super) fn on_uncommitted(
        &mut self,
        cx: &mut Context<'_>,
        intent: IntentId,
        query: Option<TransactionId>,
    ) {
        let mut frees_items = false;
        self.reads.retain(|id, read| {
            let is_confirmed = |evaluation: &mut Evaluation| {
                Some(evaluation.id) == query
                    && evaluation.unconfirmed.remove(&intent)
                    && evaluation.unconfirmed.is_empty()
            };
            let Some(Evaluation { result, .. }) = read.evaluation.take_if(is_confirmed) else { return true };
            cx.outputs.push(Output::Read { id: *id, result: Ok(result) });
            frees_items |= !read.reserved.is_empty();
            false
        });
        if frees_items {
            self.review_prepares(cx);
        }
    }
}
