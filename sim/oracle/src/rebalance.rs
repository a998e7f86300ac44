//! G9: a rebalance runs only by order and after all repairs, makes only moves that help and cost no redundancy, and
//! ends when its work is done, but not before.
//!
//! The oracle gets the leader's knowledge in each round, and adds up the parts on each server itself.

use super::drains::in_rack;
use super::repair_order::PlannedRound;
use crate::{Fact, Observation, Oracle, Promise, Violation};
use mooseng_core::event::Event;
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::{PartId, ServerId, SliceId};
use mooseng_core::label::{DiskKind, Labels};
use mooseng_meta_maintenance::registry::ServerLiveness;
use mooseng_meta_maintenance::repair::Reason;
use mooseng_meta_state::Rebalance;
use mooseng_meta_state::command::{CommandKind, RebalanceChange, Reply};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct Rebalances {
    is_running: bool,
    /// The slices have needed more than one batch during a rebalance.
    has_batches: bool,
    /// The ends that a round has justified: the start of the rebalance, and whether the servers are balanced.
    justified: BTreeSet<(u64, bool)>,
    /// The circumstances of each rebalance's first round. `None` once they have changed.
    unchanged: BTreeMap<u64, Option<Circumstances>>,
}

/// Everything but the moves themselves that decides whether a part can move.
#[derive(PartialEq, Eq)]
struct Circumstances {
    slices: Vec<SliceId>,
    damaged: BTreeSet<PartId>,
    /// The servers that take part, and whether each has ample space.
    servers: Vec<(ServerId, bool)>,
    labels: Vec<(DiskKind, Labels)>,
}

/// The bytes of parts on each live server that is not draining.
struct Loads<'a> {
    round: &'a PlannedRound,
    bytes: BTreeMap<ServerId, u128>,
    threshold_percent: u128,
}

fn part_bytes(info: &SliceInfo) -> u128 {
    info.length.div_ceil(info.class.data().into()).into()
}

impl<'a> Loads<'a> {
    fn new(round: &'a PlannedRound, rebalance: Rebalance) -> Self {
        let takes_part = |server: &ServerId| {
            let is_draining = round.modes.get(server).is_some_and(|mode| mode.is_draining());
            round.liveness(*server) == ServerLiveness::Alive && !is_draining && round.totals[server] > 0
        };
        let held = |server| {
            round.slices.iter().filter(|info| info.parts.contains(&Some(server))).map(part_bytes).sum()
        };
        let bytes =
            round.totals.keys().copied().filter(takes_part).map(|server| (server, held(server))).collect();
        Self { round, bytes, threshold_percent: rebalance.threshold_percent.into() }
    }

    fn total(&self, server: ServerId) -> u128 {
        self.round.totals[&server].into()
    }

    /// Is at least `1 / divisor` of the server's disk free?
    fn has_free(&self, server: ServerId, divisor: u64) -> bool {
        self.round.servers[&server].1 >= self.round.totals[&server] / divisor
    }

    fn exceeds(&self, source: ServerId, target: ServerId) -> bool {
        self.round.labels.get(&source) == self.round.labels.get(&target)
            && self.bytes[&source] * self.total(target) * 100
                > self.bytes[&target] * self.total(source) * (100 + self.threshold_percent)
    }

    fn pairs(&self) -> impl Iterator<Item = (ServerId, ServerId)> {
        self.bytes.keys().flat_map(|source| self.bytes.keys().map(move |target| (*source, *target)))
    }

    /// Why the slice's part on `source` must not move to `target`.
    fn objection(&self, info: &SliceInfo, source: ServerId, target: ServerId) -> Option<&'static str> {
        let (racks, bytes) = (&self.round.racks, part_bytes(info));
        let staying = self.round.holders(info).filter(|server| self.bytes.contains_key(server));
        Some(if staying.count() < info.parts.len() {
            "the slice is incomplete, or on a draining server"
        } else if !self.bytes.contains_key(&target) || !self.has_free(target, 20) {
            "the target is unavailable or full"
        } else if info.parts.contains(&Some(target)) || !info.parts.contains(&Some(source)) {
            "the target has a part of the slice, or the source has none"
        } else if in_rack(info, racks, source, target) > in_rack(info, racks, source, source) {
            "that crowds a rack"
        } else if !self.exceeds(source, target) {
            "both are within the threshold, or their labels differ"
        } else if (self.bytes[&target] + bytes) * self.total(source)
            > (self.bytes[&source] - bytes) * self.total(target)
        {
            "the target becomes the fuller one"
        } else {
            return None;
        })
    }

    fn can_move(&self) -> bool {
        let mut pairs = self.pairs().filter(|(_, target)| self.has_free(*target, 2));
        pairs.any(|(source, target)| {
            self.round.slices.iter().any(|info| self.objection(info, source, target).is_none())
        })
    }

    fn circumstances(&self) -> Circumstances {
        Circumstances {
            slices: self.round.slices.iter().map(|info| info.slice).collect(),
            damaged: self.round.damaged.clone(),
            labels: self.round.labels.values().copied().collect(),
            servers: self.bytes.keys().map(|server| (*server, self.has_free(*server, 2))).collect(),
        }
    }

    /// Checks each order against the loads that the earlier ones leave.
    fn check_orders(mut self) -> Result<(), String> {
        let round = self.round;
        for (&(slice, target), index) in round.orders.iter().zip(&round.indexes) {
            let info =
                round.slices.iter().find(|info| info.slice == slice).ok_or("moves an unknown slice")?;
            let source = info.parts[usize::from(*index)].ok_or("moves a part without a server")?;
            if let Some(why) = self.objection(info, source, target) {
                return Err(format!("moves a part of {slice} from {source} to {target}, although {why}"));
            }
            self.bytes.entry(source).and_modify(|bytes| *bytes -= part_bytes(info));
            self.bytes.entry(target).and_modify(|bytes| *bytes += part_bytes(info));
        }
        Ok(())
    }
}

