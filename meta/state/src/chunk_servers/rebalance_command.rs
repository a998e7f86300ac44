//! The commands that start and end a rebalance, and their encoding.

use super::rebalance::RebalanceOrder;
use crate::{Rebalance, fields};
use mooseng_net::convert::Malformed;
use mooseng_net::proto::admin::SetRebalanceRequest;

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

fields!(enum RebalanceChange {
    1 => Start { threshold_percent },
    2 => Stop,
    3 => Finish { started, is_balanced },
    4 => Copy(order),
});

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
