//! Access control: what mounts and compaction workers may do. Pure.
//!
//! [`table`] is the replicated state, [`Gate`] checks a request against it, and [`Requester`] carries the caller's
//! tags to the gate and new proofs back. Requests of operators have no requester, and pass no gate.

mod confinement;
mod gate;
mod new_slices;
mod notes;
mod operations;
mod requester;
mod trash_tag;
mod views;

pub use gate::Gate;
pub use requester::Requester;
pub use views::{Separation, ViewAnswer, ViewQuery};
