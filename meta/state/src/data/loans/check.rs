//! Checks the invariants of loans: within one group, and between borrowers and lenders.

use super::{Loan, LoanSerial, SliceFormat};
use crate::{Defect, Item, State};
use mooseng_core::id::{SliceId, Slot};
use std::collections::BTreeMap;

impl State {
    /// Checks that borrowers count their extents, and that loans count their intents.
    pub(crate) fn check_loans(&self) -> Result<(), String> {
        let mut counts: BTreeMap<(Slot, SliceId), (u32, u64)> = BTreeMap::new();
        for (inode, extent) in
            self.all_extents().filter(|(inode, extent)| inode.slot() != extent.slice.slot())
        {
            let (extents, bytes) = counts.entry((inode.slot(), extent.slice)).or_default();
            *extents += 1;
            *bytes += u64::from(extent.length);
        }
        for (key @ (slot, slice), borrowed) in self.borrowed.iter() {
            if counts.remove(key) != Some((borrowed.extents, borrowed.referred)) {
                return Err(format!("slot {} miscounts its extents of the borrowed {slice:?}", slot.get()));
            }
            if self.returns.get(key).is_some() {
                return Err(format!("slot {} returns {slice:?}, but still refers to it", slot.get()));
            }
        }
        match counts.keys().next() {
            Some((slot, slice)) => {
                Err(format!("slot {} refers to {slice:?}, but has not borrowed it", slot.get()))
            }
            None => self.check_reservations(),
        }
    }

    fn check_reservations(&self) -> Result<(), String> {
        let mut reserved: BTreeMap<(SliceId, Slot), u32> = BTreeMap::new();
        for key in self.intents().flat_map(|(_, intent)| &intent.items).flat_map(Item::loans) {
            *reserved.entry(key).or_default() += 1;
        }
        for (key @ (slice, _), loan) in self.loans.iter() {
            if !self.may_borrow(*slice) {
                return Err(format!("{slice:?} has a loan, but is not live on chunk servers"));
            }
            if *loan == Loan::default() || reserved.remove(key).unwrap_or(0) != loan.reservations {
                return Err(format!("a loan of {slice:?} miscounts its intents"));
            }
        }
        reserved.keys().next().map_or(Ok(()), |(slice, _)| Err(format!("an intent has no loan of {slice:?}")))
    }

    /// The serial that the lender must have, unless it has accepted the return.
    fn latest_serial(&self, borrower: Slot, slice: SliceId) -> Option<LoanSerial> {
        let key = (borrower, slice);
        self.borrowed.get(&key).map(|borrowed| borrowed.serial).or(self.returns.get(&key).copied())
    }
}

/// Compares borrowers and lenders in states of one instant. Skips the loans of slots that none of the states owns.
pub fn loan_defects(states: &[&State]) -> Vec<Defect> {
    let owner = |slot| states.iter().find(|state| state.owns_slot(slot));
    let mut defects = Vec::new();
    for (&(slot, slice), borrowed) in states.iter().flat_map(|state| state.borrowed.iter()) {
        let Some(lender) = owner(slice.slot()) else { continue };
        if lender.loans.get(&(slice, slot)).is_none() {
            defects
                .push(format!("files of slot {} refer to {slice:?}, which has no loan for them", slot.get()));
        } else if lender.live.get(&slice).map(SliceFormat::of) != Some(borrowed.format) {
            defects.push(format!(
                "slot {} has borrowed {slice:?} with another class, length or digest",
                slot.get()
            ));
        }
    }
    for (&(slice, slot), loan) in states.iter().flat_map(|state| state.loans.iter()) {
        let Some(borrower) = owner(slot) else { continue };
        if loan.reservations == 0 && borrower.latest_serial(slot, slice) != loan.serial {
            defects.push(format!("slot {} will never return its loan of {slice:?}", slot.get()));
        }
    }
    defects.into_iter().map(|text| Defect { inode: None, text }).collect()
}
