//! The commands that label, drain, maintain and retire a chunk server, and their encoding.

use crate::Maintenance;
use mooseng_core::id::ServerId;
use mooseng_core::label::Labels;
use mooseng_core::setting::Drain;
use mooseng_net::convert::{self, Malformed, count, required};
use mooseng_net::proto::drain::DrainMode;
use mooseng_net::proto::log::server_mode_command::Change;
use mooseng_net::proto::log::{MaintenanceCountdown, NoopCommand, ServerModeCommand};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ModeChange {
    /// Replaces the operator's labels.
    Label(Labels),
    Drain(Drain),
    /// Starts a maintenance period, in place of an earlier one. 0 ends it.
    Maintain {
        duration_ms: u64,
    },
    /// Shortens the maintenance period to `left_ms`, if it still counts from the log index `since`.
    CountDown(Maintenance),
    /// Retires a draining server. The leader found that safe in the state at the log index `checked`. Refused if the
    /// server has got a part since, or another one was retired.
    Retire {
        checked: u64,
    },
    RetireByForce,
    /// Refuses new parts on the server, while all groups are checked for its retirement. `since` is the log index of
    /// the root group's own `Seal`, in which it is 0.
    Seal {
        since: u64,
    },
    /// Ends a seal that began at or before this log index of the root group. A `Retire` that relies on it fails.
    Unseal {
        map_index: u64,
    },
}

impl ModeChange {
    pub(crate) fn encode(self, server: ServerId) -> ServerModeCommand {
        let change = match self {
            Self::Label(labels) => Change::Labels(labels.to_string()),
            Self::Drain(drain) => Change::Drain(DrainMode::from(drain).into()),
            Self::Maintain { duration_ms } => Change::MaintainMs(duration_ms),
            Self::CountDown(Maintenance { since, left_ms }) => {
                Change::CountDown(MaintenanceCountdown { since, left_ms })
            }
            Self::Retire { checked } => Change::RetireChecked(checked),
            Self::RetireByForce => Change::RetireByForce(NoopCommand {}),
            Self::Seal { since } => Change::SealSince(since),
            Self::Unseal { map_index } => Change::UnsealMapIndex(map_index),
        };
        ServerModeCommand { server: server.0, change: Some(change) }
    }

    pub(crate) fn decode(command: ServerModeCommand) -> Result<(ServerId, Self), Malformed> {
        let change = match required("server_mode.change", command.change)? {
            Change::Labels(text) => Self::Label(required("server_mode.labels", text.parse().ok())?),
            Change::Drain(raw) => Self::Drain(convert::drain("server_mode.drain", raw)?),
            Change::MaintainMs(duration_ms) => Self::Maintain { duration_ms },
            Change::CountDown(MaintenanceCountdown { since, left_ms }) => {
                Self::CountDown(Maintenance { since, left_ms })
            }
            Change::RetireChecked(checked) => Self::Retire { checked },
            Change::RetireByForce(NoopCommand {}) => Self::RetireByForce,
            Change::SealSince(since) => Self::Seal { since },
            Change::UnsealMapIndex(map_index) => Self::Unseal { map_index },
        };
        Ok((ServerId(count("server_mode.server", command.server)?), change))
    }
}
