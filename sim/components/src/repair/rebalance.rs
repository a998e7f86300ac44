//! The model of a rebalance: which parts move, and when it ends.

use super::passes::{FailureHistory, repeats_batch};
use super::rules::{View, located, part_bytes};
use mooseng_core::id::{ServerId, SliceId};
use mooseng_core::namespace::SliceInfo;
use mooseng_meta_maintenance::registry::ServerLiveness;
use mooseng_meta_maintenance::repair::{Order, Reason};
use mooseng_meta_state::command::RebalanceChange;
use std::cmp::Reverse;

/// A multiple of the size of every disk.
const FULL: u64 = 1 << 32;

#[derive(Default)]
pub(super) struct Rebalancing {
    started: u64,
    from: Option<SliceId>,
    next: Option<SliceId>,
    is_balanced: bool,
    /// The current pass does not prove that no part can move.
    is_inconclusive: bool,
    pub(super) is_busy: bool,
    pub(super) failing_target: Option<ServerId>,
}

impl Rebalancing {
    /// Returns the moves of this round, unless no rebalance runs or it waits for a server.
    pub(super) fn begin(
        &mut self,
        view: View<'_>,
        failures: &FailureHistory,
        slices_max: usize,
    ) -> Option<Vec<Order>> {
        let record = view.state.disks.running_rebalance()?;
        if record.started != self.started {
            *self = Self { started: record.started, ..Self::default() };
        }
        if view
            .servers()
            .any(|server| view.liveness(server) == ServerLiveness::Silent || view.is_maintained(server))
        {
            return None;
        }
        let mut moves =
            Moves { view, threshold_percent: record.threshold_percent.into(), orders: Vec::new() };
        let servers = Vec::from_iter(view.servers().filter(|server| moves.takes_part(*server)));
        self.is_balanced =
            !servers.iter().any(|one| servers.iter().any(|other| moves.is_fuller(*one, *other)));
        self.failing_target =
            servers.into_iter().find(|server| !self.is_balanced && failures.keeps_failing(*server));
        let (slices, next) =
            if self.is_balanced { Default::default() } else { view.batch(self.from, slices_max) };
        self.next = next;
        for info in &slices {
            let possible = moves.possible(info);
            self.is_inconclusive |= !possible.is_empty();
            let due =
                possible.into_iter().find(|(.., target)| !failures.is_paused(info.slice, *target, view.now));
            moves
                .orders
                .extend(due.map(|(index, _, target)| view.order(Reason::Rebalance, info, index, target)));
        }
        Some(moves.orders)
    }

    pub(super) fn skip_round(&mut self) {
        self.is_inconclusive |= self.from.is_some();
        (self.is_busy, self.failing_target) = (false, None);
    }

    pub(super) fn end(&mut self, selected: usize, results: &[bool]) -> Option<RebalanceChange> {
        self.is_busy = results.contains(&true);
        if repeats_batch(selected, results) {
            return None;
        }
        self.from = self.next;
        let is_over = self.from.is_none() && (!std::mem::take(&mut self.is_inconclusive) || self.is_balanced);
        is_over.then_some(RebalanceChange::Finish { started: self.started, is_balanced: self.is_balanced })
    }
}

/// The moves of one round so far.
struct Moves<'a> {
    view: View<'a>,
    threshold_percent: u64,
    orders: Vec<Order>,
}

impl Moves<'_> {
    /// The index, source and target of each move that would help, from the fullest source to the emptiest target.
    fn possible(&self, info: &SliceInfo) -> Vec<(u8, ServerId, ServerId)> {
        if self.view.readable(info).iter().filter(|(_, server)| self.takes_part(*server)).count()
            < info.parts.len()
        {
            return Vec::new();
        }
        let all = located(info).flat_map(|(index, source)| {
            self.view.other_servers(info).map(move |target| (index, source, target))
        });
        let mut moves = Vec::from_iter(all.filter(|&(_, source, target)| self.helps(info, source, target)));
        moves.sort_by_key(|&(index, source, target)| {
            (Reverse(self.fullness(source)), index, self.fullness(target))
        });
        moves
    }

    fn helps(&self, info: &SliceInfo, source: ServerId, target: ServerId) -> bool {
        let (bytes, space) = (part_bytes(info), self.view.registry.space(target));
        self.view.has_space(target)
            && self.taken(target) + bytes + space.total / 20 <= space.free
            && self.taken(source) + self.given(target) == 0
            && self.is_fuller(source, target)
            && self.fullness(target) + self.share(target, bytes) + self.share(source, bytes)
                <= self.fullness(source)
            && self.view.keeps_spread(info, source, target)
    }

    fn takes_part(&self, server: ServerId) -> bool {
        self.view.is_staying(server) && self.view.registry.space(server).total > 0
    }

    fn is_fuller(&self, one: ServerId, other: ServerId) -> bool {
        self.fullness(one).saturating_sub(self.fullness(other)) * 100
            > self.fullness(other) * self.threshold_percent
    }

    fn fullness(&self, server: ServerId) -> u64 {
        self.share(server, self.view.state.data.part_bytes(server) + self.taken(server) - self.given(server))
    }

    fn share(&self, server: ServerId, bytes: u64) -> u64 {
        bytes * (FULL / self.view.registry.space(server).total)
    }

    fn taken(&self, server: ServerId) -> u64 {
        self.orders.iter().filter(|order| order.target == server).map(|order| part_bytes(&order.slice)).sum()
    }

    fn given(&self, server: ServerId) -> u64 {
        self.orders
            .iter()
            .filter(|order| order.source == Some(server))
            .map(|order| part_bytes(&order.slice))
            .sum()
    }
}
