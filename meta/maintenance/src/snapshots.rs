//! The decisions about snapshots: which undo records they need, and what differs between two of them.

mod ancestry;
mod answers;
mod sweep;

#[cfg(test)]
mod tests;

pub use ancestry::Ancestry;
pub use answers::{ANSWER_BYTES_MAX, answer_all};
pub use sweep::{Case, SweepPlan};
