//! G9: repair takes the slices most at risk first, among all those of a group.
//!
//! The oracle gets the leader's knowledge of servers and damage, and computes the risk itself. The leader must not
//! order a rebuild while it passes over a slice that can bear fewer losses. A slice counts once it was in a batch, or
//! once a server is lost. It stops counting at its first order, because a failing repair must not block the others.
//! For the same reason, it must get that order within a few passes over all slices.

use crate::{Fact, Observation, Oracle, Promise, Violation};
use mooseng_core::event::Event;
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::{GroupId, PartId, ServerId, SliceId};
use mooseng_core::label::{DiskKind, Labels};
use mooseng_core::probe;
use mooseng_meta_maintenance::registry::ServerLiveness;
use mooseng_meta_maintenance::repair::{Reason, RepairRound};
use mooseng_meta_state::{Rebalance, ServerMode};
use mooseng_sim_plan::NodeName;
use std::collections::{BTreeMap, BTreeSet};

/// A server with this much free space can certainly take a part.
pub(super) const AMPLE_BYTES: u64 = 1 << 30;

/// A leader's knowledge in one round of repair, and its orders.
#[derive(Clone, Debug, Default)]
pub struct PlannedRound {
    /// The liveness and the free bytes of each server. A retired one is lost.
    pub(super) servers: BTreeMap<ServerId, (ServerLiveness, u64)>,
    pub(super) modes: BTreeMap<ServerId, ServerMode>,
    pub(super) racks: BTreeMap<ServerId, String>,
    pub(super) labels: BTreeMap<ServerId, (DiskKind, Labels)>,
    pub(super) slices: Vec<SliceInfo>,
    pub(super) damaged: BTreeSet<PartId>,
    /// The first slice of this batch, and of the next.
    pub(super) batch: (Option<SliceId>, Option<SliceId>),
    /// A pass over all slices needs several rounds.
    pub(super) exceeds_batch: bool,
    /// The slice and the target of each order, in sequence.
    pub(super) orders: Vec<(SliceId, ServerId)>,
    /// The index of the part of each order, and its reason.
    pub(super) indexes: Vec<u8>,
    pub(super) reasons: Vec<Reason>,
    /// The rebalance that is running, and the size of each server's disk.
    pub(super) rebalance: Option<Rebalance>,
    pub(super) totals: BTreeMap<ServerId, u64>,
}

/// A slice's need of repair. The smallest is the most urgent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Risk {
    /// Parts are missing, and the slice can bear this many further losses.
    Bears(usize),
    /// No part is missing, or they can wait for the end of maintenance, or too many are for an ordinary repair.
    Other,
}

impl PlannedRound {
    pub fn of(round: &RepairRound<'_>) -> Self {
        let RepairRound { state, registry, now, batch, slices_max, orders } = *round;
        let status = |server| (registry.liveness(server, now), registry.space(server).free);
        let slices: Vec<SliceInfo> = state.data.slices_from(None).collect();
        let damaged =
            slices.iter().flat_map(parts).filter(|(part, server)| registry.is_damaged(*part, *server));
        let uncopied = slices.iter().flat_map(parts).map(|(_, server)| server).filter(|server| {
            state.layout.group() != GroupId::ROOT
                && state.disks.get(*server).is_none()
                && registry.liveness(*server, now) != ServerLiveness::Lost
        });
        let uncopied: Vec<_> = uncopied.map(|server| (server, (ServerLiveness::Silent, 0))).collect();
        let retired = state.disks.modes().filter(|(_, mode)| mode.is_retired);
        let retired = retired.map(|(server, _)| (server, (ServerLiveness::Lost, 0)));
        Self {
            servers: state
                .disks
                .all()
                .map(|(server, _)| (server, status(server)))
                .chain(uncopied)
                .chain(retired)
                .collect(),
            modes: state.disks.modes().collect(),
            racks: state.disks.all().map(|(server, record)| (server, record.rack.to_string())).collect(),
            labels: state.disks.all().map(|(server, disk)| (server, (disk.kind, disk.labels))).collect(),
            indexes: orders.iter().map(|order| order.index).collect(),
            reasons: orders.iter().map(|order| order.reason).collect(),
            rebalance: state.disks.running_rebalance(),
            totals: state.disks.all().map(|(server, _)| (server, registry.space(server).total)).collect(),
            damaged: damaged.map(|(part, _)| part).collect(),
            orders: orders.iter().map(|order| (order.slice.slice, order.target)).collect(),
            exceeds_batch: slices.len() > slices_max,
            slices,
            batch,
        }
    }

    pub fn first_damaged(&self) -> Option<PartId> {
        self.damaged.first().copied()
    }

    pub(super) fn liveness(&self, server: ServerId) -> ServerLiveness {
        self.servers.get(&server).map_or(ServerLiveness::Lost, |(liveness, _)| *liveness)
    }

