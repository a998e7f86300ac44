//! Checks the invariants of loans: within one group, and between borrowers and lenders.

use super::{Borrowed, Loan, LoanSerial, SharedSlice};
use crate::{Data, Defect, Item, State, Transactions};
use mooseng_core::id::{InodeId, SliceId, Slot};
use std::collections::BTreeMap;

impl Data {
    /// Checks that borrowers count their extents, and that loans count their intents.
    pub(crate) fn check_loans(&self, transactions: &Transactions) -> Result<(), String> {
        let mut counts: BTreeMap<(Slot, SliceId), (u32, u64)> = BTreeMap::new();
        for (inode, extent) in
            self.all_extents().filter(|(inode, extent)| inode.slot() != extent.slice.slot())
        {
            let (extents, bytes) = counts.entry((inode.slot(), extent.slice)).or_default();
            *extents += 1;
            *bytes += u64::from(extent.length);
        }
        for (key @ (slot, slice), borrowed) in self.borrowed.iter() {
            let slot = slot.get();
            if counts.remove(key) != Some((borrowed.extents, borrowed.referred)) {
                return Err(format!("slot {slot} miscounts its extents of the borrowed slice {slice}"));
            }
            if self.returns.contains(key) {
                return Err(format!("slot {slot} returns slice {slice}, but still refers to it"));
            }
        }
        match counts.keys().next() {
            Some((slot, slice)) => {
                Err(format!("slot {} refers to slice {slice}, but has not borrowed it", slot.get()))
            }
            None => self.check_reservations(transactions),
        }
    }

    fn check_reservations(&self, transactions: &Transactions) -> Result<(), String> {
        let mut reserved: BTreeMap<(SliceId, Slot), u32> = BTreeMap::new();
        for key in transactions.intents().flat_map(|(_, intent)| &intent.items).flat_map(Item::loans) {
            *reserved.entry(key).or_default() += 1;
        }
        for (key @ (slice, _), loan) in self.loans.iter() {
            if !self.may_borrow(*slice) {
                return Err(format!("slice {slice} has a loan, but is not live on chunk servers"));
            }
            if *loan == Loan::default() || reserved.remove(key).unwrap_or(0) != loan.reservations {
                return Err(format!("a loan of slice {slice} miscounts its intents"));
            }
        }
        let without_loan = reserved.keys().next();
        without_loan.map_or(Ok(()), |(slice, _)| Err(format!("an intent has no loan of slice {slice}")))
    }
}

/// Compares borrowers and lenders, with one state in memory at a time. The states must show one instant.
#[derive(Default)]
pub(crate) struct LoanCheck {
    loans: BTreeMap<(SliceId, Slot), (Loan, Option<SharedSlice>)>,
    borrowed: BTreeMap<(SliceId, Slot), Borrowed>,
    returns: BTreeMap<(SliceId, Slot), LoanSerial>,
    /// One file of each borrower that refers to the slice.
    files: BTreeMap<(SliceId, Slot), InodeId>,
}

impl LoanCheck {
    pub(crate) fn add(&mut self, state: &State) {
        for (&(slice, slot), loan) in state.data.loans.iter() {
            self.loans.insert((slice, slot), (*loan, SharedSlice::of(state, slice)));
        }
        self.borrowed
            .extend(state.data.borrowed.iter().map(|(&(slot, slice), record)| ((slice, slot), *record)));
        self.returns
            .extend(state.data.returns.iter().map(|(&(slot, slice), serial)| ((slice, slot), *serial)));
        if !state.data.borrowed.is_empty() {
            let extents = state.extents().filter(|(inode, extent)| inode.slot() != extent.slice.slot());
            self.files.extend(extents.map(|(inode, extent)| ((extent.slice, inode.slot()), inode)));
        }
    }

    /// Skips a loan unless the states have both of its slots.
    pub(crate) fn defects(&self, has_slot: impl Fn(Slot) -> bool) -> Vec<Defect> {
        let mut defects = Vec::new();
        for (key @ (slice, slot), borrowed) in
            self.borrowed.iter().filter(|((slice, _), _)| has_slot(slice.slot()))
        {
            let fault = match self.loans.get(key) {
                None => "has no loan for it",
                Some((_, shared)) if !shared.is_some_and(|shared| shared.agrees_with(&borrowed.shared)) => {
                    "has another class, length or digest"
                }
                Some(_) => continue,
            };
            let text = format!("slot {} has borrowed slice {slice}, which {fault}", slot.get());
            defects.push(Defect { inode: self.files.get(key).copied(), text });
        }
        for (key @ (slice, slot), (loan, _)) in self.loans.iter().filter(|((_, slot), _)| has_slot(*slot)) {
            let latest = self.borrowed.get(key).map(|borrowed| &borrowed.serial).or(self.returns.get(key));
            if loan.reservations == 0 && latest != loan.serial.as_ref() {
                let text = format!("slot {} will never return its loan of slice {slice}", slot.get());
                defects.push(Defect { inode: None, text });
            }
        }
        defects
    }
}

/// Compares borrowers and lenders in states of one instant, while slots may be on their way between them.
pub fn loan_defects(states: &[&State]) -> Vec<Defect> {
    let mut check = LoanCheck::default();
    states.iter().for_each(|state| check.add(state));
    check.defects(|slot| states.iter().any(|state| state.layout.owns_slot(slot)))
}
