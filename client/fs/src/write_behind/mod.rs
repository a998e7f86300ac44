//! Write-behind: a mount answers changes in its delegated directories from its cache, and commits them in batches.
//!
//! ```text
//!   call -> predict from the cache -> edit the cache, queue the change -> return
//!           (anything else: flush the queue, then ask the leader)
//! ```
//!
//! This module is pure, and its state is under the cache's lock. `mount/write_behind.rs` and `mount/sender.rs` drive it.

mod demand;
mod dirty;
mod mount_state;
mod queue;

pub(crate) use mount_state::{Exclusion, MountState};
pub(crate) use queue::{Chores, Flight, Loss, MkdirReply, Next, Queue};

use mooseng_core::delegation::LocalChange;
use mooseng_core::id::{GroupId, InodeId, SessionId};
use mooseng_core::namespace::rules::Prediction;
use mooseng_core::namespace::{Name, Query, Refusal};
use std::fmt;
use std::sync::Arc;

/// Where a mount asks for directory delegations.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum WriteBehind {
    #[default]
    Off,
    /// Everywhere but in `strong` volumes.
    On,
    Forced,
}

/// Why a mount has dropped a queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LossCause {
    /// The delegations were revoked, or a directory is out of the export's reach.
    Stale,
    SessionLost,
    Refused(Refusal),
    Failed,
}

/// Numbers count a mount's local changes in a group from 1, across sessions. A mkdir has none.
#[derive(Clone, Debug)]
pub enum QueueEvent {
    Queued {
        session: SessionId,
        group: GroupId,
        number: u64,
        change: Box<LocalChange>,
        prediction: Box<Prediction>,
    },
    Committed {
        group: GroupId,
        through: u64,
    },
    /// If the outcome of the last batch is unknown, a prefix of these changes may be applied.
    Lost {
        group: GroupId,
        first: u64,
        last: u64,
        cause: LossCause,
        names: Vec<(InodeId, Name)>,
        inodes: Vec<InodeId>,
    },
}

pub type QueueObserver = Arc<dyn Fn(&QueueEvent) + Send + Sync>;

/// The first two numbers are current, and the others are totals.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WriteBehindStats {
    pub delegations: u64,
    pub queued: u64,
    pub local_changes: u64,
    pub batches: u64,
    pub recalls: u64,
    pub lost_changes: u64,
}

/// Why a change is not local.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Obstacle {
    /// Only the leader can make it.
    Synchronous,
    NotHeld(Vec<InodeId>),
    /// The directory has too few ids or too little credit, or the tenure too little budget.
    Shortage(InodeId),
    /// The cache lacks the answer to this query.
    Missing(Query),
    QueueFull,
}

impl fmt::Display for LossCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stale => {
                f.write_str("the leader has revoked the delegations, or a directory has left the export")
            }
            Self::SessionLost => f.write_str("the session has ended"),
            Self::Refused(refusal) => write!(f, "the leader has refused a change: {refusal}"),
            Self::Failed => f.write_str("the metadata service has rejected the request"),
        }
    }
}
