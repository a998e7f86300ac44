//! Planted bugs and probes, which show that the simulator detects bugs and reaches rare paths.
//!
//! `plant!("name", right, wrong)` evaluates `right`, unless the simulation has activated the bug `name`.
//! `probe!("name")` counts hits of a rare path. Both exist only in development builds.
//! In a release build they compile to `right` and to nothing, and their names are not in the binary.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};

/// Whether this build contains planted bugs, probes and shrinkable limits.
pub const ENABLED: bool = cfg!(planted);

/// Names by their address and length, which compare faster than their text.
type Places = BTreeMap<(usize, usize), &'static str>;

thread_local! {
    static ACTIVE: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    /// Set once this thread has used `ACTIVE` or `PLACES`. Most threads never do.
    static IN_USE: Cell<bool> = const { Cell::new(false) };
    static REACHED: Cell<u64> = const { Cell::new(0) };
    static PLACES: RefCell<Option<Places>> = const { RefCell::new(None) };
    static PROBES: RefCell<BTreeMap<&'static str, u64>> = const { RefCell::new(BTreeMap::new()) };
    static NEW_PROBES: RefCell<Vec<&'static str>> = const { RefCell::new(Vec::new()) };
}

/// Activates exactly these planted bugs on this thread, and resets the hit count.
pub fn activate<'a>(names: impl IntoIterator<Item = &'a str>) {
    ACTIVE.set(names.into_iter().map(str::to_owned).collect());
    IN_USE.set(IN_USE.get() || ACTIVE.with_borrow(|active| !active.is_empty()));
    REACHED.set(0);
}

/// Runs `test` with one planted bug active.
pub fn with_bug<T>(name: &'static str, test: impl FnOnce() -> T) -> T {
    activate(Some(name));
    let result = test();
    activate(None);
    result
}

/// How often the active bugs were hit since their activation.
pub fn reached() -> u64 {
    REACHED.get()
}

/// Runs `test`, and returns the names of the planted bugs whose places it reached, active or not.
pub fn with_places<T>(test: impl FnOnce() -> T) -> (T, BTreeSet<&'static str>) {
    IN_USE.set(true);
    PLACES.set(Some(Places::new()));
    (test(), PLACES.take().expect("calls are not nested").into_values().collect())
}

/// Whether this bug is active. If so, counts a hit.
#[inline]
pub fn active(name: &'static str) -> bool {
    IN_USE.get() && reach(name)
}

#[cold]
fn reach(name: &'static str) -> bool {
    let key = (name.as_ptr().addr(), name.len());
    PLACES.with_borrow_mut(|places| places.as_mut().map(|places| places.insert(key, name)));
    let active = ACTIVE.with_borrow(|active| active.iter().any(|active| active == name));
    if active {
        REACHED.set(REACHED.get() + 1);
    }
    active
}

/// Counts a probe hit.
pub fn probe(name: &'static str) {
    PROBES.with_borrow_mut(|probes| {
        let count = probes.entry(name).or_default();
        *count += 1;
        if *count == 1 {
            NEW_PROBES.with_borrow_mut(|new| new.push(name));
        }
    });
}

/// Returns the probes that had their first hit since the last call.
pub fn take_new_probes() -> Vec<&'static str> {
    NEW_PROBES.take()
}

/// Returns and resets this thread's probe counts.
pub fn take_probes() -> BTreeMap<&'static str, u64> {
    NEW_PROBES.take();
    PROBES.take()
}

/// `plant!("vote-not-persisted", right, wrong)`: see the module.
#[cfg(planted)]
#[macro_export]
macro_rules! plant {
    ($name:literal, $right:expr, $wrong:expr) => {
        if $crate::plant::active($name) { $wrong } else { $right }
    };
}

/// `plant!("vote-not-persisted", right, wrong)`: see the module.
#[cfg(not(planted))]
#[macro_export]
macro_rules! plant {
    ($name:literal, $right:expr, $wrong:expr) => {{ $right }};
}

/// `probe!("snapshot installed while the journal rotates")`: see the module.
#[cfg(planted)]
#[macro_export]
macro_rules! probe {
    ($name:literal) => {
        $crate::plant::probe($name)
    };
}

/// `probe!("snapshot installed while the journal rotates")`: see the module.
#[cfg(not(planted))]
#[macro_export]
macro_rules! probe {
    ($name:literal) => {};
}
