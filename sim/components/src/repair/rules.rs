//! The model of repair for one slice: how healthy it is, which of its parts are rebuilt or moved, and where to.

use super::passes::FailureHistory;
use super::placement::best_score;
use mooseng_core::id::{GroupId, PartId, ServerId, SliceId};
use mooseng_core::namespace::SliceInfo;
use mooseng_core::placement::{Candidate, Placer};
use mooseng_core::setting::Drain;
use mooseng_core::time::Instant;
use mooseng_meta_maintenance::registry::Registry;
use mooseng_meta_maintenance::registry::ServerLiveness::{self, Alive, Lost, Silent};
use mooseng_meta_maintenance::repair::{Order, Reason, RepairPlan};
use mooseng_meta_state::State;
use std::collections::BTreeSet;

/// A server with less free space gets no parts.
pub(super) const FREE_BYTES_MIN: u64 = 32 << 20;

#[derive(Clone, Copy, PartialEq)]
pub(super) enum PartState {
    Readable,
    Silent,
    /// Its server would be lost, but is in maintenance.
    Away,
    Missing,
}

/// What a leader knows.
#[derive(Clone, Copy)]
pub(super) struct View<'a> {
    pub(super) state: &'a State,
    pub(super) registry: &'a Registry,
    pub(super) now: Instant,
}

impl<'a> View<'a> {
    pub(super) fn servers(self) -> impl Iterator<Item = ServerId> {
        self.state.disks.all().map(|(server, _)| server)
    }

    pub(super) fn liveness(self, server: ServerId) -> ServerLiveness {
        let may_be_new =
            self.state.layout.group() != GroupId::ROOT && !self.state.disks.mode(server).is_retired;
        match self.registry.liveness(server, self.now) {
            liveness if self.state.disks.get(server).is_some() => liveness,
            Alive | Silent if may_be_new => Silent,
            _ => Lost,
        }
    }

    pub(super) fn lost_servers(self) -> BTreeSet<ServerId> {
        let retired = self.state.disks.modes().filter_map(|(server, mode)| mode.is_retired.then_some(server));
        retired.chain(self.servers().filter(|server| self.liveness(*server) == Lost)).collect()
    }

    pub(super) fn is_maintained(self, server: ServerId) -> bool {
        self.state.disks.mode(server).maintenance.is_some()
    }

    pub(super) fn is_staying(self, server: ServerId) -> bool {
        self.liveness(server) == Alive && !self.state.disks.mode(server).is_draining()
    }

    pub(super) fn has_space(self, server: ServerId) -> bool {
        self.registry.space(server).free >= FREE_BYTES_MIN
    }

    /// The staying servers without a part of the slice.
    pub(super) fn other_servers(self, info: &SliceInfo) -> impl Iterator<Item = ServerId> {
        self.servers().filter(move |server| self.is_staying(*server) && !info.parts.contains(&Some(*server)))
    }

    pub(super) fn part_state(self, info: &SliceInfo, index: u8) -> PartState {
        let Some(server) = info.parts[usize::from(index)] else { return PartState::Missing };
        match self.liveness(server) {
            _ if self.registry.is_damaged(PartId { slice: info.slice, index }, server) => PartState::Missing,
            Alive => PartState::Readable,
            Silent => PartState::Silent,
            Lost if self.is_maintained(server) => PartState::Away,
            Lost => PartState::Missing,
        }
    }

    fn indexes(self, info: &SliceInfo, state: PartState) -> impl Iterator<Item = u8> {
        (0..info.class.parts()).filter(move |index| self.part_state(info, *index) == state)
    }

    pub(super) fn readable(self, info: &SliceInfo) -> Vec<(u8, ServerId)> {
        located(info).filter(|(index, _)| self.part_state(info, *index) == PartState::Readable).collect()
    }

    pub(super) fn is_readable(self, info: &SliceInfo) -> bool {
        self.readable(info).len() >= info.class.data().into()
    }

    /// How many more losses the slice can bear without the servers in maintenance. Negative if it has had too many.
    pub(super) fn spare(self, info: &SliceInfo) -> i32 {
        let gone = self.indexes(info, PartState::Missing).chain(self.indexes(info, PartState::Away));
        i32::from(info.class.parity()) - gone.count() as i32
    }

    fn to_rebuild(self, info: &SliceInfo) -> Vec<u8> {
        let missing = Vec::from_iter(self.indexes(info, PartState::Missing));
        let cannot_wait = missing.is_empty() && self.spare(info) == 0;
        if cannot_wait { Vec::from_iter(self.indexes(info, PartState::Away).last()) } else { missing }
    }

    fn rack_and_host(self, server: ServerId) -> Option<(&'a str, &'a str)> {
        let record = self.state.disks.get(server)?;
        Some((&record.rack, record.address.split(':').next()?))
    }

