//! Measures operations, and explains the slow ones. Nothing here affects behaviour.
//!
//! A [`Span`] covers one operation. The calls that it makes add themselves to its [`Trace`], each with the times that
//! the server reports. The [`Recorder`] of the [`Env`](crate::env::Env) keeps histograms, and the stages of the
//! slowest operations. All times come from the clock of the `Env`, and no two clocks are compared.

mod explain;
mod histogram;
mod recorder;
mod span;
mod trace;

pub use explain::{SlowOperation, Wait};
pub use histogram::Histogram;
pub use recorder::{Activity, Counter, Family, Recorder, SlotUse};
pub use span::{CallHandle, CallSpan, Entered, Span};
pub use trace::{Callee, Peer, ServerTimes, Stage, Trace, TraceId};

use std::time::Duration;

/// Saturates after 584 years.
pub fn nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}
