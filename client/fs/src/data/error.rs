//! Errors from reading or writing slices.

use mooseng_core::id::SliceId;
use mooseng_core::namespace::Refusal;

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum DataError {
    /// Too few parts are left. Fetch a newer map; if it names no other locations, the data are lost.
    #[error("slice {slice} is lost: {what}")]
    Lost { slice: SliceId, what: String },
    /// The leader issues no capability.
    #[error("slice {slice}: {refusal}")]
    Refused { slice: SliceId, refusal: Refusal },
    /// Too few servers are alive and have free space.
    #[error("slice {slice} cannot be placed: {what}")]
    NoSpace { slice: SliceId, what: String },
    /// The required servers did not reply in time. A retry may succeed.
    #[error("slice {slice}: the chunk servers timed out: {what}")]
    TimedOut { slice: SliceId, what: String },
}