    fn placer(self) -> Placer {
        Placer::new(self.servers().filter_map(|server| {
            let (rack, host) = self.rack_and_host(server)?;
            Some(Candidate {
                server,
                rack: rack.into(),
                host: host.into(),
                weight: self.registry.space(server).total,
            })
        }))
    }

    /// How many of the `holders` are in the server's rack, and on its host.
    fn neighbours(self, server: ServerId, holders: &[ServerId]) -> (usize, usize) {
        let Some((rack, host)) = self.rack_and_host(server) else { return (usize::MAX, usize::MAX) };
        let places = || holders.iter().filter_map(|holder| self.rack_and_host(*holder));
        (places().filter(|place| place.0 == rack).count(), places().filter(|place| place.1 == host).count())
    }

    pub(super) fn keeps_spread(self, info: &SliceInfo, source: ServerId, target: ServerId) -> bool {
        let others = holders_except(info, source);
        self.neighbours(target, &others) <= self.neighbours(source, &others)
    }

    pub(super) fn may_drain_to(self, info: &SliceInfo, source: ServerId, target: ServerId) -> bool {
        match self.state.disks.mode(source).drain {
            Drain::Off => false,
            Drain::KeepSpread => self.keeps_spread(info, source, target),
            Drain::IgnoreRacks => true,
        }
    }

    /// The slices of a batch, and the first one of the next.
    pub(super) fn batch(self, from: Option<SliceId>, slices_max: usize) -> (Vec<SliceInfo>, Option<SliceId>) {
        let slices = || self.state.data.slices_from(from);
        (slices().take(slices_max).collect(), slices().nth(slices_max).map(|info| info.slice))
    }

    /// A plan without orders.
    pub(super) fn count(self, from: Option<SliceId>, slices_max: usize) -> RepairPlan {
        let (slices, next) = self.batch(from, slices_max);
        let (mut plan, is_new) =
            (RepairPlan { next, ..RepairPlan::default() }, self.registry.awaits_first_heartbeats(self.now));
        for info in &slices {
            let is_lost = self.indexes(info, PartState::Missing).count() > info.class.parity().into();
            let (is_incomplete, spare) = (!self.to_rebuild(info).is_empty(), self.spare(info));
            plan.counts.live += 1;
            plan.counts.lost += u64::from(is_lost);
            plan.counts.unavailable += u64::from(!is_lost && !is_new && !self.is_readable(info));
            plan.counts.under_replicated += u64::from(is_incomplete && spare >= 0);
            plan.counts.at_risk += u64::from(is_incomplete && spare == 0);
            plan.lost.extend(is_lost.then_some(info.slice));
        }
        plan
    }

    pub(super) fn orders(self, failures: &FailureHistory, slices: &[SliceInfo]) -> Vec<Order> {
        let mut orders =
            Vec::from_iter(slices.iter().flat_map(|info| SliceRules { view: self, failures, info }.orders()));
        orders.sort_by_key(|order| (order.reason, failures.rank(order), order.spare));
        orders
    }

    /// The order to move a part of a healthy slice.
    pub(super) fn order(self, reason: Reason, info: &SliceInfo, index: u8, target: ServerId) -> Order {
        let (source, from) = (info.parts[usize::from(index)], self.readable(info));
        Order { reason, spare: info.class.parity(), slice: info.clone(), index, source, target, from }
    }
}

#[derive(Clone, Copy)]
struct SliceRules<'a> {
    view: View<'a>,
    failures: &'a FailureHistory,
    info: &'a SliceInfo,
}

