//! Counts the records that this thread visits, so that the simulator can limit the work between two awaits.
//! A release build counts nothing.

use crate::plant;
use std::cell::Cell;

thread_local! {
    static VISITS: Cell<u64> = const { Cell::new(0) };
}

#[inline(always)]
pub fn add(records: usize) {
    if plant::ENABLED {
        VISITS.set(VISITS.get() + records as u64);
    }
}

/// Returns the count, and resets it.
pub fn take() -> u64 {
    VISITS.take()
}

/// Runs work that is no part of the product, such as that of an oracle.
pub fn uncounted<T>(work: impl FnOnce() -> T) -> T {
    let before = VISITS.get();
    let result = work();
    VISITS.set(before);
    result
}
