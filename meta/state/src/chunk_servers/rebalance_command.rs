//! The commands that start and end a rebalance, and their encoding.

use crate::Rebalance;
use mooseng_net::convert::{Malformed, required};
use mooseng_net::proto::admin::SetRebalanceRequest;
use mooseng_net::proto::log::rebalance_command::Change;
use mooseng_net::proto::log::{NoopCommand, RebalanceCommand, RebalanceFinish, RebalanceOrder};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RebalanceChange {
    /// Starts a rebalance, in place of one that is running.
    Start { threshold_percent: u32 },
    /// Stops the rebalance, if one is running.
    Stop,
    /// The leader ends the rebalance that started at this log index. Refused unless that one is still running.
    Finish { started: u64, is_balanced: bool },
    /// Copies the root group's order. Refused unless it is news to this group.
    Copy(RebalanceOrder),
}

impl RebalanceChange {
    pub(crate) fn encode(self) -> RebalanceCommand {
        let change = match self {
            Self::Start { threshold_percent } => Change::StartThresholdPercent(threshold_percent),
            Self::Copy(order) => Change::Copy(order),
            Self::Stop => Change::Stop(NoopCommand {}),
            Self::Finish { started, is_balanced } => Change::Finish(RebalanceFinish { started, is_balanced }),
        };
        RebalanceCommand { change: Some(change) }
    }

    pub(crate) fn decode(command: RebalanceCommand) -> Result<Self, Malformed> {
        Ok(match required("rebalance.change", command.change)? {
            Change::StartThresholdPercent(threshold_percent) => Self::Start { threshold_percent },
            Change::Copy(order) => Self::Copy(order),
            Change::Stop(NoopCommand {}) => Self::Stop,
            Change::Finish(RebalanceFinish { started, is_balanced }) => Self::Finish { started, is_balanced },
        })
    }
}

impl TryFrom<SetRebalanceRequest> for RebalanceChange {
    type Error = Malformed;

    fn try_from(request: SetRebalanceRequest) -> Result<Self, Malformed> {
        match request.threshold_percent {
            None => Ok(Self::Stop),
            Some(threshold_percent) if Rebalance::THRESHOLDS_PERCENT.contains(&threshold_percent) => {
                Ok(Self::Start { threshold_percent })
            }
            Some(_) => Err(Malformed::new("threshold_percent", "use a number from 1 to 100")),
        }
    }
}
