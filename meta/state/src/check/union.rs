//! Checks that the states of all groups form one namespace.

use super::{Defects, check_namespace};
use crate::store::by_slot::{BySlot, SlotKey};
use crate::{Inode, State, StateRecord, StateTable};

/// Joins the inodes, entries, orphans, symlink targets and ACLs of all groups, and checks that they form one tree
/// with correct link counts. Committed transactions count as resolved.
///
/// The states must be simultaneous: each has applied every entry that any replica of its group has applied.
pub fn union(states: &[&State]) -> Result<State, String> {
    let first = states.first().ok_or("there is no group")?;
    let mut union = State::empty(first.config, first.scalars.clone());
    for state in states {
        let mut state = State::clone(state);
        for (intent, commit) in states.iter().flat_map(|coordinator| coordinator.commit_records()) {
            state.resolve(intent, Some(commit));
        }
        for (id, inode) in state.inodes.iter() {
            if union.inodes.insert(*id, inode.clone()).is_some() {
                return Err(format!("two groups have {id:?} in table {}", Inode::TABLE));
            }
        }
        join(union.entries.untracked(), &state.entries)?;
        join(&mut union.counters, &state.counters)?;
        join(&mut union.orphans, &state.orphans)?;
        join(union.targets.untracked(), &state.targets)?;
        join(union.acls.untracked(), &state.acls)?;
    }
    let mut defects = Defects::default();
    check_namespace(&union, &mut defects);
    defects.add(None, super::check_reachable(&union));
    defects.add(None, super::check_counters(&union));
    defects.0.into_iter().next().map_or(Ok(union), |defect| Err(defect.text))
}

fn join<R: StateRecord<Key: SlotKey + std::fmt::Debug>>(
    all: &mut BySlot<StateTable<R>>,
    part: &BySlot<StateTable<R>>,
) -> Result<(), String> {
    match part.iter().find(|(key, record)| all.insert(R::Key::clone(key), R::clone(record)).is_some()) {
        Some((key, _)) => Err(format!("two groups have {key:?} in table {}", R::TABLE)),
        None => Ok(()),
    }
}
