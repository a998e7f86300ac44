//! The coordinator after a decision: it reports outcomes, and forgets a commit record once its intent is resolved.

use super::{Context, Message, RESEND, TransactionLeader};
use mooseng_core::id::GroupId;
use mooseng_core::time::Instant;
use mooseng_meta_state::command::{GroupCommand, Resolution};
use mooseng_meta_state::{IntentId, State, TransactionId};
use std::collections::BTreeMap;

/// The commit records that are not proposed for deletion yet.
pub(super) struct Confirmations {
    /// Those that no participant has confirmed, each with the time of its next `Resolve`.
    awaited: BTreeMap<IntentId, Instant>,
    confirmed: Vec<IntentId>,
    forget_at: Option<Instant>,
}

impl Confirmations {
    pub(super) fn new(cx: &Context<'_>) -> Self {
        let awaited = cx.state.transactions.commit_records().map(|(intent, _)| (intent, cx.now)).collect();
        Self { awaited, confirmed: Vec::new(), forget_at: None }
    }

    pub(super) fn confirm(&mut self, cx: &Context<'_>, intent: IntentId) {
        if self.awaited.remove(&intent).is_some() {
            self.forget_later(cx, &[intent]);
        }
    }

    pub(super) fn forget_later(&mut self, cx: &Context<'_>, intents: &[IntentId]) {
        self.confirmed.extend(intents);
        self.forget_at.get_or_insert(cx.now + RESEND);
    }

    pub(super) fn due(&self) -> Option<Instant> {
        self.awaited.values().copied().chain(self.forget_at).min()
    }

    pub(super) fn tick(&mut self, cx: &mut Context<'_>) {
        let (state, now) = (cx.state, cx.now);
        self.awaited.retain(|intent, due| {
            let Some(commit) = state.transactions.commit_records_table().get(intent) else { return false };
            if *due <= now {
                *due = now + RESEND;
                cx.send(intent.group, Message::Resolve(resolution(state, commit.transaction, *intent)));
            }
            true
        });
        if self.forget_at.take_if(|due| *due <= now).is_some() {
            cx.propose(GroupCommand::Forget { intents: std::mem::take(&mut self.confirmed) });
        }
    }
}

fn resolution(state: &State, transaction: TransactionId, intent: IntentId) -> Resolution {
    Resolution {
        transaction,
        intent,
        commit: state.transactions.commit_records_table().get(&intent).cloned(),
    }
}

impl TransactionLeader {
    /// Can this leader speak for the transaction? One of a later term belongs to its successor.
    fn knows(&self, transaction: TransactionId) -> bool {
        transaction.group == self.serial.group && transaction.term <= self.serial.term
    }

    /// Sends the outcome for an intent, unless the transaction is pending. A participant that misses an abort asks.
    pub(super) fn send_resolution(
        &mut self,
        cx: &mut Context<'_>,
        transaction: TransactionId,
        intent: IntentId,
    ) {
        if !self.knows(transaction) || self.pending.contains_key(&transaction) {
            return;
        }
        let resolution = resolution(cx.state, transaction, intent);
        if resolution.commit.is_some() {
            self.confirmations.awaited.insert(intent, cx.now + RESEND);
        }
        cx.send(intent.group, Message::Resolve(resolution));
    }

    pub(super) fn on_get_outcome(
        &self,
        cx: &mut Context<'_>,
        sender: GroupId,
        (transaction, intent): (TransactionId, IntentId),
        query: Option<TransactionId>,
    ) {
        if self.knows(transaction) {
            let is_pending = self.pending.contains_key(&transaction);
            let resolution = (!is_pending).then(|| resolution(cx.state, transaction, intent));
            cx.send(sender, Message::Outcome { intent, query, resolution });
        }
    }
}
