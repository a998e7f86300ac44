//! The lender's side of a loan. The slice stays live as long as the loan has a record.

use super::{Loan, LoanReturn, LoanSerial};
use crate::{Aspect, Backups, Data, Item, State};
use mooseng_core::id::{SliceId, Slot};
use mooseng_core::{plant, probe};

impl Item {
    /// The slice and the borrower of each loan that this item reserves.
    pub(crate) fn loans(&self) -> impl Iterator<Item = (SliceId, Slot)> {
        let loans = match &self.aspect {
            Aspect::Loans { borrower, slices } => Some(slices.iter().map(|slice| (*slice, *borrower))),
            _ => None,
        };
        loans.into_iter().flatten()
    }
}

impl Data {
    /// The slice and the borrower of each loan from this group's slots.
    pub fn loans(&self) -> impl Iterator<Item = (SliceId, Slot)> {
        self.loans.iter().map(|(key, _)| *key)
    }

    /// Is this a slice on chunk servers that a file or a loan still refers to?
    pub(crate) fn may_borrow(&self, slice: SliceId) -> bool {
        self.resolve_record(slice).is_some_and(|live| !live.is_inline())
            && !self.is_held(self.stored_id(slice))
    }

    pub(crate) fn reserve_loans(&mut self, backups: &Backups, items: &[Item]) {
        for (slice, borrower) in items.iter().flat_map(Item::loans) {
            self.change_loan(backups, slice, borrower, |loan| loan.reservations += 1);
        }
    }

    pub(crate) fn end_reservations(&mut self, backups: &Backups, items: &[Item]) {
        for (slice, borrower) in items.iter().flat_map(Item::loans) {
            self.change_loan(backups, slice, borrower, |loan| {
                loan.reservations = loan.reservations.saturating_sub(1)
            });
        }
    }

    /// Records a committed copy. Those of one borrower may be resolved in any order.
    pub(crate) fn grant_loans(&mut self, backups: &Backups, item: &Item, serial: LoanSerial) {
        for (slice, borrower) in item.loans() {
            self.change_loan(backups, slice, borrower, |loan| loan.serial = loan.serial.max(Some(serial)));
        }
    }

    fn loan_of(&self, returned: &LoanReturn) -> Option<Loan> {
        self.loans.get(&(returned.slice, returned.borrower)).copied()
    }

    /// Changes a loan. It has a record, and a reference to its slice, while it has a serial or a reservation.
    pub(super) fn change_loan(
        &mut self,
        backups: &Backups,
        slice: SliceId,
        borrower: Slot,
        change: impl FnOnce(&mut Loan),
    ) {
        let Some(length) = self.resolve_record(slice).map(|live| live.plain_length) else { return };
        let key = (slice, borrower);
        let mut loan = self.loans.get(&key).copied().unwrap_or_default();
        change(&mut loan);
        if loan != Loan::default() {
            if self.loans.insert(key, loan).is_none() {
                self.add_ref(slice);
                self.adjust_referred(slice, length, 0);
            }
        } else if self.loans.remove(&key).is_some() {
            self.adjust_referred(slice, 0, length);
            self.release(backups, slice);
        }
    }

    /// Adds a loan to the referenced bytes of its slice, when those are rebuilt.
    pub(crate) fn count_loan(&mut self, slice: SliceId) {
        let length = self.resolve_record(slice).map_or(0, |live| live.plain_length);
        self.adjust_referred(slice, length, 0);
    }
}

impl State {
    /// Must the borrower repeat this return later? An intent may stand for the copy that it names, or for a later one.
    pub fn defers_return(&self, returned: &LoanReturn) -> bool {
        let is_reserved = self.data.loan_of(returned).is_some_and(|loan| loan.reservations > 0);
        let slot = returned.slice.slot();
        !self.layout.owns_slot(slot)
            || self.moves.is_frozen(&self.layout, slot)
            || plant!("return-overtakes-its-loan", is_reserved, false)
    }

    /// May the borrower forget this return? The state must have applied an entry that was proposed after it arrived.
    pub fn has_accepted_return(&self, returned: &LoanReturn) -> bool {
        !self.defers_return(returned)
            && self.data.loan_of(returned).is_none_or(|loan| loan.serial != Some(returned.serial))
    }

    pub(crate) fn end_loan(&mut self, returned: &LoanReturn) {
        let Some(loan) = self.data.loan_of(returned) else { return };
        if self.defers_return(returned) {
            return;
        }
        if plant!("late-return-ends-a-new-loan", loan.serial == Some(returned.serial), true) {
            probe!("a loan ends");
            self.data
                .change_loan(&self.backups, returned.slice, returned.borrower, |loan| loan.serial = None);
        }
    }
}
