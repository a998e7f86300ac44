//! The commands of backups, and their encoding. The parent module applies them.

use super::points::PointCommand;
use crate::Field;
use bytes::Bytes;
use mooseng_core::id::SliceId;
use mooseng_net::convert::{Malformed, slice};
use mooseng_net::proto::backup::{self as proto, BackupStep};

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

impl From<&BackupCommand> for proto::BackupCommand {
    fn from(command: &BackupCommand) -> Self {
        let (step, index, slices) = match command {
            BackupCommand::Begin => (BackupStep::Begin, 0, &[][..]),
            BackupCommand::Confirm { index } => (BackupStep::Confirm, *index, &[][..]),
            BackupCommand::Complete { index } => (BackupStep::Complete, *index, &[][..]),
            BackupCommand::Abort { index } => (BackupStep::Abort, *index, &[][..]),
            BackupCommand::Release { index } => (BackupStep::Release, index.unwrap_or(0), &[][..]),
            BackupCommand::ConfirmGeneration { generation } => {
                (BackupStep::ConfirmGeneration, *generation, &[][..])
            }
            BackupCommand::Free { slices } => (BackupStep::Free, 0, &slices[..]),
            BackupCommand::Point(step) => {
                return Self { step: BackupStep::Point as i32, point: step.to_bytes(), ..Self::default() };
            }
        };
        let slices = slices.iter().map(|slice| slice.raw()).collect();
        Self { step: step as i32, index, slices, point: Bytes::new() }
    }
}

impl TryFrom<proto::BackupCommand> for BackupCommand {
    type Error = Malformed;

    fn try_from(command: proto::BackupCommand) -> Result<Self, Malformed> {
        let index = command.index;
        Ok(match command.step() {
            BackupStep::Begin => Self::Begin,
            BackupStep::Confirm => Self::Confirm { index },
            BackupStep::Complete => Self::Complete { index },
            BackupStep::Abort => Self::Abort { index },
            BackupStep::Release => Self::Release { index: (index != 0).then_some(index) },
            BackupStep::ConfirmGeneration => Self::ConfirmGeneration { generation: index },
            BackupStep::Free => {
                let slices = command.slices.into_iter().map(|raw| slice("backup.slices", raw));
                Self::Free { slices: slices.collect::<Result<_, _>>()? }
            }
            BackupStep::Point => {
                let step = PointCommand::from_bytes(&command.point);
                Self::Point(
                    step.map_err(|_| Malformed::new("backup.point", "is no step of a restore point"))?,
                )
            }
            BackupStep::Unspecified => return Err(Malformed::new("backup.step", "missing or unknown")),
        })
    }
}
