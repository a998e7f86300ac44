//! What a server's replicas have applied about the slots: their owners, their moves, and the sizes of the groups.
//!
//! Any replica may lag, so this only guides clients and policies. Each group's own state decides what it serves.

use crate::slot_move::GroupSizes;
use crate::state::{SessionRecord, State, StateTable};
use mooseng_core::id::{GroupId, SessionId, Slot};
use mooseng_core::slot_table::{Ownership, SlotTable};
use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct KnownSlots {
    /// The latest line of each slot in any replica.
    pub(crate) table: SlotTable,
    /// The number of moves in `table`.
    pub(crate) moves: u64,
    /// False until the root group's replica has started.
    pub(crate) is_balancing: bool,
    groups: BTreeMap<GroupId, GroupSummary>,
}

#[derive(Default)]
struct GroupSummary {
    records: usize,
    is_departing: bool,
    /// The hash of its table of moved slots, and their number of moves.
    lines_hash: u128,
    moves: u64,
    /// Empty unless slots have been sent to the group.
    sessions: StateTable<SessionRecord>,
}

impl KnownSlots {
    /// Takes constant time, unless the state's slot table has changed.
    pub(super) fn observe(&mut self, state: &State) {
        if self.groups.is_empty() {
            self.table = SlotTable::initial(state.groups_count());
        }
        let summary = self.groups.entry(state.group()).or_default();
        (summary.records, summary.is_departing) = (state.records_count(), state.departure().is_some());
        if state.group() == GroupId::ROOT {
            self.is_balancing = state.is_balancing();
        } else if state.arrivals.len() > 0 {
            summary.sessions = state.sessions.clone();
        }
        if summary.lines_hash != state.moved_slots.sum() {
            state.moved_slots.iter().for_each(|(slot, line)| _ = self.table.update(*slot, *line));
            (summary.lines_hash, summary.moves) =
                (state.moved_slots.sum(), state.slot_table().map_or(0, count_moves));
            self.moves = count_moves(&self.table);
        }
    }

    /// The moves between other groups that a state does not know yet.
    pub(super) fn news_for(&self, state: &State, count_max: usize) -> BTreeMap<Slot, Ownership> {
        if self.groups.get(&state.group()).is_none_or(|summary| summary.moves == self.moves) {
            return BTreeMap::new();
        }
        self.table.moved().filter(|(slot, line)| state.may_learn(*slot, *line)).take(count_max).collect()
    }

    /// The groups that may have got this session with a slot, and so without its client's knowledge.
    pub(crate) fn gaining_groups(&self, session: SessionId) -> Vec<u64> {
        let groups = self.groups.iter().filter(|(_, summary)| summary.sessions.get(&session).is_some());
        groups.map(|(group, _)| group.0).collect()
    }

    /// The groups that have the record of a move.
    pub(crate) fn departing(&self) -> Vec<GroupId> {
        self.groups.iter().filter(|(_, summary)| summary.is_departing).map(|(group, _)| *group).collect()
    }

    pub(crate) fn sizes(&self, excess_min: usize) -> GroupSizes {
        GroupSizes {
            records: self.groups.iter().map(|(group, summary)| (*group, summary.records)).collect(),
            excess_min,
        }
    }
}

fn count_moves(table: &SlotTable) -> u64 {
    table.moved().fold(0, |sum, (_, line)| sum.saturating_add(line.moves()))
}
