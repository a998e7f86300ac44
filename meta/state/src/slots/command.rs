//! The log entries of a slot move. [`crate::slots`] describes the protocol.

use crate::{Departure, MoveId, fields};
use bytes::Bytes;
use mooseng_core::id::{GroupId, SessionId, Slot};
use mooseng_core::level::Level;
use mooseng_core::slot_table::Ownership;
use std::collections::BTreeMap;

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SlotCommand {
    /// At the source: begins a move, unless another is under way.
    Begin { target: GroupId, slots: Vec<Slot> },
    /// At the target: the next piece of the edits to the staged records. Pieces count from 0.
    Stage { id: MoveId, level: Level, number: u64, edits: Bytes },
    /// At the source: begins the pause, unless the slots have intents. The decision ends it.
    Freeze(MoveId),
    /// At the source: decides the move, if the slots have the hash of the staged records.
    Release { id: MoveId, hash: u128, sessions: Option<Vec<SessionId>> },
    /// At the source: ends a move that is still pending.
    Abort(MoveId),
    /// At the target: acquires the released slots, or drops the staged records of an aborted move.
    Finish(Departure),
    /// At the source: the target has logged the outcome.
    Forget(MoveId),
    /// At any group: records moves between other groups.
    Learn(BTreeMap<Slot, Ownership>),
    /// At the root group: switches the automatic moves on or off.
    SetBalancing(bool),
}

fields!(enum SlotCommand {
    1 => Begin { target, slots },
    2 => Stage { id, level, number, edits },
    3 => Release { id, hash, sessions },
    4 => Abort(id),
    5 => Finish(departure),
    6 => Forget(id),
    7 => Learn(lines),
    8 => SetBalancing(is_on),
    9 => Freeze(id),
});

impl From<SlotCommand> for crate::command::CommandKind {
    fn from(command: SlotCommand) -> Self {
        Self::Groups(crate::command::GroupCommand::Slots(command))
    }
}
