//! Decides how many groups a cluster has, and which of them give slots to which. Pure: it counts rounds.
//!
//! Memory and load each have a *band* around their mean. A move brings a group closer to one band, and never raises the
//! groups' total distance from the other. So while the weights stay the same, the moves end.

mod loads;
mod slots;
#[cfg(test)]
mod tests;

pub use loads::SlotLoads;
pub use slots::choose_slots;

use mooseng_core::id::{GroupId, RANGE_SLOTS, SLOTS};
use mooseng_meta_state::GROUPS_MAX;
use mooseng_net::proto::groups::{GiveSlots, GroupWeight};
use std::collections::{BTreeMap, BTreeSet};

/// More groups than this for each server bring no more speed.
const GROUPS_PER_SERVER: u64 = 2;
/// A group stays below this size, and below this share of a budget, so that its replicas can move.
const GROUP_BYTES_MAX: u64 = 4 << 30;
const GROUPS_PER_BUDGET: u64 = 8;
/// Load is a reason for a step only if it lasts this many rounds.
const LOAD_ROUNDS: u32 = 6;
/// A group is removed only if the cluster has had too many for this many rounds.
const SURPLUS_ROUNDS: u32 = 12;
/// Max rounds that a group rests after an order that has moved nothing.
const REST_ROUNDS_MAX: u64 = 63;
/// The golden section of the ranges. Each round begins its search elsewhere, so no slot blocks the others.
const STRIDE: u64 = 39 * RANGE_SLOTS as u64;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BalanceConfig {
    /// The cluster gets one group for each such amount of memory or of load, while it has the servers for them.
    pub split: GroupWeight,
    /// The highest number that the balancer gives to a group.
    pub number_max: u64,
}

impl Default for BalanceConfig {
    fn default() -> Self {
        Self { split: GroupWeight { memory: 64 << 20, load: 5_000 }, number_max: GROUPS_MAX }
    }
}

#[derive(Clone, Default, Debug)]
pub struct WeighedGroup {
    pub weight: GroupWeight,
    pub slots: u32,
    /// Slots cost more there than elsewhere, or one of its servers is short of memory.
    pub is_avoided: bool,
    /// The balancer has added it, and the operator has not pinned it.
    pub is_removable: bool,
}

