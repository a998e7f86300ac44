//! The records that two groups keep of a slot move. [`crate::slots`] describes the protocol.

use crate::store::field::keyed_records;

use crate::{SlotSet, State, StateRecord, fields};
use bytes::Bytes;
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
    /// The start of a [`RecordEdit`] that the next piece continues.
    pub(crate) rest: Bytes,
}

/// The encoding of a record of another table. Its key is that table's number and the record's hash.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct StagedRecord(pub(crate) Bytes);

/// In the root group: may the leaders move slots by themselves? Without a record, they may.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Balancing(pub(crate) bool);

/// One change of the staged records.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum RecordEdit {
    Add { table: u8, record: Bytes },
    Remove { table: u8, hash: u128 },
}

fields!(struct Ownership { group, epoch });
fields!(struct MoveId { source, index });
fields!(struct Departure { id, target, epochs, outcome });
fields!(enum MoveOutcome {
    1 => Pending,
    2 => Aborted,
    3 => Released { hash, sessions },
});
fields!(struct Arrival { index, is_open, pieces, hash, rest });
fields!(struct StagedRecord { 0 });
fields!(struct Balancing { 0 });
fields!(struct StagedKey { table, hash });
fields!(enum RecordEdit {
    1 => Add { table, record },
    2 => Remove { table, hash },
});

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct StagedKey {
    pub(crate) table: u8,
    pub(crate) hash: u128,
}

keyed_records! {
    130 => Ownership: Slot,
    131 => Departure: GroupId,
    132 => Arrival: GroupId,
    133 => StagedRecord: StagedKey,
    134 => Balancing: GroupId,
}

impl RecordEdit {
    pub(super) fn add<R: StateRecord>(key: &R::Key, record: &R) -> Self {
        let mut bytes = Vec::new();
        record.put(key, &mut bytes);
        Self::Add { table: R::TABLE, record: bytes.into() }
    }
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

impl State {
    pub fn departure(&self) -> Option<&Departure> {
        self.departure.get(&self.group())
    }

    /// The departure with this id, if it has no outcome yet.
    pub fn pending_departure(&self, id: MoveId) -> Option<&Departure> {
        self.departure().filter(|departure| departure.id == id && departure.outcome == MoveOutcome::Pending)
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
}
