//! What a server knows about the slots: their owners, their moves, and the sizes of the groups.
//!
//! Any replica may lag, so this only guides clients and policies. Each group's own state decides what it serves.

use crate::transaction::GroupSizes;
use mooseng_core::id::{GroupId, Slot};
use mooseng_core::slot_table::{Ownership, SlotTable};
use mooseng_meta_state::State;
use std::collections::BTreeMap;

#[derive(Default)]
pub struct KnownSlots {
    /// The latest line of each slot in any replica.
    pub table: SlotTable,
    /// The number of moves in `table`.
    pub moves: u64,
    /// False until the root group's replica has started.
    pub is_balancing: bool,
    /// The root group has more replicas than the others.
    pub is_root_wide: bool,
    /// The replicas on this server.
    groups: BTreeMap<GroupId, GroupSummary>,
    pub(crate) records: BTreeMap<GroupId, usize>,
}

#[derive(Default)]
struct GroupSummary {
    is_departing: bool,
    /// The hash of its table of moved slots, and their number of moves.
    lines_hash: u128,
    moves: u64,
}

impl KnownSlots {
    /// Takes constant time, unless the state's slot table has changed.
    pub(crate) fn observe(&mut self, state: &State) {
        if self.groups.is_empty() {
            self.table = SlotTable::initial(state.layout.groups_count());
        }
        let summary = self.groups.entry(state.layout.group()).or_default();
        summary.is_departing = state.moves.departure(&state.layout).is_some();
        self.records.insert(state.layout.group(), state.records_count());
        if state.layout.group() == GroupId::ROOT {
            self.is_balancing = state.moves.is_balancing();
        }
        if summary.lines_hash != state.layout.moved_slots().sum() {
            state.layout.moved_slots().iter().for_each(|(slot, line)| _ = self.table.update(*slot, *line));
            (summary.lines_hash, summary.moves) =
                (state.layout.moved_slots().sum(), state.layout.slot_table().moves());
            self.moves = self.table.moves();
        }
    }

    /// Adopts the lines that one entry has changed. [`Self::observe`] then need not read all of them.
    pub(crate) fn observe_lines(&mut self, state: &State, slots: impl Iterator<Item = Slot>) {
        let Some(summary) = self.groups.get_mut(&state.layout.group()) else { return };
        summary.lines_hash = state.layout.moved_slots().sum();
        summary.moves = state.layout.slot_table().moves();
        self.learn(slots.map(|slot| (slot, state.layout.ownership(slot))));
    }

    /// The moves between other groups that a state does not know yet.
    pub fn news_for(&self, state: &State, count_max: usize) -> BTreeMap<Slot, Ownership> {
        if self.groups.get(&state.layout.group()).is_none_or(|summary| summary.moves == self.moves) {
            return BTreeMap::new();
        }
        let new = self.table.moved().filter(|(slot, line)| state.layout.may_learn(*slot, *line));
        new.take(count_max).collect()
    }

    /// Adopts the moves that another server knows of.
    pub fn learn(&mut self, lines: impl Iterator<Item = (Slot, Ownership)>) {
        if !self.groups.is_empty() && lines.filter(|(slot, line)| self.table.update(*slot, *line)).count() > 0
        {
            self.moves = self.table.moves();
        }
    }

    /// Forgets a replica that this server no longer has.
    pub fn forget(&mut self, group: GroupId) {
        self.groups.remove(&group);
    }

    /// The groups that have the record of a move.
    pub fn departing(&self) -> Vec<GroupId> {
        self.groups.iter().filter(|(_, summary)| summary.is_departing).map(|(group, _)| *group).collect()
    }

    pub fn sizes(&self, excess_min: usize) -> GroupSizes {
        GroupSizes {
            records: self.records.clone(),
            avoided: self.is_root_wide.then_some(GroupId::ROOT),
            excess_min,
        }
    }
}
