//! Access control: what mounts and compaction workers may do. Pure.
//!
//! [`table`] is the replicated state, [`Gate`] checks a request against it, and [`Requester`] carries the caller's
//! tags to the gate and new proofs back. Requests of operators have no requester, and pass no gate.

mod gate;
mod operations;
pub(crate) mod reach;
mod requester;
mod table;

pub(crate) use gate::Gate;
pub use reach::REACH_LIFETIME;
pub use requester::Requester;
pub use table::{AccessKeys, EXPORTS_MAX, ExportCommand, ExportCopy};
pub(crate) use table::{ExportRecord, apply, owner_of};