    /// The servers that hold an intact part, and are not lost.
    pub(super) fn holders<'a>(&'a self, info: &'a SliceInfo) -> impl Iterator<Item = ServerId> + 'a {
        let intact = parts(info).filter(|(part, _)| !self.damaged.contains(part));
        intact.map(|(_, server)| server).filter(|server| self.liveness(*server) != ServerLiveness::Lost)
    }

    /// The lost servers in maintenance that hold an intact part.
    pub(super) fn away<'a>(&'a self, info: &'a SliceInfo) -> impl Iterator<Item = ServerId> + 'a {
        let intact = parts(info).filter(|(part, _)| !self.damaged.contains(part)).map(|(_, server)| server);
        intact.filter(|server| {
            let is_maintained = self.modes.get(server).is_some_and(|mode| mode.maintenance.is_some());
            is_maintained && self.liveness(*server) == ServerLiveness::Lost
        })
    }

    fn risk(&self, info: &SliceInfo) -> Risk {
        let holders = self.holders(info).count();
        match holders.checked_sub(usize::from(info.class.data())) {
            Some(1..) if holders + self.away(info).count() == info.parts.len() => Risk::Other,
            Some(losses) if losses < usize::from(info.class.parity()) => Risk::Bears(losses),
            _ => Risk::Other,
        }
    }

    /// Can enough parts be read now, and can a server take another?
    pub(super) fn can_repair(&self, info: &SliceInfo) -> bool {
        let sources = self.holders(info).filter(|server| self.liveness(*server) == ServerLiveness::Alive);
        let mut usable = self
            .servers
            .iter()
            .filter(|(_, (liveness, free))| *liveness == ServerLiveness::Alive && *free >= AMPLE_BYTES);
        sources.count() >= usize::from(info.class.data())
            && usable.any(|(server, _)| self.holders(info).all(|holder| holder != *server))
    }

    fn is_in_batch(&self, slice: SliceId) -> bool {
        Some(slice) >= self.batch.0 && self.batch.1.is_none_or(|next| slice < next)
    }
}

fn parts(info: &SliceInfo) -> impl Iterator<Item = (PartId, ServerId)> + '_ {
    let each = (0..).zip(&info.parts);
    each.filter_map(|(index, server)| Some((PartId { slice: info.slice, index }, (*server)?)))
}

/// What a leader has done about a slice that it could repair.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Attention {
    Unnoticed,
    Waiting,
    Ordered,
}

/// The earlier rounds of one server.
#[derive(Default)]
struct EarlierRounds {
    lost: BTreeSet<ServerId>,
    /// The slices that the last round could repair. A slice starts afresh if its risk changes.
    repairable: BTreeMap<(Risk, SliceId), Attention>,
    /// The slices and targets of all orders. These may have failed, and then rank last in their round.
    slices: BTreeSet<SliceId>,
    targets: BTreeSet<ServerId>,
    /// The first slice of the last batch, and how many passes have begun while each slice was waiting.
    batch_from: Option<SliceId>,
    passes_waited: BTreeMap<(Risk, SliceId), usize>,
}

impl EarlierRounds {
    fn check(&mut self, round: &PlannedRound) -> Result<(), String> {
        self.update(round);
        self.count_passes(round)?;
        let risk_of = |slice: SliceId| {
            let at = round.slices.binary_search_by_key(&slice, |info| info.slice);
            at.map_or(Risk::Other, |at| round.risk(&round.slices[at]))
        };
        let waiting = self.repairable.iter().find(|(_, attention)| **attention == Attention::Waiting);
        let waiting = waiting.map(|(key, _)| *key);
        let mut queued: BTreeMap<ServerId, (Risk, SliceId)> = BTreeMap::new();
        for &(slice, target) in &round.orders {
            let this = (risk_of(slice), slice);
            if let Some(waiting) = waiting {
                probe!("a repair is ordered while another slice waits");
                in_order(this, waiting)?;
            }
            if !self.slices.contains(&slice)
                && !self.targets.contains(&target)
                && let Some(before) = queued.insert(target, this)
            {
                in_order(before, this)?;
            }
        }
        self.slices.extend(round.orders.iter().map(|(slice, _)| *slice));
        self.targets.extend(round.orders.iter().map(|(_, target)| *target));
        Ok(())
    }

    /// The leader spends at most two passes on each level of risk, and two more before it starts with the highest.
    fn count_passes(&mut self, round: &PlannedRound) -> Result<(), String> {
        let is_new_pass =
            std::mem::replace(&mut self.batch_from, round.batch.0).is_some() && round.batch.0.is_none();
        let before = std::mem::take(&mut self.passes_waited);
        for (&(risk, slice), attention) in &self.repairable {
            let (Risk::Bears(losses), Attention::Waiting) = (risk, attention) else { continue };
            let passes = before.get(&(risk, slice)).unwrap_or(&0) + usize::from(is_new_pass);
            if passes > 2 * (losses + 1) + 2 {
                return Err(format!("has not tried to repair {slice} in {passes} passes"));
            }
            self.passes_waited.insert((risk, slice), passes);
        }
        Ok(())
    }

