//! Makes the lenders agree with the borrowers, in states that may be of different ages.

use super::{Loan, LoanSerial, SharedSlice};
use crate::{SliceCounter, State};
use mooseng_core::id::{SliceId, Slot};
use mooseng_core::key::SliceSecret;
use mooseng_core::namespace::SliceInfo;
use std::collections::BTreeMap;

/// Rebuilds all loans from the borrowers' records. Each slot must have one owner, and no intent may be left.
///
/// A borrowed slice becomes live again if its lender has freed it, or has never seen its commit. Returns the slices
/// whose servers are unknown: only the chunk servers' inventories can show their parts.
pub fn recount_loans(states: &mut [State]) -> Vec<SliceId> {
    let mut needed: BTreeMap<(SliceId, Slot), SharedSlice> = BTreeMap::new();
    for state in &mut *states {
        state.data.returns = Default::default();
        for (key @ &(borrower, slice), borrowed) in state.data.borrowed.clone().iter() {
            // Epochs and log indexes may begin anew.
            state.data.borrowed.change(key, |borrowed| borrowed.serial = LoanSerial::default());
            needed.insert((slice, borrower), borrowed.shared);
        }
    }
    let mut unplaced = Vec::new();
    for (&(slice, borrower), shared) in &needed {
        let Some(lender) = states.iter_mut().find(|state| state.layout.owns_slot(slice.slot())) else {
            continue;
        };
        let stored = shared.stored_id;
        let is_known = lender.data.live.contains(&stored) || lender.data.garbage.contains(&stored);
        if !lender.data.may_borrow(slice) && !is_known {
            unplaced.push(stored);
        }
        lender.retain_slice(slice, *shared);
        let renewed = Loan { serial: Some(LoanSerial::default()), reservations: 0 };
        lender.data.change_loan(&lender.backups, slice, borrower, |loan| *loan = renewed);
        lender.data.release(&lender.backups, slice);
    }
    for state in states {
        for (slice, borrower) in Vec::from_iter(state.data.loans().filter(|key| !needed.contains_key(key))) {
            state.data.change_loan(&state.backups, slice, borrower, |loan| *loan = Loan::default());
        }
    }
    unplaced
}

impl State {
    /// Gives the caller a reference to a slice at any stage of its life.
    fn retain_slice(&mut self, slice: SliceId, shared: SharedSlice) {
        if self.data.may_borrow(slice) {
            return self.data.add_ref(slice);
        }
        let SharedSlice { plain_length, format, time, stored_id, class, length, digest, key } = shared;
        self.data.end_hold(stored_id);
        let parts = match self.data.garbage.remove(&stored_id) {
            Some(garbage) => garbage.servers.iter().collect(),
            None => vec![None; class.parts().into()],
        };
        let counter = self.data.next_slice_counter(&self.backups, &self.layout, slice.slot());
        let next = counter.max(slice.max(stored_id).counter() + 1);
        self.data.slice_counters.insert(slice.slot().get(), SliceCounter(next));
        let stored = SliceInfo::stored(stored_id, class, length, parts);
        let key = key.map(SliceSecret::Wrapped);
        self.make_live_since(&SliceInfo { digest, plain_length, format, key, ..stored }, time);
        if stored_id != slice {
            self.data.set_alias(slice, stored_id);
        }
    }
}
