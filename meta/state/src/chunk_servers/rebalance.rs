//! The operator's last order to rebalance the chunk servers, and how it ended. [`mooseng_meta_maintenance::repair`] acts on it.

use crate::command::RebalanceChange;
use crate::{Disks, Result, Scalars, fields};
use mooseng_core::codec::COUNT_MAX;
use mooseng_core::namespace::Refusal;
use mooseng_core::plant;
use mooseng_meta_store::keyed_records;
use std::ops::RangeInclusive;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RebalancePhase {
    Running,
    /// The operator has stopped it.
    Stopped,
    /// It has ended within the threshold.
    Balanced,
    /// It has ended outside the threshold, because no part could move.
    Blocked,
}

/// The only record of its table.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Rebalance {
    /// The index of its start in the root group's log.
    pub started: u64,
    /// By how much one server may be fuller than another, relative to that other one.
    pub threshold_percent: u32,
    pub phase: RebalancePhase,
}

/// The operator's last order, as the other groups copy it from the root group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RebalanceOrder {
    /// The index of its start in the root group's log.
    pub started: u64,
    pub threshold_percent: u32,
    pub is_stopped: bool,
}

fields!(struct RebalanceOrder { started, threshold_percent, is_stopped });
fields!(enum RebalancePhase { 1 => Running, 2 => Stopped, 3 => Balanced, 4 => Blocked, });
fields!(struct Rebalance { started, threshold_percent, phase }
    where |record| record.started <= COUNT_MAX && Rebalance::THRESHOLDS_PERCENT.contains(&record.threshold_percent));
keyed_records! { 105 => Rebalance: (), }

impl Rebalance {
    pub const THRESHOLDS_PERCENT: RangeInclusive<u32> = 1..=100;
}

impl Disks {
    /// The current or last rebalance.
    pub fn rebalance(&self) -> Option<Rebalance> {
        self.rebalance.get(&()).copied()
    }

    pub fn running_rebalance(&self) -> Option<Rebalance> {
        self.rebalance().filter(|rebalance| rebalance.phase == RebalancePhase::Running)
    }

    pub fn rebalance_order(&self) -> Option<RebalanceOrder> {
        let Rebalance { started, threshold_percent, phase } = self.rebalance()?;
        Some(RebalanceOrder { started, threshold_percent, is_stopped: phase == RebalancePhase::Stopped })
    }

    pub fn lacks_rebalance_order(&self, order: RebalanceOrder) -> bool {
        self.rebalance_order()
            .is_none_or(|own| (own.started, own.is_stopped) < (order.started, order.is_stopped))
    }

    pub(crate) fn apply_rebalance(&mut self, scalars: &Scalars, change: RebalanceChange) -> Result<()> {
        let record = match (change, self.running_rebalance()) {
            (RebalanceChange::Start { threshold_percent }, _) => {
                if !Rebalance::THRESHOLDS_PERCENT.contains(&threshold_percent) {
                    return Err(Refusal::Invalid);
                }
                Rebalance { started: scalars.applied, threshold_percent, phase: RebalancePhase::Running }
            }
            (RebalanceChange::Copy(order @ RebalanceOrder { started, threshold_percent, is_stopped }), _) => {
                if started == 0 || !Rebalance::THRESHOLDS_PERCENT.contains(&threshold_percent) {
                    return Err(Refusal::Invalid);
                }
                if !self.lacks_rebalance_order(order) {
                    return Err(Refusal::Conflict);
                }
                let phase = if is_stopped { RebalancePhase::Stopped } else { RebalancePhase::Running };
                Rebalance { started, threshold_percent, phase }
            }
            (RebalanceChange::Stop, None) => match self.rebalance() {
                // Other groups may still be moving parts.
                Some(ended) => Rebalance { phase: RebalancePhase::Stopped, ..ended },
                None => return Ok(()),
            },
            (RebalanceChange::Stop, Some(running)) => {
                let stopped = Rebalance { phase: RebalancePhase::Stopped, ..running };
                plant!("rebalance-not-stopped", stopped, running)
            }
            (RebalanceChange::Finish { started, is_balanced }, Some(running))
                if running.started == started =>
            {
                let phase = if is_balanced { RebalancePhase::Balanced } else { RebalancePhase::Blocked };
                Rebalance { phase, ..running }
            }
            (RebalanceChange::Finish { .. }, _) => return Err(Refusal::Conflict),
        };
        self.rebalance.insert((), record);
        Ok(())
    }
}