#[derive(Clone, Default, Debug)]
pub struct WeighedCluster {
    /// The groups that have a leader, and are not being added or removed.
    pub groups: BTreeMap<GroupId, WeighedGroup>,
    /// No other group may have slots.
    pub is_complete: bool,
    pub last_number: u64,
    /// The metadata servers that stay, and their smallest budget.
    pub servers: u64,
    pub budget_min: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BalanceStep {
    Add(GroupId),
    Remove(GroupId),
    Give { source: GroupId, order: GiveSlots },
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Measure {
    Memory,
    Load,
}

impl Measure {
    fn of_order(order: &GiveSlots) -> Self {
        if order.by_load { Self::Load } else { Self::Memory }
    }

    /// Reports come from the network. The cap keeps all sums in range.
    fn of(self, weight: GroupWeight) -> u64 {
        let amount = match self {
            Self::Memory => weight.memory,
            Self::Load => weight.load,
        };
        amount.min(1 << 50)
    }
}

#[derive(Clone, Copy)]
struct Band {
    lower: u64,
    upper: u64,
}

impl Band {
    /// How much can move before the source or the target crosses the band.
    fn slack(self, source: u64, target: u64) -> u64 {
        source.saturating_sub(self.lower).min(self.upper.saturating_sub(target))
    }

    /// The inner half. A move aims there, so that a little growth does not call for the next one.
    fn middle(self) -> Self {
        let quarter = (self.upper - self.lower) / 4;
        Self { lower: self.lower + quarter, upper: self.upper - quarter }
    }
}

impl WeighedCluster {
    fn total(&self, measure: Measure) -> u64 {
        self.groups.values().map(|group| measure.of(group.weight)).sum()
    }

    fn band(&self, measure: Measure, config: &BalanceConfig) -> Band {
        let takers =
            || self.groups.values().filter(|group| !group.is_avoided).map(|group| measure.of(group.weight));
        let of_takers = takers().sum::<u64>() / takers().count().max(1) as u64;
        let mean = of_takers.max(self.total(measure) / self.groups.len().max(1) as u64);
        let share = match measure {
            Measure::Memory => mean / 10,
            Measure::Load => mean / 4,
        };
        let tolerance = share.max(measure.of(config.split) / 8);
        Band { lower: mean.saturating_sub(tolerance), upper: mean + tolerance }
    }

    /// The next order for a group of this weight that is being removed. The smallest groups take its slots.
    ///
    /// A small group may still be full, so each of the `failures` in a row passes the order on to the next one.
    pub fn evacuation(
        &self,
        leaving: GroupWeight,
        failures: usize,
        config: &BalanceConfig,
    ) -> Option<GiveSlots> {
        let mut targets = Vec::from_iter(&self.groups);
        targets.sort_by_key(|(_, group)| (group.is_avoided, group.weight.memory));
        let (target, group) = targets[failures.checked_rem(targets.len())?];
        let mean = (self.total(Measure::Memory) + Measure::Memory.of(leaving)) / self.groups.len() as u64;
        let share = mean.saturating_sub(group.weight.memory).max(mean / 20).max(config.split.memory / 8);
        let kept = leaving.memory.saturating_sub(share);
        Some(GiveSlots { target: target.0, kept, ..GiveSlots::default() })
    }
}

/// Counts the rounds for which a condition has held without a break.
#[derive(Default)]
struct Streak(u32);

impl Streak {
    fn reaches(&mut self, rounds: u32, holds: bool) -> bool {
        self.0 = if holds { self.0.saturating_add(1) } else { 0 };
        self.0 >= rounds
    }
}

#[derive(Default)]
struct Rest {
    rounds: u64,
    until: u64,
    /// The futile orders in a row.
    failures: usize,
}

#[derive(Default)]
pub struct GroupBalancer {
    config: BalanceConfig,
    round: u64,
    high_load: Streak,
    uneven_load: Streak,
    surplus: Streak,
    rests: BTreeMap<(GroupId, Measure), Rest>,
}

impl GroupBalancer {
    pub fn new(config: BalanceConfig) -> Self {
        Self { config, ..Self::default() }
    }

    /// The steps of one round. No group is in two of them.
    pub fn decide(&mut self, cluster: &WeighedCluster) -> Vec<BalanceStep> {
        self.round += 1;
        let resize = self.resize(cluster);
        if let Some(step @ BalanceStep::Remove(_)) = resize {
            return vec![step];
        }
        let mut busy = BTreeSet::new();
        let mut steps = self.moves(cluster, Measure::Load, &mut busy);
        if self.uneven_load.reaches(LOAD_ROUNDS, !steps.is_empty()) {
            // The new owners must measure their load first.
            self.uneven_load = Streak::default();
        } else {
            steps.clear();
            busy.clear();
        }
        // Any move may divide a tree, so memory is no reason while one group could have it all.
        if cluster.total(Measure::Memory) > self.config.split.memory {
            steps.extend(self.moves(cluster, Measure::Memory, &mut busy));
        }
        steps.extend(resize);
        steps
    }

    /// Records the result of an order. An attempt may hold up clients, so each futile one doubles the source's rest.
    pub fn on_order_ended(&mut self, source: GroupId, order: &GiveSlots, has_moved: bool) {
        let rest = self.rests.entry((source, Measure::of_order(order))).or_default();
        rest.rounds = if has_moved { 0 } else { REST_ROUNDS_MAX.min(rest.rounds * 2 + 1) };
        rest.failures = if has_moved { 0 } else { rest.failures + 1 };
        rest.until = self.round + rest.rounds;
    }

    /// A fall of the load removes no group: an idle one costs little, and the load may return every night.
    fn resize(&mut self, cluster: &WeighedCluster) -> Option<BalanceStep> {
        let split = self.config.split;
        let count = cluster.groups.len() as u64;
        let useful = GROUPS_PER_SERVER * cluster.servers;
        let by = |measure: Measure| cluster.total(measure).div_ceil(measure.of(split).max(1)).min(useful);
        let bytes_max = GROUP_BYTES_MAX.min(cluster.budget_min.unwrap_or(u64::MAX) / GROUPS_PER_BUDGET);
        let needed = cluster.total(Measure::Memory).div_ceil(bytes_max.max(split.memory).max(1));
        let is_busy = self.high_load.reaches(LOAD_ROUNDS, count < by(Measure::Load));
        let has_surplus = self.surplus.reaches(SURPLUS_ROUNDS, count > useful.max(2 * needed));
        if !cluster.is_complete {
            return None;
        }
        if is_busy || count < needed.max(by(Measure::Memory)) {
            let number = cluster.last_number + 1;
            return (number <= self.config.number_max).then_some(BalanceStep::Add(GroupId(number)));
        }
        let removable = cluster.groups.iter().filter(|(_, group)| has_surplus && group.is_removable);
        removable.min_by_key(|(_, group)| group.weight.memory).map(|(group, _)| BalanceStep::Remove(*group))
    }

    /// Pairs the heaviest groups with the lightest. A light group may be full, so a futile order goes to the next one.
    fn moves(
        &self,
        cluster: &WeighedCluster,
        measure: Measure,
        busy: &mut BTreeSet<GroupId>,
    ) -> Vec<BalanceStep> {
        let mut groups = Vec::from_iter(&cluster.groups);
        groups.sort_by_key(|(_, group)| measure.of(group.weight));
        let mut steps = Vec::new();
        for &(&source, _) in groups.iter().rev() {
            let rest = self.rests.get(&(source, measure));
            if rest.is_some_and(|rest| self.round <= rest.until) || busy.contains(&source) {
                continue;
            }
            let targets =
                groups.iter().filter(|(target, group)| !group.is_avoided && !busy.contains(*target));
            let orders = targets.map_while(|(target, _)| self.order(cluster, measure, source, **target));
            let failures = rest.map_or(0, |rest| rest.failures);
            let orders = Vec::from_iter(orders.take(failures + 1));
            let Some(turn) = failures.checked_rem(orders.len()) else { break };
            let order = orders[turn];
            busy.extend([source, GroupId(order.target)]);
            steps.push(BalanceStep::Give { source, order });
        }
        steps
    }

    fn order(
        &self,
        cluster: &WeighedCluster,
        measure: Measure,
        source: GroupId,
        target: GroupId,
    ) -> Option<GiveSlots> {
        let pair = [source, target].map(|group| &cluster.groups[&group]);
        let limit = |limited: Measure| {
            let [more, less] = pair.map(|group| limited.of(group.weight));
            let half = more.saturating_sub(less) / 2;
            if limited == measure {
                half
            } else {
                half.max(cluster.band(limited, &self.config).slack(more, less))
            }
        };
        let band = cluster.band(measure, &self.config);
        let [more, less] = pair.map(|group| measure.of(group.weight));
        let amount = band.middle().slack(more, less).min(limit(measure));
        (amount > 0 && (more > band.upper || less < band.lower)).then(|| GiveSlots {
            target: target.0,
            by_load: measure == Measure::Load,
            kept: more - amount,
            limit: Some(GroupWeight { memory: limit(Measure::Memory), load: limit(Measure::Load) }),
            slots_min: pair[0].slots.saturating_sub(pair[1].slots) / 2,
            first_slot: (self.round * STRIDE % u64::from(SLOTS)) as u32,
        })
    }
}