impl SliceRules<'_> {
    fn orders(self) -> Vec<Order> {
        let indexes = self.view.to_rebuild(self.info);
        match (self.view.is_readable(self.info), indexes.is_empty()) {
            (true, false) => self.rebuilds(&indexes),
            (true, true) => Vec::from_iter(self.drain().or_else(|| self.spread())),
            (false, _) => Vec::from_iter(self.salvage()),
        }
    }

    /// A missing part takes any server that can hold it. A draining one is worst, then one that has failed, and then
    /// the part's own.
    fn rebuilds(self, indexes: &[u8]) -> Vec<Order> {
        let (Self { view, failures, info }, mut orders) = (self, Vec::new());
        let mut holders =
            Vec::from_iter(located(info).filter(|part| !indexes.contains(&part.0)).map(|part| part.1));
        for &index in indexes {
            let target = self.best(view.servers(), |server| {
                let is_own = info.parts[usize::from(index)] == Some(server);
                let is_free = !info.parts.contains(&Some(server)) && !holders.contains(&server);
                let flaw = if view.is_staying(server) {
                    u8::from(failures.is_suspect(info.slice, server))
                } else {
                    2
                };
                (is_own || is_free).then(|| (flaw, is_own, view.neighbours(server, &holders)))
            });
            let Some(target) = target else { continue };
            holders.push(target);
            orders.push(Order {
                spare: view.spare(info) as u8,
                ..view.order(Reason::Missing, info, index, target)
            });
        }
        orders
    }

    /// With more parts than it needs, a slice may have enough intact leaves everywhere.
    fn salvage(self) -> Option<Order> {
        let Self { view, info, .. } = self;
        let from = Vec::from_iter(located(info).filter(|(_, server)| view.liveness(*server) == Alive));
        let damaged = *from.iter().find(|(index, _)| view.part_state(info, *index) == PartState::Missing)?;
        let order = self.moved(Reason::Damaged, damaged, |_| true)?;
        (view.spare(info) < 0 && from.len() > info.class.data().into()).then_some(Order {
            spare: 0,
            from,
            ..order
        })
    }

    fn drain(self) -> Option<Order> {
        let Self { view, info, .. } = self;
        located(info).find_map(|part| {
            self.moved(Reason::Draining, part, |target| view.may_drain_to(info, part.1, target))
        })
    }

    /// Racks and hosts are uneven if they differ by two parts. Among equal parts, the last one moves.
    fn spread(self) -> Option<Order> {
        let Self { view, info, .. } = self;
        let parts = Some(view.readable(info)).filter(|parts| parts.len() == info.parts.len())?;
        let holders = Vec::from_iter(parts.iter().map(|(_, server)| *server));
        let in_rack = |server| view.neighbours(server, &holders).0;
        let on_host = |server| view.neighbours(server, &holders).1;
        let crowded = *parts.iter().max_by_key(|(_, server)| in_rack(*server))?;
        self.moved(Reason::Crowded, crowded, |target| in_rack(target) + 2 <= in_rack(crowded.1)).or_else(
            || {
                let usable =
                    view.servers().filter(|server| view.is_staying(*server) && view.has_space(*server));
                let are_uneven =
                    usable.map(on_host).min()? + 2 <= holders.iter().copied().map(on_host).max()?;
                parts.iter().rev().filter(|_| are_uneven).find_map(|&(index, source)| {
                    let others = holders_except(info, source);
                    let is_better =
                        |target| view.neighbours(target, &others) < view.neighbours(source, &others);
                    self.moved(Reason::Crowded, (index, source), is_better)
                })
            },
        )
    }

    /// Unlike a rebuild, a move waits after a failure, and never goes to a draining server.
    fn moved(
        self,
        reason: Reason,
        (index, source): (u8, ServerId),
        is_allowed: impl Fn(ServerId) -> bool,
    ) -> Option<Order> {
        let Self { view, failures, info } = self;
        let target = self.best(view.other_servers(info), |server| {
            let rank = || {
                (
                    failures.is_suspect(info.slice, server),
                    view.neighbours(server, &holders_except(info, source)),
                )
            };
            (is_allowed(server) && !failures.is_paused(info.slice, server, view.now)).then(rank)
        });
        Some(view.order(reason, info, index, target?))
    }

    /// The live server with free space that has the lowest rank. Scores break ties.
    fn best<R: Ord>(
        self,
        servers: impl Iterator<Item = ServerId>,
        rank: impl Fn(ServerId) -> Option<R>,
    ) -> Option<ServerId> {
        let servers =
            servers.filter(|server| self.view.liveness(*server) == Alive && self.view.has_space(*server));
        let ranked = Vec::from_iter(servers.filter_map(|server| Some((rank(server)?, server))));
        let (lowest, _) = ranked.iter().min()?;
        let tied = ranked.iter().filter(|(rank, _)| rank == lowest);
        best_score(&self.view.placer(), self.info.slice, &Vec::from_iter(tied.map(|(_, server)| *server)))
    }
}

/// The index and the server of each part that has one.
pub(super) fn located(info: &SliceInfo) -> impl Iterator<Item = (u8, ServerId)> {
    info.parts.iter().zip(0..).filter_map(|(server, index)| Some((index, (*server)?)))
}

/// The parts that the state assigns to a server, in order.
pub(super) fn parts_on(state: &State, server: ServerId) -> impl Iterator<Item = PartId> {
    state.data.slices_from(None).filter_map(move |info| {
        located(&info)
            .find(|(_, holder)| *holder == server)
            .map(|(index, _)| PartId { slice: info.slice, index })
    })
}

pub(super) fn part_bytes(info: &SliceInfo) -> u64 {
    u64::from(info.length).div_ceil(info.class.data().into())
}

fn holders_except(info: &SliceInfo, source: ServerId) -> Vec<ServerId> {
    located(info).map(|(_, server)| server).filter(|server| *server != source).collect()
}
