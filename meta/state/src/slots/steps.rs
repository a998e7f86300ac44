//! Applies the log entries of a slot move. Each may arrive late or twice.

use crate::command::{Reply, SlotCommand};
use crate::{Arrival, Balancing, Departure, Field, MoveId, MoveOutcome, Reader, Result, State, hierarchy};
use bytes::Bytes;
use mooseng_core::id::{GroupId, SessionId, Slot};
use mooseng_core::namespace::Refusal;
use mooseng_core::plant;
use mooseng_core::slot_table::Ownership;
use mooseng_meta_store::edits::RecordEdit;
use std::sync::Arc;

/// No edit is this long, so a longer rest of a piece is malformed.
const EDIT_BYTES_MAX: usize = 128 << 10;

pub(crate) fn apply(state: &mut State, command: &SlotCommand) -> Result<Reply> {
    let group = state.layout.group();
    match command {
        SlotCommand::Begin { target, slots } => begin(state, *target, slots)?,
        SlotCommand::Stage { level, .. } if *level != state.level() => return Err(Refusal::Unsupported),
        SlotCommand::Stage { id, number, edits, .. } => {
            return stage(state, *id, *number, edits).map(Reply::Staged);
        }
        SlotCommand::Release { id, hash, sessions } => return release(state, *id, *hash, sessions.clone()),
        SlotCommand::Freeze(id) => freeze(state, *id)?,
        SlotCommand::Abort(id) => abort(state, *id),
        SlotCommand::Finish(departure) => return finish(state, departure),
        SlotCommand::Forget(id) => {
            if state.moves.departure(&state.layout).is_some_and(|departure| departure.id == *id) {
                state.moves.departure.remove(&group);
            }
        }
        SlotCommand::SetBalancing(is_on) => _ = state.moves.balancing.insert(group, Balancing(*is_on)),
        SlotCommand::Learn(lines) => {
            for (slot, line) in lines {
                if state.layout.may_learn(*slot, *line) {
                    state.layout.set_owner(*slot, *line);
                }
            }
        }
    }
    Ok(Reply::Done)
}

fn begin(state: &mut State, target: GroupId, slots: &[Slot]) -> Result<()> {
    let id = MoveId { source: state.layout.group(), index: state.applied() };
    let may_move = |slot: &Slot| {
        state.layout.owns_slot(*slot) && state.layout.ownership(*slot).epoch < Ownership::EPOCH_MAX
    };
    if state.moves.departure(&state.layout).is_some() || target == id.source || !slots.iter().all(may_move) {
        return Err(Refusal::Conflict);
    }
    let epochs = slots.iter().map(|slot| (*slot, state.layout.ownership(*slot).epoch + 1)).collect();
    let departure = Departure {
        id,
        target,
        epochs,
        level: state.level(),
        is_frozen: false,
        quota_version: state.quotas.version(),
        snapshot_numbers: state.undo.snapshot_numbers(None),
        clock: Default::default(),
        outcome: MoveOutcome::Pending,
    };
    state.moves.departure.insert(id.source, departure);
    Ok(())
}

/// Returns the hash of the staged records. A group stages one move at a time.
fn stage(state: &mut State, id: MoveId, number: u64, edits: &[u8]) -> Result<u128> {
    let mut arrival = state.moves.arrivals.get(&id.source).cloned().unwrap_or_default();
    match state.moves.arriving() {
        Some(open) if open == id => {}
        None if id.index > arrival.index => {
            arrival = Arrival { index: id.index, is_open: true, ..Arrival::default() };
        }
        _ => return Err(Refusal::Conflict),
    }
    if number != arrival.pieces {
        return if number < arrival.pieces { Ok(arrival.hash) } else { Err(Refusal::Conflict) };
    }
    let bytes = [&arrival.rest, edits].concat();
    let (mut reader, mut rest) = (Reader::new(&bytes), &bytes[..]);
    let staged = Arc::make_mut(&mut state.staged);
    while let Ok(edit) = RecordEdit::read(&mut reader) {
        // The source must find that the hashes differ, also if an index lacks a record: no hash covers those.
        if staged.apply(&edit).is_err() {
            *staged = Default::default();
        }
        rest = reader.remaining();
    }
    let hash = staged.summary().hash;
    let rest = Bytes::copy_from_slice(&rest[..rest.len().min(EDIT_BYTES_MAX)]);
    state.moves.arrivals.insert(id.source, Arrival { pieces: number + 1, hash, rest, ..arrival });
    Ok(hash)
}

