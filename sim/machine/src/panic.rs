//! Turns a panic into a value, so that a run can report it like any other failure.

use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind};

thread_local! {
    static CATCHING: Cell<bool> = const { Cell::new(false) };
    static MESSAGE: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs `work`. If it panics, prints nothing and returns the message with its place in the source.
pub fn catch<T>(work: impl FnOnce() -> T) -> Result<T, String> {
    static HOOK: std::sync::Once = std::sync::Once::new();
    HOOK.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            if !CATCHING.get() {
                return previous_hook(panic);
            }
            let place = panic.location().map(|location| format!("{}:{}", location.file(), location.line()));
            let text =
                format!("{} at {}", panic.payload_as_str().unwrap_or("a panic"), place.unwrap_or_default());
            MESSAGE.set(Some(text));
        }));
    });
    let was_catching = CATCHING.replace(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    CATCHING.set(was_catching);
    result.map_err(|_| MESSAGE.take().unwrap_or_else(|| "a panic without a message".to_owned()))
}
