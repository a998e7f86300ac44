//! Applies the log entries of a slot move. Each may arrive late or twice.

use crate::command::{Reply, SlotCommand};
use crate::{
    Arrival, Balancing, Departure, Field, MoveId, MoveOutcome, Reader, RecordEdit, StagedKey, StagedRecord,
    State,
};
use bytes::Bytes;
use mooseng_core::id::{GroupId, SessionId, Slot};
use mooseng_core::namespace::Refusal;
use mooseng_core::slot_table::Ownership;

/// No edit is this long, so a longer rest of a piece is malformed.
const EDIT_BYTES_MAX: usize = 128 << 10;

pub(crate) fn apply(state: &mut State, command: &SlotCommand) -> Result<Reply, Refusal> {
    let group = state.group();
    match command {
        SlotCommand::Begin { target, slots } => begin(state, *target, slots)?,
        SlotCommand::Stage { id, number, edits } => {
            return stage(state, *id, *number, edits).map(Reply::Staged);
        }
        SlotCommand::Release { id, hash, sessions } => return release(state, *id, *hash, sessions.clone()),
        SlotCommand::Abort(id) => {
            if state.pending_departure(*id).is_some() {
                state.departure.change(&group, |departure| departure.outcome = MoveOutcome::Aborted);
            }
        }
        SlotCommand::Finish(departure) => return finish(state, departure),
        SlotCommand::Forget(id) => {
            if state.departure().is_some_and(|departure| departure.id == *id) {
                state.departure.remove(&group);
            }
        }
        SlotCommand::SetBalancing(is_on) => _ = state.balancing.insert(group, Balancing(*is_on)),
        SlotCommand::Learn(lines) => {
            for (slot, line) in lines {
                if state.may_learn(*slot, *line) {
                    state.set_owner(*slot, *line);
                }
            }
        }
    }
    Ok(Reply::Done)
}

fn begin(state: &mut State, target: GroupId, slots: &[Slot]) -> Result<(), Refusal> {
    let id = MoveId { source: state.group(), index: state.applied() };
    let may_move =
        |slot: &Slot| state.owns_slot(*slot) && state.ownership(*slot).epoch < Ownership::EPOCH_MAX;
    if state.departure().is_some() || target == id.source || !slots.iter().all(may_move) {
        return Err(Refusal::Conflict);
    }
    let epochs = slots.iter().map(|slot| (*slot, state.ownership(*slot).epoch + 1)).collect();
    state.departure.insert(id.source, Departure { id, target, epochs, outcome: MoveOutcome::Pending });
    Ok(())
}

/// Returns the hash of the staged records. A group stages one move at a time.
fn stage(state: &mut State, id: MoveId, number: u64, edits: &[u8]) -> Result<u128, Refusal> {
    let mut arrival = state.arrivals.get(&id.source).cloned().unwrap_or_default();
    match state.arriving() {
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
    while let Ok(edit) = RecordEdit::read(&mut reader) {
        arrival.hash = arrival.hash.wrapping_add(edit_staged(state, edit).unwrap_or(0));
        rest = reader.remaining();
    }
    let (hash, rest) = (arrival.hash, Bytes::copy_from_slice(&rest[..rest.len().min(EDIT_BYTES_MAX)]));
    state.arrivals.insert(id.source, Arrival { pieces: number + 1, rest, ..arrival });
    Ok(hash)
}

/// Returns the change of the hash. An invalid edit changes nothing, so the source will find that the hashes differ.
fn edit_staged(state: &mut State, edit: RecordEdit) -> Option<u128> {
    let (RecordEdit::Add { table, .. } | RecordEdit::Remove { table, .. }) = edit;
    let change = match edit {
        RecordEdit::Add { table, record } => {
            let hash = state.hash_of_foreign(table, &record)?;
            state.staged.insert(StagedKey { table, hash }, StagedRecord(record)).is_none().then_some(hash)
        }
        RecordEdit::Remove { table, hash } => {
            state.staged.remove(&StagedKey { table, hash }).map(|_| hash.wrapping_neg())
        }
    };
    change.filter(|_| state.is_moving_table(table))
}

fn release(
    state: &mut State,
    id: MoveId,
    hash: u128,
    sessions: Option<Vec<SessionId>>,
) -> Result<Reply, Refusal> {
    let mut departure = state.pending_departure(id).ok_or(Refusal::Conflict)?.clone();
    let slots = departure.slots();
    if state.hash_of(&slots) != hash || state.shares_slices(&slots) || state.has_intents_in(&slots) {
        return Err(Refusal::Conflict);
    }
    state.remove_slots(&slots, departure.target);
    departure.lines().for_each(|(slot, line)| state.set_owner(slot, line));
    departure.outcome = MoveOutcome::Released { hash, sessions };
    state.departure.insert(id.source, departure.clone());
    Ok(Reply::SlotsMoved(Box::new(departure)))
}

fn finish(state: &mut State, departure: &Departure) -> Result<Reply, Refusal> {
    let id = departure.id;
    let arrival = state.arrivals.get(&id.source).cloned().unwrap_or_default();
    let is_staged = arrival.is_open && arrival.index == id.index;
    if !is_staged && state.has_finished(id) {
        return Ok(Reply::Done);
    }
    let is_next = |(slot, line): (Slot, Ownership)| {
        line.group == state.group() && !state.owns_slot(slot) && line.epoch > state.ownership(slot).epoch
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
    // The source repeats this until the transaction has ended.
    if acquires && state.has_former_name_of_staged() {
        return Err(Refusal::Conflict);
    }
    state.arrivals.insert(id.source, Arrival { index: id.index, ..Arrival::default() });
    let staged = if is_staged { std::mem::take(&mut state.staged) } else { Default::default() };
    if !acquires {
        return Ok(Reply::Done);
    }
    departure.lines().for_each(|(slot, line)| state.set_owner(slot, line));
    state.insert_slots(&departure.slots(), staged);
    Ok(Reply::SlotsMoved(Box::new(departure.clone())))
}
