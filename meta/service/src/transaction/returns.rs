//! Returns loans: the borrower's leader repeats each return until the lender's group has logged it.
//!
//! A group also sends returns to itself. Deleting an extent therefore never changes a second slot.

use super::{Context, Message, RESEND, TransactionLeader};
use mooseng_core::id::GroupId;
use mooseng_core::limit;
use mooseng_core::time::Instant;
use mooseng_meta_state::LoanReturn;
use mooseng_meta_state::command::GroupCommand;
use std::collections::BTreeMap;

/// Max returns that are sent in one round.
const ROUND_MAX: usize = 1_024;

#[derive(Default)]
pub(super) struct ReturnRounds {
    pub(super) due: Option<Instant>,
    /// Where the next round begins, so that a silent lender does not hold up the others.
    next: Option<LoanReturn>,
}

impl TransactionLeader {
    /// Must follow the entries that may have deleted extents or added slots.
    pub fn schedule_returns(&mut self, cx: &mut Context<'_>) {
        if cx.state.data.has_returns() {
            self.returns.due.get_or_insert(cx.now + RESEND);
        }
    }

    pub(super) fn tick_returns(&mut self, cx: &mut Context<'_>) {
        if self.returns.due.take_if(|due| *due <= cx.now).is_none() {
            return;
        }
        let state = cx.state;
        let mut waiting = state.data.returns_from(self.returns.next);
        let mut lenders: BTreeMap<GroupId, Vec<LoanReturn>> = BTreeMap::new();
        for returned in waiting.by_ref().take(limit!(ROUND_MAX, 3)) {
            lenders.entry(state.layout.ownership(returned.slice.slot()).group).or_default().push(returned);
        }
        self.returns.next = waiting.next();
        for (lender, returns) in lenders {
            cx.send(lender, Message::Return(returns));
        }
        self.schedule_returns(cx);
    }
}

/// Even a repeated return goes through the log: a deposed leader may not have seen its loan yet.
pub(super) fn on_return(cx: &mut Context<'_>, sender: GroupId, mut returns: Vec<LoanReturn>) {
    let state = cx.state;
    let mut slots = returns.iter().map(|returned| returned.slice.slot());
    if let Some(slot) = slots.find(|slot| !state.layout.owns_slot(*slot)) {
        cx.send(sender, Message::Moved { slot, owner: state.layout.ownership(slot) });
    }
    returns.retain(|returned| !state.defers_return(returned));
    if !returns.is_empty() {
        cx.propose(GroupCommand::EndLoans { sender, returns });
    }
}

pub(super) fn on_loans_ended(cx: &mut Context<'_>, sender: GroupId, returns: &[LoanReturn]) {
    let accepted =
        returns.iter().copied().filter(|returned| cx.state.has_accepted_return(returned)).collect();
    cx.send(sender, Message::Returned(accepted));
}

pub(super) fn on_returned(cx: &mut Context<'_>, mut returns: Vec<LoanReturn>) {
    returns.retain(|returned| cx.state.data.has_return(returned));
    if !returns.is_empty() {
        cx.propose(GroupCommand::ForgetReturns(returns));
    }
}