    fn update(&mut self, round: &PlannedRound) {
        let servers = round.servers.keys().copied();
        let lost: BTreeSet<_> =
            servers.filter(|server| round.liveness(*server) == ServerLiveness::Lost).collect();
        let is_new_loss = !lost.is_subset(&self.lost);
        self.lost = lost;
        if is_new_loss {
            self.passes_waited.clear();
        }
        let before = std::mem::take(&mut self.repairable);
        let ordered: BTreeSet<SliceId> = round.orders.iter().map(|(slice, _)| *slice).collect();
        for info in &round.slices {
            let (risk, slice) = (round.risk(info), info.slice);
            if risk == Risk::Other || !round.can_repair(info) {
                continue;
            }
            let attention = match before.get(&(risk, slice)).copied().unwrap_or(Attention::Unnoticed) {
                _ if ordered.contains(&slice) => Attention::Ordered,
                Attention::Unnoticed if is_new_loss || round.is_in_batch(slice) => Attention::Waiting,
                attention => attention,
            };
            self.repairable.insert((risk, slice), attention);
        }
    }
}

/// Checks that the first slice is at least as much at risk as the second.
fn in_order((risk, first): (Risk, SliceId), (other, second): (Risk, SliceId)) -> Result<(), String> {
    match other {
        Risk::Bears(losses) if other < risk => Err(format!(
            "repairs {first} before {second}, which is more at risk: it can bear {losses} more losses"
        )),
        _ => Ok(()),
    }
}

#[derive(Default)]
pub struct RepairOrder {
    leaders: BTreeMap<NodeName, EarlierRounds>,
}

impl Oracle for RepairOrder {
    fn identity(&self) -> (&'static str, Promise) {
        ("repair-order", Promise(9))
    }

    fn observe(&mut self, seen: &Observation<'_>) -> Result<(), Violation> {
        if let Fact::Event { node, event: Event::Elected { .. } } = seen.fact {
            self.leaders.entry(node).or_default().passes_waited.clear();
        }
        let Fact::RepairPlanned { node, round } = seen.fact else { return Ok(()) };
        let checked = self.leaders.entry(node).or_default().check(round);
        checked.map_err(|what| self.violation(seen.at, format!("{node} {what}")))
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, feed};
    use super::*;

    fn slice(number: u64) -> SliceId {
        SliceId::from_raw(number).unwrap()
    }

    /// Slice 1 has three copies and slice 2 has two. Their parts on server 1 are damaged. Server 4 is the target.
    fn round(batch: std::ops::Range<u64>, orders: &[u64]) -> PlannedRound {
        let info = |number, copies: u64| {
            let parts = (1..=copies).map(|server| Some(ServerId(server))).collect();
            SliceInfo::stored(slice(number), format!("copies={copies}").parse().unwrap(), 9, parts)
        };
        PlannedRound {
            servers: (1..=4).map(|server| (ServerId(server), (ServerLiveness::Alive, AMPLE_BYTES))).collect(),
            slices: vec![info(1, 3), info(2, 2)],
            damaged: [1, 2].map(|number| PartId { slice: slice(number), index: 0 }).into(),
            batch: (Some(slice(batch.start)), Some(slice(batch.end))),
            orders: orders.iter().map(|number| (slice(*number), ServerId(4))).collect(),
            ..PlannedRound::default()
        }
    }

    fn with(mut round: PlannedRound, server: u64, liveness: ServerLiveness) -> PlannedRound {
        round.servers.insert(ServerId(server), (liveness, AMPLE_BYTES));
        round
    }

    fn passes(rounds: &[PlannedRound]) -> bool {
        let (mut oracle, node) = (RepairOrder::default(), NodeName::Server(1));
        rounds
            .iter()
            .all(|round| feed(&mut oracle, &Script::new(), Fact::RepairPlanned { node, round }).is_ok())
    }

    #[test]
    fn a_safer_slice_must_not_overtake() {
        assert!(passes(&[round(1..3, &[2, 1])]));
        assert!(!passes(&[round(1..3, &[1, 2])]));
        assert!(!passes(&[round(2..3, &[]), round(1..2, &[1])]));
        assert!(!passes(&[with(round(1..2, &[1]), 1, ServerLiveness::Lost)]));
    }

    #[test]
    fn a_failing_repair_must_not_starve_a_safer_slice() {
        let pass = [PlannedRound { batch: (None, Some(slice(2))), ..round(1..2, &[]) }, round(2..3, &[2])];
        let repeated = |times: usize| pass.iter().cycle().take(2 * times).cloned().collect::<Vec<_>>();
        assert!(passes(&repeated(7)));
        assert!(!passes(&repeated(8)));
    }

    #[test]
    fn unnoticed_failing_and_unreadable_slices_hold_up_nothing() {
        assert!(passes(&[round(1..2, &[1])]));
        assert!(passes(&[round(2..3, &[2]), round(1..2, &[1])]));
        assert!(passes(&[with(round(1..3, &[1]), 2, ServerLiveness::Silent)]));
    }
}
