//! Limits that the simulator may shrink, because a short run never reaches their real values.
//!
//! `limit!(PAGES_MAX, 2)` evaluates to `PAGES_MAX`, or to 2 in a run that shrinks this limit. The small value must be
//! just as correct, if slower. In a release build, the macro compiles to the real value.

use crate::random;
use std::cell::Cell;

thread_local! {
    static SHRUNK: Cell<(u64, u32)> = const { Cell::new((0, 0)) };
    static CHOSEN: Cell<&'static str> = const { Cell::new("") };
}

/// Shrinks a share of all limits on this thread. The seed and a limit's name decide whether it is among them.
pub fn shrink(seed: u64, share_ppm: u32) {
    SHRUNK.set((seed, share_ppm));
    CHOSEN.set("");
}

/// Also shrinks the limit of this name, until the next call of [`shrink`].
pub fn also_shrink(name: &'static str) {
    CHOSEN.set(name);
}

pub fn is_small(name: &str) -> bool {
    let (seed, share_ppm) = SHRUNK.get();
    CHOSEN.get() == name
        || (share_ppm > 0 && random::once(seed, name, 0, 0) % 1_000_000 < u64::from(share_ppm))
}

/// `limit!(PAGES_MAX, 2)`: see the module.
#[cfg(planted)]
#[macro_export]
macro_rules! limit {
    ($real:expr, $small:expr) => {
        if $crate::limit::is_small(stringify!($real)) { $small } else { $real }
    };
}

/// `limit!(PAGES_MAX, 2)`: see the module.
#[cfg(not(planted))]
#[macro_export]
macro_rules! limit {
    ($real:expr, $small:expr) => {
        $real
    };
}
