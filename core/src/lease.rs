//! Lease messages between a client and the leader of its metadata group.

use crate::id::InodeId;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time to answer a recall does not run while a write-back moves through a full link. This bounds that pause.
pub const STORING_MAX: Duration = Duration::from_secs(300);
/// Max leases that a client may reclaim after a leader change.
pub const CLAIMS_MAX: usize = 4_096;
/// Max leases that a client offers back in one poll.
pub const UNUSED_MAX: usize = 1_024;

/// A client's long poll for lease recalls. The leader replies when it has a recall.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Poll {
    pub epoch: u64,
    /// The last recall that the client has processed.
    pub acknowledged: u64,
    /// Number of mutations that the client has abandoned. It caches nothing that a later one may change.
    pub given_up: u64,
    /// The last recall that the client received. Of the unacknowledged recalls, it has processed those on the
    /// inodes in `returned`.
    pub received: u64,
    pub returned: Vec<InodeId>,
    /// Recalled files of volumes whose pages are gone. Only their write-back delays the return.
    pub flushing: Vec<InodeId>,
    /// The last [`crate::delegation::TenureStatus::flush`] that the client has completed.
    pub flushed: u64,
    /// The client's write-back moves through a full link. See [`STORING_MAX`].
    pub is_storing: bool,
    /// Inodes that the client no longer caches. The leader recalls their leases, and replies at once.
    pub unused: Vec<InodeId>,
    /// Unexpired leases from an earlier leader. Each has the log index since which the client has held it
    /// continuously, or `u64::MAX` if unknown.
    pub claims: Option<BTreeMap<InodeId, u64>>,
}