impl Rebalances {
    fn check_round(&mut self, round: &PlannedRound) -> Result<(), String> {
        let moves = round.reasons.iter().filter(|reason| **reason == Reason::Rebalance).count();
        let Some(rebalance) = round.rebalance else {
            return if moves == 0 { Ok(()) } else { Err("rebalances without an order".into()) };
        };
        self.has_batches |= round.exceeds_batch;
        let loads = Loads::new(round, rebalance);
        let first = self.unchanged.entry(rebalance.started).or_insert_with(|| Some(loads.circumstances()));
        first.take_if(|first| *first != loads.circumstances());
        // A pass of several batches cannot know of changes behind it.
        let may_be_stale = first.is_none() && self.has_batches;
        let must_wait = round.servers.values().any(|(liveness, _)| *liveness == ServerLiveness::Silent)
            || round.modes.values().any(|mode| mode.maintenance.is_some());
        match moves {
            0 if must_wait => {}
            0 => {
                let is_balanced = !loads.pairs().any(|(source, target)| loads.exceeds(source, target));
                if is_balanced || may_be_stale || !loads.can_move() {
                    self.justified.insert((rebalance.started, is_balanced));
                }
            }
            _ if must_wait => return Err("rebalances while a server is silent or in maintenance".into()),
            _ if moves < round.orders.len() => {
                return Err("rebalances before repairs and drains are done".into());
            }
            _ => loads.check_orders()?,
        }
        Ok(())
    }

    fn check_change(&mut self, change: RebalanceChange) -> Result<(), String> {
        let starts = match change {
            RebalanceChange::Copy(order) => !order.is_stopped,
            _ => matches!(change, RebalanceChange::Start { .. }),
        };
        let was_running = std::mem::replace(&mut self.is_running, starts);
        match change {
            RebalanceChange::Finish { .. } if !was_running => Err("a rebalance went on after its end".into()),
            RebalanceChange::Finish { started, is_balanced }
                if !self.justified.contains(&(started, is_balanced)) =>
            {
                Err(format!("{change:?} took effect, although parts could move or a server was away"))
            }
            _ => Ok(()),
        }
    }
}

impl Oracle for Rebalances {
    fn identity(&self) -> (&'static str, Promise) {
        ("rebalance", Promise(9))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        let checked = match seen.fact {
            Fact::RepairPlanned { node, round } => {
                self.check_round(round).map_err(|what| format!("{node} {what}"))
            }
            Fact::Command { command, applied, .. } => match (&command.kind, &applied.reply) {
                (CommandKind::Rebalance(change), Reply::Done) => self.check_change(*change),
                _ => Ok(()),
            },
            // A move of the old leader may be committed during the new one's pass.
            Fact::Event { event: Event::Elected { .. }, .. } => {
                self.unchanged.values_mut().for_each(|first| *first = None);
                Ok(())
            }
            Fact::Drained { .. } if self.is_running => Err("the rebalance does not end".into()),
            _ => Ok(()),
        };
        checked.map_err(|what| self.violation(seen.at, what))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::class::StorageClass;
    use mooseng_meta_state::RebalancePhase;

    /// Server 1 has four slices of one copy, and server 2 has none. The first `moves` slices move there.
    fn check(moves: u64) -> (bool, bool) {
        let (servers, slice) = ([ServerId(1), ServerId(2)], |number| SliceId::from_raw(number).unwrap());
        let info = |number| {
            SliceInfo::stored(slice(number), StorageClass::copies(1).unwrap(), 9, vec![Some(servers[0])])
        };
        let round = PlannedRound {
            servers: servers.map(|server| (server, (ServerLiveness::Alive, 100))).into(),
            totals: servers.map(|server| (server, 100)).into(),
            slices: (1..=4).map(info).collect(),
            orders: (1..=moves).map(|number| (slice(number), servers[1])).collect(),
            indexes: vec![0; moves as usize],
            reasons: vec![Reason::Rebalance; moves as usize],
            rebalance: Some(Rebalance { started: 1, threshold_percent: 5, phase: RebalancePhase::Running }),
            ..PlannedRound::default()
        };
        let mut oracle = Rebalances { is_running: true, ..Rebalances::default() };
        let finish = RebalanceChange::Finish { started: 1, is_balanced: false };
        (oracle.check_round(&round).is_ok(), oracle.check_change(finish).is_ok())
    }

    #[test]
    fn a_rebalance_neither_overshoots_nor_ends_early() {
        assert_eq!([0, 2, 3].map(check), [(true, false), (true, false), (false, false)]);
    }
}
