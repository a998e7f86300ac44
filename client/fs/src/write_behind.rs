//! Write-behind: a mount answers changes in its delegated directories from its cache, and commits them in batches.
//!
//! ```text
//!   call -> predict from the cache -> edit the cache, queue the change -> return
//!           (anything else: flush the queue, then ask the leader)
//! ```
//!
//! If the delegations end first, the mount commits the queue *late*, as ordinary changes: see `replay.rs`.
//!
//! This module is pure, and its state is under the cache's lock. `mount/write_behind.rs` and `mount/sender.rs` drive it.

mod demand;
mod dirty;
mod mount_state;
mod queue;
mod replay;

pub(crate) use mount_state::{Exclusion, MountState};
pub(crate) use queue::{Chores, Flight, Next, Queue};
pub use replay::{Entry, Loss, SavedFile};
pub(crate) use replay::{LateChange, Replay};

use mooseng_core::delegation::LocalChange;
use mooseng_core::id::{GroupId, InodeId, SessionId};
use mooseng_core::namespace::rules::Prediction;
use mooseng_core::namespace::{Query, Refusal};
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

/// Why a batch has failed, or a change is lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum QueueError {
    #[error("the leader has revoked the delegations")]
    Revoked,
    #[error("the session has ended")]
    SessionLost,
    #[error("the leader has refused a change: {0}")]
    Refused(Refusal),
    /// The upload for an append has failed, or the leader does not accept its slices.
    #[error("the chunk servers have not stored a file's data")]
    NotStored,
    /// An earlier change is lost.
    #[error("it depends on a change that is lost")]
    Dependent,
    #[error("the file system is unmounted")]
    Unmounted,
    #[error("the metadata service has rejected the request")]
    Failed,
}

/// Does a call open the file that it creates?
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Opens {
    No,
    /// It would also have opened an existing file.
    Any,
    /// It has O_EXCL.
    New,
}

/// Numbers count a mount's local changes in a group from 1, across sessions.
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
    /// The tenure has ended, and the mount begins to commit these changes late. `Committed` ends that.
    Late {
        group: GroupId,
        count: usize,
        cause: QueueError,
    },
    Lost {
        group: GroupId,
        loss: Box<Loss>,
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
    pub late_changes: u64,
    /// Including the files in lost+found.
    pub lost_changes: u64,
}

/// Why a change is not local.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Obstacle {
    /// Only the leader can make it.
    Synchronous,
    NotHeld(Vec<InodeId>),
    /// The directory has too few ids or too little credit, or the tenure too little budget. Or it may have
    /// left the export.
    Shortage(InodeId),
    /// The cache lacks the answer to this query.
    Missing(Query),
    QueueFull,
}
