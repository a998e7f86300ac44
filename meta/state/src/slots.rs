//! Moves slots from one group to another. This module chooses the slots; the source's leader drives the protocol.
//!
//! ```text
//! source                                            target
//! log: Begin
//! all records, while they are in use -------------> log: Stage, Stage, ...
//! recalls the leases; what has changed -----------> log: Stage, ...
//! waits for intents; log: Freeze
//! what has changed -------------------------------> log: Stage
//!                            <--------------------- the hash of the staged records
//! log: Release or Abort, the decision ------------> log: Finish
//! log: Forget
//! ```
//!
//! The comparison of the hashes protects the changes; the freeze only lets it succeed. Any later leader of the source
//! aborts a pending move, and delivers the outcome of a decided one.

pub(crate) mod command;
pub(crate) mod disposal;
pub(crate) mod moves;
mod pieces;
pub(crate) mod records;
pub(crate) mod steps;
#[cfg(test)]
pub(crate) mod tests;

pub use pieces::EditPieces;

use crate::subject::subject;
use crate::{Arrival, Balancing, Departure, SlotSet, SmallTable, State};
use mooseng_core::id::Slot;
use mooseng_core::limit;
use mooseng_core::slot_table::Ownership;

subject! {
    /// The slot moves that this group takes part in.
    pub struct Moves {
        tables {
            /// One record, while slots move out of this group.
            departure: SmallTable<Departure>,
            /// The last move from each other group.
            arrivals: SmallTable<Arrival> => pub(crate) arrivals,
            balancing: SmallTable<Balancing>,
        }
    }
}

/// Why a group refuses slots.
pub const TARGET_IS_FULL: &str = "is short of disk space or memory; choose another, or try again later";

/// A batch takes no further slots beyond this many records, because its slots pause together.
const BATCH_RECORDS: usize = 65_536;

/// Why a slot cannot move.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Immovable {
    #[error("it has moved too often")]
    NoEpochLeft,
}

/// The slots of one move.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Batch {
    pub slots: SlotSet,
    pub records: usize,
    pub staying: Vec<(Slot, Immovable)>,
}

/// Takes the group's slots from the start of `wanted`, up to `slots_max`.
pub fn select(state: &State, wanted: impl IntoIterator<Item = Slot>, slots_max: usize) -> Batch {
    let mut batch = Batch::default();
    for slot in wanted.into_iter().filter(|slot| state.layout.owns_slot(*slot)) {
        if state.layout.ownership(slot).epoch >= Ownership::EPOCH_MAX {
            batch.staying.push((slot, Immovable::NoEpochLeft));
            continue;
        }
        let records = batch.records + state.slot_summary(Some(slot)).records;
        if !batch.slots.is_empty() && (records > limit!(BATCH_RECORDS, 8) || batch.slots.len() >= slots_max) {
            break;
        }
        if batch.slots.insert(slot) {
            batch.records = records;
        }
    }
    batch
}
