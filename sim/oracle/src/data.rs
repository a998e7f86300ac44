//! G8: no live file loses its data, and no unreferenced data leaks.
//!
//! Checks each replica's final state, independent of the history. Extents lie within their file, do not
//! overlap, and refer to live slices. Every live slice is referenced. Every pending slice belongs to a live
//! session. No garbage and no unused loan remains once the cluster is healed and idle.

use crate::{FinalState, Oracle, Promise, Violation};
use mooseng_core::id::{InodeId, SessionId, SliceId, Slot};
use mooseng_core::namespace::Attr;
use mooseng_meta_state::State;
use mooseng_sim_model::TreeDump;
use std::collections::{BTreeMap, BTreeSet};

pub struct Data;

impl Oracle for Data {
    fn identity(&self) -> (&'static str, Promise) {
        ("data", Promise(8))
    }

    fn finish(&mut self, end: &FinalState<'_>) -> Result<(), Violation> {
        for replica in end.replicas {
            check_references(&replica.tree)
                .map_err(|what| self.violation(end.at, format!("on {}: {what}", replica.node)))?;
        }
        let serving = end.serving_replicas().count();
        if end.serving == 0 || serving < end.serving {
            return Ok(());
        }
        if let Some((slice, slot)) = end.replicas.iter().find_map(|replica| replica.tree.unused_loan()) {
            return Err(self.violation(end.at, format!("{slot:?} has never returned {slice:?}")));
        }
        let garbage = end.replicas.iter().find_map(|replica| replica.tree.garbage.first());
        let hidden = end.replicas.iter().find_map(|replica| replica.tree.hidden.first());
        let what = match (garbage, hidden) {
            (None, None) => return Ok(()),
            (Some(slice), _) => format!("{slice:?} is garbage but was never deleted"),
            (_, Some((slice, _))) => {
                format!("{slice:?} was cut out of files, but its extents are still there")
            }
        };
        Err(self.violation(end.at, what))
    }
}

/// The loans of a state, for a [`TreeDump`].
pub fn loans_of(state: &State) -> BTreeMap<(SliceId, Slot), u32> {
    let length = |slice| state.data.resolve_record(slice).map_or(0, |live| live.plain_length);
    state.data.loans().map(|loan| (loan, length(loan.0))).collect()
}

/// The referenced bytes of each live slice, under the ID by which extents and loans refer to it.
pub fn referred_of(state: &State) -> Vec<(SliceId, u32)> {
    state.data.referred().map(|(slice, bytes)| (state.data.first_id(slice), bytes)).collect()
}

/// The ID of the parts of an extent's slice, which may belong to any group.
pub fn stored_id(states: &[State], slice: SliceId) -> SliceId {
    states.iter().map(|state| state.data.stored_id(slice)).find(|stored| *stored != slice).unwrap_or(slice)
}

