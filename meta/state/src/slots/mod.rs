//! Moves slots from one group to another. This module chooses the slots; the source's leader drives the protocol.
//!
//! ```text
//! source                                            target
//! log: Begin
//! all records ------------------------------------> log: Stage, Stage, ...
//! recalls the leases; what has changed -----------> log: Stage, ...
//! waits for intents, pauses; what has changed ----> log: Stage
//!                            <--------------------- the hash of the staged records
//! log: Release or Abort, the decision ------------> log: Finish
//! log: Forget
//! ```
//!
//! The comparison of the hashes protects the changes; the pause only lets it succeed. Any later leader of the source
//! aborts a pending move, and delivers the outcome of a decided one.

mod balance;
pub(crate) mod command;
pub(crate) mod moves;
pub(crate) mod records;
pub(crate) mod steps;
#[cfg(test)]
pub(crate) mod tests;

pub use balance::{GroupSizes, Setbacks, plan_balance};

use crate::{SlotSet, State};
use mooseng_core::id::Slot;
use mooseng_core::limit;
use mooseng_core::slot_table::Ownership;
use std::cell::LazyCell;
use std::collections::BTreeMap;

/// Why a group refuses slots.
pub const TARGET_IS_FULL: &str = "is short of disk space or memory; choose another, or try again later";

/// A batch takes no further slots beyond this many records. The pause grows with them.
const BATCH_RECORDS: usize = 8_192;
/// Max records in one move. One log entry removes or inserts them all, and the replica sends no heartbeat meanwhile.
pub const RECORDS_MAX: usize = 200_000;

/// Why a slot cannot move.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Immovable {
    #[error(
        "it has {0} records, and a move takes at most {RECORDS_MAX}; move the group's other slots instead"
    )]
    TooLarge(usize),
    #[error("its files share data with {0} other slots; replace the copies with `cp --reflink=never`")]
    TooWidelyShared(usize),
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

/// Takes the group's slots from the start of `wanted`, up to `slots_max`. Skips those that would bring the batch above
/// `records_max`. A group counts references only to its own slices, so slots that share slices move together.
pub fn select(
    state: &State,
    wanted: impl IntoIterator<Item = Slot>,
    slots_max: usize,
    records_max: usize,
) -> Batch {
    let (mut batch, sharing) = (Batch::default(), LazyCell::new(|| sharing(state)));
    for slot in wanted.into_iter().filter(|slot| state.owns_slot(*slot)) {
        if batch.slots.contains(&slot) {
            continue;
        }
        let alone = SlotSet::from([slot]);
        let slots = if state.shares_slices(&alone) { connected(&sharing, slot) } else { alone };
        let records = match weigh(state, &slots, slots_max) {
            Ok(records) => batch.records + records,
            Err(why) => {
                batch.staying.push((slot, why));
                continue;
            }
        };
        if !batch.slots.is_empty()
            && (records > limit!(BATCH_RECORDS, 8) || batch.slots.len() + slots.len() > slots_max)
        {
            break;
        }
        if records <= records_max {
            batch.records = records;
            batch.slots.extend(slots);
        }
    }
    batch
}

/// The number of records in slots that must move together.
fn weigh(state: &State, slots: &SlotSet, slots_max: usize) -> Result<usize, Immovable> {
    if slots.len() > slots_max {
        return Err(Immovable::TooWidelyShared(slots.len() - 1));
    }
    if slots.iter().any(|slot| state.ownership(*slot).epoch >= Ownership::EPOCH_MAX) {
        return Err(Immovable::NoEpochLeft);
    }
    let records = state.records_in(slots);
    if records > RECORDS_MAX { Err(Immovable::TooLarge(records)) } else { Ok(records) }
}

/// For each slot, the others with which it shares slices. This visits all extents.
fn sharing(state: &State) -> BTreeMap<Slot, SlotSet> {
    let mut sharing: BTreeMap<Slot, SlotSet> = BTreeMap::new();
    let pairs = state.all_extents().map(|(file, extent)| (file.slot(), extent.slice.slot()));
    for (one, other) in pairs.filter(|(one, other)| one != other) {
        sharing.entry(one).or_default().insert(other);
        sharing.entry(other).or_default().insert(one);
    }
    sharing
}

fn connected(sharing: &BTreeMap<Slot, SlotSet>, first: Slot) -> SlotSet {
    let (mut found, mut next) = (SlotSet::new(), vec![first]);
    while let Some(slot) = next.pop() {
        if found.insert(slot) {
            next.extend(sharing.get(&slot).into_iter().flatten());
        }
    }
    found
}
