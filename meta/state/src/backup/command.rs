//! The commands of backups, and their encoding. The parent module applies them.

use super::points::PointCommand;
use crate::fields;
use mooseng_core::id::SliceId;

/// A backup is named by the log index of its `Begin`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum BackupCommand {
    /// Holds the slices of the state at this entry. Aborts a running backup.
    Begin,
    /// The backup is durable under a temporary name. It can no longer be aborted.
    Confirm {
        index: u64,
    },
    /// The backup is durable under its name, so the oldest backup may be released.
    Complete {
        index: u64,
    },
    Abort {
        index: u64,
    },
    /// Releases one confirmed backup, or all.
    Release {
        index: Option<u64>,
    },
    /// The operator keeps a restored or recovered cluster, so it may delete parts.
    ConfirmGeneration {
        generation: u64,
    },
    /// Turns these held slices into garbage, unless a backup needs them.
    Free {
        slices: Vec<SliceId>,
    },
    Point(PointCommand),
}

fields!(enum BackupCommand {
    1 => Begin,
    2 => Confirm { index },
    3 => Complete { index },
    4 => Abort { index },
    5 => Release { index },
    6 => ConfirmGeneration { generation },
    7 => Free { slices },
    8 => Point(command),
});
