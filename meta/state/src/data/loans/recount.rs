//! Makes the lenders agree with the borrowers, in states that may be of different ages.

use super::{Loan, LoanSerial, SliceFormat};
use crate::{SliceCounter, State};
use mooseng_core::id::{SliceId, Slot};
use mooseng_core::namespace::SliceInfo;
use std::collections::BTreeMap;

/// Rebuilds all loans from the borrowers' records. Each slot must have one owner, and no intent may be left.
///
/// A borrowed slice becomes live again if its lender has freed it, or has never seen its commit. Returns the slices
/// whose servers are unknown: only the chunk servers' inventories can show their parts.
pub fn recount_loans(states: &mut [State]) -> Vec<SliceId> {
    let mut needed: BTreeMap<(SliceId, Slot), SliceFormat> = BTreeMap::new();
    for state in &mut *states {
        state.returns = Default::default();
        for (key @ &(borrower, slice), borrowed) in state.borrowed.clone().iter() {
            // Epochs and log indexes may begin anew.
            state.borrowed.change(key, |borrowed| borrowed.serial = LoanSerial::default());
            needed.insert((slice, borrower), borrowed.format);
        }
    }
    let mut unplaced = Vec::new();
    for (&(slice, borrower), format) in &needed {
        let Some(lender) = states.iter_mut().find(|state| state.owns_slot(slice.slot())) else { continue };
        if lender.live.get(&slice).is_none() && lender.garbage.get(&slice).is_none() {
            unplaced.push(slice);
        }
        lender.retain_slice(slice, *format);
        let renewed = Loan { serial: Some(LoanSerial::default()), reservations: 0 };
        lender.change_loan(slice, borrower, |loan| *loan = renewed);
        lender.release(slice);
    }
    for state in states {
        for (slice, borrower) in Vec::from_iter(state.loans().filter(|key| !needed.contains_key(key))) {
            state.change_loan(slice, borrower, |loan| *loan = Loan::default());
        }
    }
    unplaced
}

impl State {
    /// Gives the caller a reference to a slice at any stage of its life.
    fn retain_slice(&mut self, slice: SliceId, format: SliceFormat) {
        if self.may_borrow(slice) {
            return self.add_ref(slice);
        }
        self.end_hold(slice);
        let SliceFormat { class, length, digest } = format;
        let parts = match self.garbage.remove(&slice) {
            Some(garbage) => garbage.servers.iter().collect(),
            None => vec![None; class.parts().into()],
        };
        let next = self.next_slice_counter(slice.slot()).max(slice.counter() + 1);
        self.slice_counters.insert(slice.slot().get(), SliceCounter(next));
        self.make_live(&SliceInfo { digest, ..SliceInfo::stored(slice, class, length, parts) });
    }
}
