//! Checks that the states of all groups form one namespace.

use super::{Defects, check_namespace};
use crate::State;

/// Joins the inodes, entries, orphans, symlink targets and ACLs of all groups, and checks that they form one tree
/// with correct link counts. Committed transactions count as resolved.
///
/// The states must be simultaneous: each has applied every entry that any replica of its group has applied.
pub fn union(states: &[&State]) -> Result<State, String> {
    let first = states.first().ok_or("there is no group")?;
    let mut union = State::empty(first.config, first.scalars.clone());
    for state in states {
        let mut state = State::clone(state);
        for (intent, commit) in states.iter().flat_map(|other| other.transactions.commit_records()) {
            state.resolve(intent, Some(commit));
        }
        union.namespace.join(&state.namespace)?;
    }
    let mut defects = Defects::default();
    check_namespace(&union, &mut defects);
    defects.add(None, super::check_reachable(&union));
    defects.add(None, super::check_counters(&union));
    defects.0.into_iter().next().map_or(Ok(union), |defect| Err(defect.text))
}
