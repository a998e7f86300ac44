//! State changes that the logic reports to its environment. The daemons turn them into logs and metrics; the
//! simulator feeds them to its trace and oracles. Reporting never blocks and never affects behaviour.

use crate::id::{GroupId, InodeId, ReplicaId, SessionId};
use crate::time::Stamp;
use std::time::Duration;

/// The reason for the one fence that is no fault.
pub const REPLICA_REMOVED: &str = "the group has removed this replica";

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Event {
    /// A replica recovered this state at startup. If `waits`, it stays non-voting until its group confirms
    /// that it lost no acknowledged entry.
    Recovered {
        group: GroupId,
        replica: ReplicaId,
        term: u64,
        /// The candidate it voted for in this term.
        vote: Option<ReplicaId>,
        last: u64,
        applied: u64,
        waits: bool,
    },
    /// A recovering replica may vote again. If `vouched`, the group confirmed that it lost nothing. Otherwise
    /// too many replicas had uncertain log tails to confirm that.
    Cleared {
        group: GroupId,
        replica: ReplicaId,
        end: u64,
        vouched: bool,
    },
    Elected {
        group: GroupId,
        replica: ReplicaId,
        term: u64,
    },
    SteppedDown {
        group: GroupId,
        replica: ReplicaId,
        term: u64,
    },
    /// The replica is sending its vote for a term, possibly for itself. The vote must survive a crash.
    Voted {
        group: GroupId,
        replica: ReplicaId,
        term: u64,
        candidate: ReplicaId,
    },
    /// The replica is acknowledging the log up to `index` to the leader. These entries must survive a crash.
    Acknowledged {
        group: GroupId,
        replica: ReplicaId,
        term: u64,
        leader: ReplicaId,
        index: u64,
    },
    /// The leader counted a quorum for the log up to `index`. `counted` is the term of that entry.
    Committed {
        group: GroupId,
        replica: ReplicaId,
        term: u64,
        index: u64,
        counted: u64,
    },
    /// The leader started a leadership transfer and gave up its lease.
    HandingOver {
        group: GroupId,
        replica: ReplicaId,
        term: u64,
        target: ReplicaId,
    },
    /// The replica applied an entry, which resulted in this state hash. `request` is the session and sequence
    /// number of the mutation that took effect, if any; it is `None` for a deduplicated retry.
    Applied {
        group: GroupId,
        replica: ReplicaId,
        index: u64,
        term: u64,
        hash: u128,
        request: Option<(SessionId, u64)>,
        /// The entry's timestamp. Raft's own entries have none.
        stamp: Option<Stamp>,
    },
    /// The replica holds the leader lease now, and would serve reads under it.
    LeaseRead {
        group: GroupId,
        replica: ReplicaId,
        term: u64,
        applied: u64,
    },
    SnapshotTaken {
        group: GroupId,
        replica: ReplicaId,
        index: u64,
        hash: u128,
    },
    SnapshotInstalled {
        group: GroupId,
        replica: ReplicaId,
        index: u64,
        hash: u128,
    },
    /// The replica could not fetch an offered snapshot. It waits for the leader's next offer.
    SnapshotFetchFailed {
        group: GroupId,
        replica: ReplicaId,
        index: u64,
        why: String,
    },
    /// This replica's current view of the group's membership.
    Members {
        group: GroupId,
        replica: ReplicaId,
        voters: Vec<ReplicaId>,
        learners: Vec<ReplicaId>,
    },
    /// The replica stopped participating because its synced state is missing, stale or corrupt.
    Fenced {
        group: GroupId,
        replica: ReplicaId,
        reason: String,
    },
    /// A session ended at this log index, and its resources were released.
    SessionEnded {
        group: GroupId,
        replica: ReplicaId,
        index: u64,
        session: SessionId,
    },
    /// A mount dropped a write set. Each open handle of the file gets the error.
    WriteBackFailed {
        file: InodeId,
        /// `None`: its writes have not returned yet, or it continues a set that was dropped.
        loss: Option<LossCause>,
        why: String,
    },
    /// The replica's disk became too full for the namespace to grow (`short`), or recovered from that.
    DiskSpace {
        group: GroupId,
        replica: ReplicaId,
        short: bool,
        /// Free space, and how much of it is reserved for snapshots and the journal.
        free_bytes: u64,
        reserved_bytes: u64,
    },
    /// The server's disk has made no progress for 10 s (`is_stalled`), or answers again.
    DiskStalled {
        is_stalled: bool,
    },
    /// The leader delays or refuses a request, because the memory for file maps has no space for its extents.
    MapsFull {
        session: SessionId,
        sequence: u64,
        /// The memory in use, in extents. Extents that pack badly count as several.
        extents: u64,
    },
    /// A free-form log line about a routine step.
    Info(String),
    /// A free-form warning for the operator.
    Note(String),
}

/// Why a mount dropped buffered data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LossCause {
    /// The file changed after the mount lost its write lease.
    Fenced,
    /// The file no longer exists.
    Removed,
    /// The data would exceed the quota of a directory.
    OverQuota,
    /// The mount stopped retrying after this time.
    GaveUp(Duration),
    /// Any other error. This is a defect.
    Unexpected,
}