/// Checks the references between inodes, extents, slices and sessions. Returns the first inconsistency.
pub fn check_references(tree: &TreeDump) -> Result<(), String> {
    let inodes: BTreeMap<InodeId, &Attr> =
        tree.inodes.iter().chain(&tree.hidden_files).map(|attr| (attr.inode, attr)).collect();
    let live: BTreeSet<SliceId> = tree.live.iter().copied().collect();
    let mut used: BTreeSet<SliceId> = tree.hidden.iter().map(|(slice, _)| *slice).collect();
    used.extend(tree.loans.keys().map(|(slice, _)| slice));
    let mut extents = tree.extents.clone();
    extents.sort_by_key(|(inode, extent)| (*inode, extent.offset));
    let mut before: Option<(InodeId, u64)> = None;
    for (inode, extent) in &extents {
        let wrong = |what: &str| Err(format!("{extent:?} of {inode:?} {what}"));
        match inodes.get(inode) {
            None => return wrong("belongs to a deleted file"),
            Some(attr) if extent.end() > attr.size => return wrong("extends past the end of the file"),
            Some(_) => {}
        }
        if !live.contains(&extent.slice) {
            return wrong("refers to a slice that is not live");
        }
        if inode.slot() != extent.slice.slot() && !tree.loans.contains_key(&(extent.slice, inode.slot())) {
            return wrong("refers to a slice of another slot without a loan");
        }
        if before.is_some_and(|(of, end)| of == *inode && end > extent.offset) {
            return wrong("overlaps another");
        }
        before = Some((*inode, extent.end()));
        used.insert(extent.slice);
    }
    if let Some(slice) = live.difference(&used).next() {
        return Err(format!("{slice:?} is live but unreferenced"));
    }
    let sessions: BTreeSet<SessionId> = tree.sessions.iter().copied().collect();
    for (slice, session) in &tree.pending {
        if !sessions.contains(session) {
            return Err(format!("{slice:?} is pending for {session}, which is gone"));
        }
    }
    let pending = tree.pending.iter().map(|(slice, _)| slice);
    match tree.garbage.iter().chain(pending).find(|slice| live.contains(slice)) {
        None => Ok(()),
        Some(slice) => Err(format!("{slice:?} is live but also pending or garbage")),
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{Script, verdict};
    use super::*;
    use mooseng_core::namespace::FileExtent;
    use mooseng_sim_model::testing::{attr, file, root_tree};

    fn slice(counter: u64) -> SliceId {
        SliceId::new(0, file(1).slot(), counter).unwrap()
    }

    fn extent(offset: u64, of: u64) -> (InodeId, FileExtent) {
        (file(1), FileExtent { offset, length: 10, slice: slice(of), slice_offset: 0 })
    }

    fn tree() -> TreeDump {
        let mut tree = root_tree();
        tree.inodes.push(Attr { size: 100, ..attr(file(1), 1, 1) });
        tree.extents = vec![extent(50, 2), extent(0, 1)];
        tree.live = vec![slice(1), slice(2)];
        tree.pending = vec![(slice(3), SessionId(7))];
        tree.sessions = vec![SessionId(7)];
        assert_eq!(check_references(&tree), Ok(()));
        tree
    }

    fn error_after(break_it: impl FnOnce(&mut TreeDump)) -> String {
        let mut tree = tree();
        break_it(&mut tree);
        check_references(&tree).unwrap_err()
    }

    #[test]
    fn data_without_a_file_and_files_without_data_are_found() {
        assert!(error_after(|tree| _ = tree.inodes.pop()).ends_with("belongs to a deleted file"));
        assert!(error_after(|tree| tree.inodes[1].size = 59).ends_with("extends past the end of the file"));
        assert!(error_after(|tree| _ = tree.live.pop()).ends_with("refers to a slice that is not live"));
        assert!(error_after(|tree| tree.extents[0].1.offset = 9).ends_with("overlaps another"));
        assert!(error_after(|tree| tree.live.push(slice(9))).ends_with("is live but unreferenced"));
        assert!(
            error_after(|tree| tree.sessions.clear()).ends_with("is pending for session 7, which is gone")
        );
        assert!(error_after(|tree| tree.garbage.push(slice(1))).ends_with("also pending or garbage"));
    }

    #[test]
    fn uncollected_garbage_is_found() {
        let mut garbage = tree();
        garbage.garbage.push(slice(8));
        let script = Script::new();
        let found = verdict(Data, &script, &[script.replica(1, garbage)]);
        assert!(found.unwrap().what.ends_with("was never deleted"));
        assert_eq!(verdict(Data, &script, &[script.replica(1, tree())]), None);
        let mut hidden = tree();
        (hidden.live, hidden.hidden) = ([hidden.live, vec![slice(8)]].concat(), vec![(slice(8), 1)]);
        assert_eq!(check_references(&hidden), Ok(()));
        let found = verdict(Data, &script, &[script.replica(1, hidden)]);
        assert!(found.unwrap().what.ends_with("its extents are still there"));
    }
}
