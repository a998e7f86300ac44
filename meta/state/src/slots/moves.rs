//! The records that two groups keep of a slot move. [`crate::slots`] describes the protocol.

use mooseng_core::level::Level;
use mooseng_meta_store::keyed_records;

use crate::undo::Numbers;
use crate::{Layout, Moves, SlotSet, State, fields};
use bytes::Bytes;
use mooseng_core::age::ClockHistory;
use mooseng_core::id::{GroupId, SessionId, Slot};
use mooseng_core::slot_table::Ownership;
use std::collections::BTreeMap;

/// Names one attempt at a move: its source, and the log index at which it began there.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct MoveId {
    pub source: GroupId,
    pub index: u64,
}

/// The source's record. It stays until the target has logged the outcome.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Departure {
    pub id: MoveId,
    pub target: GroupId,
    /// The slots, each with its ownership epoch at the target.
    pub epochs: BTreeMap<Slot, u64>,
    /// The format level at the beginning. Slots move only between groups of one level.
    pub level: Level,
    /// The slots are paused for the last edits. Only a pending move has this.
    pub is_frozen: bool,
    /// A new group may not know yet that the cluster has quotas.
    pub quota_version: u64,
    /// The source's at the release. The target raises its own to these.
    pub snapshot_numbers: Numbers,
    /// The source's at the release. The trash of the slots has its timestamps.
    pub clock: ClockHistory,
    pub outcome: MoveOutcome,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MoveOutcome {
    Pending,
    Aborted,
    /// The source has dropped records with this hash. `sessions` may have files of the slots open; `None` means all.
    Released {
        hash: u128,
        sessions: Option<Vec<SessionId>>,
    },
}

/// The target's record of the last move from one source. It outlives the move, so that late pieces have no effect.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Arrival {
    pub(crate) index: u64,
    /// The staged records belong to this move.
    pub(crate) is_open: bool,
    /// The number of pieces so far.
    pub(crate) pieces: u64,
    /// The sum of the hashes of the staged records.
    pub(crate) hash: u128,
    /// The start of an edit that the next piece continues.
    pub(crate) rest: Bytes,
}

/// In the root group: may the leaders move slots by themselves? Without a record, they may.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Balancing(pub(crate) bool);

fields!(closed struct MoveId { source, index });
fields!(struct Departure { id, target, epochs, level, is_frozen, quota_version, snapshot_numbers, clock, outcome });
fields!(enum MoveOutcome {
    1 => Pending,
    2 => Aborted,
    3 => Released { hash, sessions },
});
fields!(struct Arrival { index, is_open, pieces, hash, rest });
fields!(struct Balancing { 0 });

keyed_records! {
    131 => Departure: GroupId,
    132 => Arrival: GroupId,
    134 => Balancing: GroupId,
}

impl Departure {
    pub fn slots(&self) -> SlotSet {
        self.epochs.keys().copied().collect()
    }

    /// The lines of the slot table after the move.
    pub fn lines(&self) -> impl Iterator<Item = (Slot, Ownership)> {
        self.epochs.iter().map(|(slot, epoch)| (*slot, Ownership { group: self.target, epoch: *epoch }))
    }
}

impl Moves {
    pub fn departure(&self, layout: &Layout) -> Option<&Departure> {
        self.departure.get(&layout.group())
    }

    /// The departure, while it is neither released nor aborted.
    pub(crate) fn pending(&self, layout: &Layout) -> Option<&Departure> {
        self.departure(layout).filter(|departure| departure.outcome == MoveOutcome::Pending)
    }

    /// Is the slot paused for its release? A change of its records would abort the move.
    pub fn is_frozen(&self, layout: &Layout, slot: Slot) -> bool {
        self.departure(layout)
            .is_some_and(|departure| departure.is_frozen && departure.epochs.contains_key(&slot))
    }

    pub fn is_balancing(&self) -> bool {
        self.balancing.get(&GroupId::ROOT).is_none_or(|switch| switch.0)
    }

    /// Has this target logged the outcome of a move?
    pub fn has_finished(&self, id: MoveId) -> bool {
        self.arrivals
            .get(&id.source)
            .is_some_and(|last| last.index > id.index || last.index == id.index && !last.is_open)
    }

    /// The move whose records are staged here.
    pub fn arriving(&self) -> Option<MoveId> {
        let (source, arrival) = self.arrivals.iter().find(|(_, arrival)| arrival.is_open)?;
        Some(MoveId { source: *source, index: arrival.index })
    }

    pub(crate) fn forget_all(&mut self) {
        self.departure = Default::default();
        self.arrivals = Default::default();
    }
}

impl State {
    /// The departure with this id, if it has no outcome yet.
    pub fn pending_departure(&self, id: MoveId) -> Option<&Departure> {
        self.moves.pending(&self.layout).filter(|departure| departure.id == id)
    }
}
