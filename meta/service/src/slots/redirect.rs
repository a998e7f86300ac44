//! Finds the requests that are meant for another owner of their slot.
//!
//! Cached replies stay in the group that executed a change. So a client repeats a change at that group until it gets
//! the reply or a redirection. A change names its slot's epoch, so a late copy has no effect if the slot has come back.

use crate::request::{ReadReply, ReadRequest};
use mooseng_core::id::{InodeId, Slot};
use mooseng_core::namespace::Op;
use mooseng_core::plant;
use mooseng_meta_state::State;
use mooseng_meta_state::command::{CommandKind, Reply};
use mooseng_meta_state::sessions::answered;

fn is_owner(state: &State, slot: Slot, slot_moves: u64) -> bool {
    state.layout.owns_slot(slot)
        && plant!("request-outlives-its-epoch", state.layout.ownership(slot).moves() == slot_moves, true)
}

/// The reply to a change that must not enter this group's log.
pub(crate) fn redirect_change(state: &State, kind: &CommandKind, slot_moves: u64) -> Option<Reply> {
    if let CommandKind::Volume(step) = kind {
        // It may be repeated, so any owner will do.
        let slot = step.volume.slot();
        return (!state.layout.owns_slot(slot))
            .then(|| Reply::Redirect { slot, owner: state.layout.ownership(slot) });
    }
    let CommandKind::Mutate { session, sequence, op, .. } = kind else { return None };
    let slot = Some(op.slot()).filter(|slot| !is_owner(state, *slot, slot_moves))?;
    // The replies of an ended session are gone, so a redirection would promise too much.
    if session.0 < state.next_session() && !state.sessions.contains(*session) {
        return Some(Reply::UnknownSession);
    }
    let cached = answered(state, *session, *sequence);
    Some(cached.unwrap_or(Reply::Redirect { slot, owner: state.layout.ownership(slot) }))
}

/// Like [`redirect_change`], for a change that has passed that check and has waited since.
pub(crate) fn redirect_admitted(state: &State, kind: &CommandKind, slot_moves: u64) -> Option<Reply> {
    // The gate of exports turns a refused change into one of an inode that is in no slot.
    let is_refusal =
        || matches!(kind, CommandKind::Mutate { op: Op::SetAttr { inode: InodeId::UNUSED, .. }, .. });
    if state.layout.moved_slots().is_empty() || is_refusal() {
        return None;
    }
    redirect_change(state, kind, slot_moves)
}

/// How often the slot has moved that a command of maintenance depends on.
pub(crate) fn planned_slot_moves(state: &State, kind: &CommandKind) -> u64 {
    let CommandKind::MovePart { slice, .. } = kind else { return 0 };
    state.layout.ownership(slice.slot()).moves()
}

pub(crate) fn redirect_read(state: &State, request: &ReadRequest) -> Option<ReadReply> {
    let (slot, slot_moves) = match request {
        ReadRequest::Query { query, .. } => (query.slot(), None),
        ReadRequest::Open { inode, slot_moves, .. } => (inode.slot(), Some(*slot_moves)),
        ReadRequest::LockWait(wait) => (wait.inode.slot(), None),
        ReadRequest::Capability { slice, .. } => (slice.slot(), None),
        _ => return None,
    };
    let owner = state.layout.ownership(slot);
    (!is_owner(state, slot, slot_moves.unwrap_or(owner.moves())))
        .then_some(ReadReply::Redirect { slot, owner })
}

#[cfg(test)]
mod tests;
