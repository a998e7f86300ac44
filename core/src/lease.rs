//! What a client and the leader of its metadata group say to each other about leases.

use crate::id::InodeId;
use std::collections::BTreeMap;

/// The most leases that a client may claim from the leader that follows the one who granted them.
pub const CLAIMS_MAX: usize = 4_096;

/// A client's request for the recalls of its leases. The leader answers it when there is one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Poll {
    pub epoch: u64,
    /// The last recall that the client has dealt with.
    pub acknowledged: u64,
    /// How many changes the client has given up. It caches nothing that a later one may change.
    pub given_up: u64,
    /// The client was told of the recalls up to `told`. Of those that it has not acknowledged, it has dealt with the
    /// ones on these inodes.
    pub told: u64,
    pub returned: Vec<InodeId>,
    /// Leases that an earlier leader granted, and that have not run out. Each with the log index since which the client
    /// has held it without a break; `u64::MAX` if that is not known.
    pub claims: Option<BTreeMap<InodeId, u64>>,
}