fn freeze(state: &mut State, id: MoveId) -> Result<()> {
    let departure = state.pending_departure(id).ok_or(Refusal::Conflict)?;
    if state.has_intents_in(&departure.slots()) || state.delegations.has_any() {
        return Err(Refusal::Conflict);
    }
    state.quotas.before_border_change(hierarchy!(state));
    state.moves.departure.change(&id.source, |departure| departure.is_frozen = true);
    Ok(())
}

fn abort(state: &mut State, id: MoveId) {
    if state.pending_departure(id).is_some() {
        state.quotas.before_border_change(hierarchy!(state));
        state.moves.departure.change(&id.source, |departure| {
            departure.is_frozen = false;
            departure.outcome = MoveOutcome::Aborted;
        });
    }
}

fn release(state: &mut State, id: MoveId, hash: u128, sessions: Option<Vec<SessionId>>) -> Result<Reply> {
    let mut departure = state.pending_departure(id).ok_or(Refusal::Conflict)?.clone();
    let slots = departure.slots();
    let is_unchanged = state.hash_of(&slots) == hash && departure.level == state.level();
    let is_unchanged = is_unchanged
        || plant!("release-ignores-merges", false, slots.iter().any(|slot| slot.volume().is_some()));
    let has_outbox = slots.iter().any(|slot| state.has_outbox(*slot));
    if !departure.is_frozen || !is_unchanged || has_outbox || state.has_intents_in(&slots) {
        return Err(Refusal::Conflict);
    }
    state.quotas.before_border_change(hierarchy!(state));
    let records = state.take_slots(&slots);
    state.discard(records);
    departure.is_frozen = false;
    departure.lines().for_each(|(slot, line)| state.layout.set_owner(slot, line));
    departure.outcome = MoveOutcome::Released { hash, sessions };
    departure.snapshot_numbers = state.undo.snapshot_numbers(None);
    departure.clock = state.clock().clone();
    state.moves.departure.insert(id.source, departure.clone());
    Ok(Reply::SlotsMoved(Box::new(departure)))
}

fn finish(state: &mut State, departure: &Departure) -> Result<Reply> {
    let id = departure.id;
    let arrival = state.moves.arrivals.get(&id.source).cloned().unwrap_or_default();
    let is_staged = arrival.is_open && arrival.index == id.index;
    if !is_staged && state.moves.has_finished(id) {
        return Ok(Reply::Done);
    }
    let is_next = |(slot, line): (Slot, Ownership)| {
        line.group == state.layout.group()
            && !state.layout.owns_slot(slot)
            && line.epoch > state.layout.ownership(slot).epoch
    };
    let acquires = match departure.outcome {
        MoveOutcome::Aborted if is_staged == arrival.is_open => false,
        MoveOutcome::Released { hash, .. }
            if is_staged && hash == arrival.hash && departure.lines().all(is_next) =>
        {
            true
        }
        _ => return Err(Refusal::Invalid),
    };
    state.moves.arrivals.insert(id.source, Arrival { index: id.index, ..Arrival::default() });
    if !is_staged {
        return Ok(Reply::Done);
    }
    let mut staged = Arc::unwrap_or_clone(std::mem::take(&mut state.staged));
    if acquires {
        state.quotas.before_border_change(hierarchy!(state));
        departure.lines().for_each(|(slot, line)| state.layout.set_owner(slot, line));
        state.scalars.clock.adopt(&departure.clock);
        state.quotas.learn_quota_version(departure.quota_version);
        state.put_slots(&departure.slots(), &mut staged);
        let numbers = departure.snapshot_numbers;
        plant!("slot-moves-without-its-number", state.raise_snapshot_numbers(None, numbers), ());
        plant!("numbers-per-group", (), crate::planted::restart_numbers(state, &departure.slots()));
        plant!("clock-per-group", (), crate::planted::restart_clocks(state, &departure.slots()));
    }
    // Only a faulty source stages other slots than it releases.
    state.discard(staged);
    Ok(if acquires { Reply::SlotsMoved(Box::new(departure.clone())) } else { Reply::Done })
}
