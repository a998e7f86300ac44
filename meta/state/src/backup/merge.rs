//! Merges the states of all groups into the state of a cluster with one group.

use crate::{Reader, ServerMode, State, StateRecord, Table, TableVisitor, sessions};
use mooseng_core::id::{SLOTS, Slot};
use mooseng_core::time::WallTime;
use std::borrow::Borrow;

/// Merges the states of one instant, in the order of their groups. Committed transactions take effect, the others are
/// aborted, and all sessions end. A grace period that the exact totals call for begins at `time`.
pub fn merge(states: Vec<State>, time: WallTime) -> Result<State, String> {
    let root = states.first().ok_or("there is no group")?;
    if !root.ready_groups().eq(states.iter().map(State::group)) {
        return Err("a group is missing".into());
    }
    let owners = |slot: &Slot| states.iter().filter(|state| state.owns_slot(*slot)).count();
    if let Some(slot) = (0..SLOTS).filter_map(Slot::new).find(|slot| owners(slot) != 1) {
        return Err(format!("slot {} has {} owners", slot.get(), owners(&slot)));
    }
    let mut merged = State::empty(root.config, root.scalars);
    let commits =
        states.iter().flat_map(State::commit_records).map(|(intent, commit)| (intent, commit.clone()));
    let commits = Vec::from_iter(commits);
    for (position, mut state) in states.into_iter().enumerate() {
        commits.iter().for_each(|(intent, commit)| state.resolve(*intent, Some(commit)));
        for session in Vec::from_iter(state.sessions()) {
            sessions::end(&mut state, session);
        }
        forget_other_groups(&mut state);
        merged.scalars.stamp = merged.stamp().max(state.stamp());
        let mut copier = Copier { source: &state, is_root: position == 0, target: &mut merged, failed: None };
        State::visit_tables(&mut copier);
        if let Some(table) = copier.failed {
            return Err(format!("two groups have the same record in table {table}"));
        }
    }
    // The age of an inline slice is an index of its group's log.
    let index = merged.applied();
    for (slice, _) in merged.inline.clone().iter() {
        merged.inline.change(slice, |inline| inline.index = index);
    }
    for (server, mode) in Vec::from_iter(merged.server_modes()) {
        merged.set_server_mode(server, ServerMode { sealed: 0, ..mode });
    }
    merged.become_root_group();
    merged.rebuild_derived();
    crate::quota::count_again(std::slice::from_mut(&mut merged));
    for (directory, _) in merged.quotas.clone().iter() {
        merged.charged_quotas.insert(*directory, ());
    }
    merged.update_grace_periods(time);
    Ok(merged)
}

fn forget_other_groups(state: &mut State) {
    state.added_groups = Default::default();
    state.placed_leaders = Default::default();
    state.placements = Default::default();
    state.intents = Default::default();
    state.commit_records = Default::default();
    state.moved_slots = Default::default();
    state.departure = Default::default();
    state.arrivals = Default::default();
    state.staged = Default::default();
    state.balancing = Default::default();
    state.slot_backups = Default::default();
}

/// Copies records through their encoding, which leaves out all derived values.
struct Copier<'a> {
    source: &'a State,
    /// The root group also supplies the tables that belong to no slot.
    is_root: bool,
    target: &'a mut State,
    failed: Option<u8>,
}

impl TableVisitor for Copier<'_> {
    fn visit<T: Table>(&mut self, table: fn(&State) -> &T) {
        let (number, mut bytes) = (T::Record::TABLE, Vec::new());
        if !self.is_root && !self.source.is_moving_table(number) {
            return;
        }
        for (key, record) in table(self.source).records(None) {
            bytes.clear();
            record.borrow().put(key.borrow(), &mut bytes);
            if self.target.restore_record(number, &mut Reader::new(&bytes)) != Ok(true) {
                self.failed = Some(number);
            }
        }
    }
}
