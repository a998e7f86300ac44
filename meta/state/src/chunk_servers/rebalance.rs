//! The operator's last order to rebalance the chunk servers, and how it ended. [`mooseng_meta_maintenance::repair`] acts on it.

use crate::State;
use crate::command::{RebalanceChange, Reply};
use crate::store::record::{Reader, Sink, StateRecord};
use mooseng_core::namespace::Refusal;
use mooseng_core::plant;
use mooseng_net::proto::log::RebalanceOrder;
use std::ops::RangeInclusive;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RebalancePhase {
    Running = 0,
    /// The operator has stopped it.
    Stopped = 1,
    /// It has ended within the threshold.
    Balanced = 2,
    /// It has ended outside the threshold, because no part could move.
    Blocked = 3,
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

impl Rebalance {
    pub const THRESHOLDS_PERCENT: RangeInclusive<u32> = 1..=100;
}

impl State {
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

    pub(crate) fn apply_rebalance(&mut self, change: RebalanceChange) -> Reply {
        let record = match (change, self.running_rebalance()) {
            (RebalanceChange::Start { threshold_percent }, _) => {
                if !Rebalance::THRESHOLDS_PERCENT.contains(&threshold_percent) {
                    return Reply::Refused(Refusal::Invalid);
                }
                Rebalance { started: self.applied(), threshold_percent, phase: RebalancePhase::Running }
            }
            (RebalanceChange::Copy(order @ RebalanceOrder { started, threshold_percent, is_stopped }), _) => {
                if started == 0 || !Rebalance::THRESHOLDS_PERCENT.contains(&threshold_percent) {
                    return Reply::Refused(Refusal::Invalid);
                }
                if !self.lacks_rebalance_order(order) {
                    return Reply::Refused(Refusal::Conflict);
                }
                let phase = if is_stopped { RebalancePhase::Stopped } else { RebalancePhase::Running };
                Rebalance { started, threshold_percent, phase }
            }
            (RebalanceChange::Stop, None) => match self.rebalance() {
                // Other groups may still be moving parts.
                Some(ended) => Rebalance { phase: RebalancePhase::Stopped, ..ended },
                None => return Reply::Done,
            },
            (RebalanceChange::Stop, Some(running)) => {
                plant!(
                    "rebalance-not-stopped",
                    Rebalance { phase: RebalancePhase::Stopped, ..running },
                    running
                )
            }
            (RebalanceChange::Finish { started, is_balanced }, Some(running))
                if running.started == started =>
            {
                let phase = if is_balanced { RebalancePhase::Balanced } else { RebalancePhase::Blocked };
                Rebalance { phase, ..running }
            }
            (RebalanceChange::Finish { .. }, _) => return Reply::Refused(Refusal::Conflict),
        };
        self.rebalance.insert((), record);
        Reply::Done
    }
}

impl StateRecord for Rebalance {
    type Key = ();
    const TABLE: u8 = 105;

    fn put<S: Sink>(&self, (): &(), sink: &mut S) {
        sink.u64(self.started);
        sink.u32(self.threshold_percent);
        sink.u8(self.phase as u8);
    }

    fn take(reader: &mut Reader<'_>) -> Result<((), Self), &'static str> {
        use RebalancePhase::{Balanced, Blocked, Running, Stopped};
        let started = reader.count("start of a rebalance")?;
        let threshold_percent = reader.u32("threshold of a rebalance")?;
        if !Self::THRESHOLDS_PERCENT.contains(&threshold_percent) {
            return Err("threshold of a rebalance");
        }
        let number = reader.u8("phase of a rebalance")?;
        let phase = [Running, Stopped, Balanced, Blocked].into_iter().find(|phase| *phase as u8 == number);
        Ok(((), Self { started, threshold_percent, phase: phase.ok_or("phase of a rebalance")? }))
    }
}
