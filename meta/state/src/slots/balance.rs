//! Decides which slots an overfull group gives to the smallest.
//!
//! A step moves at most half of their difference. So the target never ends up larger than the source, and no placement
//! repeats.

use super::{Batch, select};
use crate::State;
use mooseng_core::id::{GroupId, SLOTS, Slot};
use std::collections::BTreeMap;

/// The number of records in each group.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct GroupSizes {
    pub records: BTreeMap<GroupId, usize>,
    /// A smaller excess over the mean is not worth the loss of locality.
    pub excess_min: usize,
    /// A group whose changes cost more than those of the others. It gets no directories and no slots.
    pub avoided: Option<GroupId>,
}

impl GroupSizes {
    /// The groups with over 1.25 times the mean.
    pub fn overfull(&self) -> Vec<GroupId> {
        let takers = self.records.keys().filter(|group| Some(**group) != self.avoided).count();
        let mean = self.records.values().sum::<usize>() / takers.max(1);
        let limit = mean.saturating_add(self.excess_min.max(mean / 4));
        self.records.iter().filter(|(_, records)| **records > limit).map(|(group, _)| *group).collect()
    }

    /// The smallest of these groups, and its size.
    pub fn smallest(&self, groups: &[GroupId]) -> Option<(GroupId, usize)> {
        let known = groups.iter().filter_map(|group| Some((*group, *self.records.get(group)?)));
        known.filter(|(group, _)| Some(*group) != self.avoided).min_by_key(|(_, records)| *records)
    }
}

/// The failed moves of one group. An attempt holds up clients, so the next one comes later and takes other slots.
#[derive(Debug, Default)]
pub struct Setbacks {
    /// The rounds of the balancer that the last failure has cost, and those that are still to skip.
    penalty: u32,
    skipped: u32,
    first_slot: u16,
}

impl Setbacks {
    const PENALTY_MAX: u32 = 63;
    /// The golden section of the slots, which spreads the attempts evenly.
    const STRIDE: u16 = 2_531;

    /// Counts a round. Returns whether the group may try a move in it.
    pub fn is_due(&mut self) -> bool {
        let left = self.skipped.saturating_sub(1);
        std::mem::replace(&mut self.skipped, left) == 0
    }

    pub fn first_slot(&self) -> Slot {
        Slot::new(self.first_slot).unwrap_or_default()
    }

    pub fn on_success(&mut self) {
        self.penalty = 0;
    }

    pub fn on_failure(&mut self) {
        let penalty = Self::PENALTY_MAX.min(self.penalty * 2 + 1);
        *self = Self { penalty, skipped: penalty, first_slot: (self.first_slot + Self::STRIDE) % SLOTS };
    }
}

/// The slots that a group gives to one with `target_records`. It prefers those from `first` on.
pub fn plan_balance(state: &State, target_records: usize, slots_max: usize, first: Slot) -> Batch {
    let used = state.used_slots();
    let wanted = used.range(first..).chain(used.range(..first)).copied();
    select(state, wanted, slots_max, state.records_count().saturating_sub(target_records) / 2)
}
