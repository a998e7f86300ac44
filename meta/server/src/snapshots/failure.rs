//! Why an attempt at a snapshot has failed.

use mooseng_core::fields;
use mooseng_core::id::GroupId;
use mooseng_meta_raft::handle::Denied;
use mooseng_meta_state::snapshots::{ROOT_SNAPSHOTS_MAX, SNAPSHOTS_MAX};
use mooseng_net::proto::history::SnapshotRefusal;
use mooseng_net::rpc::{Code, Status};

/// Each displays as one line for an operator.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// Another attempt may succeed.
    #[error("{0}")]
    Delayed(String),
    #[error("{0}")]
    NoSpace(String),
    #[error("{0}")]
    Invalid(String),
    #[error("path: no such directory; name a directory of the cluster, without the mount point")]
    NoDirectory,
    #[error("name: the directory already has a snapshot of this name; choose another, or remove that one")]
    NameTaken,
    #[error(
        "path: the directory has {} snapshots; remove some with `mooseng snapshot rm`",
        ROOT_SNAPSHOTS_MAX
    )]
    RootFull,
    #[error("the cluster has {} snapshots; remove some with `mooseng snapshot rm`", SNAPSHOTS_MAX)]
    ClusterFull,
    #[error("the snapshot was taken, and has been removed since; a new request needs another nonce")]
    Removed,
}

fields!(enum Failure {
    1 => Delayed(why),
    2 => NoSpace(why),
    3 => Invalid(why),
    4 => NoDirectory,
    5 => NameTaken,
    6 => RootFull,
    7 => ClusterFull,
    8 => Removed,
});

impl Failure {
    pub(super) fn refusal(&self) -> SnapshotRefusal {
        match self {
            Self::Delayed(_) => SnapshotRefusal::Unspecified,
            Self::NoSpace(_) => SnapshotRefusal::NoSpace,
            Self::Invalid(_) => SnapshotRefusal::Invalid,
            Self::NoDirectory => SnapshotRefusal::NoDirectory,
            Self::Removed => SnapshotRefusal::NoSnapshot,
            Self::NameTaken => SnapshotRefusal::NameTaken,
            Self::RootFull | Self::ClusterFull => SnapshotRefusal::TooMany,
        }
    }

    pub(crate) fn in_group(self, group: GroupId) -> Self {
        match self {
            Self::Delayed(why) => Self::Delayed(format!("group {}: {why}", group.0)),
            other => other,
        }
    }
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        match status.code {
            Code::NoSpace => Self::NoSpace(status.message),
            Code::Invalid => Self::Invalid(status.message),
            _ => Self::Delayed(status.message),
        }
    }
}

impl From<Denied> for Failure {
    fn from(denied: Denied) -> Self {
        Status::from(denied).into()
    }
}
