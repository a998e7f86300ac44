//! Splits a history into independent partitions that can be searched separately.
//!
//! Operations on the same inode share a partition, and renames, links and lookups join the inodes that they
//! touch. Joining every directory to its parent would leave only one partition, so **stable** directories are
//! exempt. A directory is stable if its creation finished before its first use, it is never looked up, moved
//! or removed, and its parent is never queried. It is part of the initial state of its own partition, and
//! only its mkdir belongs to the parent's. Slices belong to the file that they were granted for.

use crate::history::{CallInput, History, Operation};
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::{AclSummary, Answer, Name, Op, Outcome, Query};
use std::collections::{BTreeMap, BTreeSet};

/// Operations that can be ordered independently of all other partitions.
#[derive(Default)]
pub(super) struct Partition<'a> {
    /// The stable directories that the operations use: the model key, operation and outcome of each mkdir.
    pub(super) initial: Vec<(u64, &'a Op, &'a Outcome)>,
    pub(super) operations: Vec<&'a Operation>,
}

/// A successful mkdir.
struct Creation<'a> {
    operation: &'a Operation,
    outcome: &'a Outcome,
    parent: InodeId,
}

/// Disjoint sets of inodes, one per partition.
#[derive(Default)]
struct UnionFind {
    parents: BTreeMap<InodeId, InodeId>,
}

impl UnionFind {
    fn find(&self, id: InodeId) -> InodeId {
        let mut at = id;
        while let Some(next) = self.parents.get(&at) {
            at = *next;
        }
        at
    }

    fn join(&mut self, one: InodeId, other: InodeId) {
        let (one, other) = (self.find(one), self.find(other));
        if one != other {
            self.parents.insert(other, one);
        }
    }
}

pub(super) fn partition(history: &History) -> Vec<Partition<'_>> {
    let operations: Vec<&Operation> =
        history.operations().iter().filter(|operation| !operation.is_not_executed()).collect();
    if operations.iter().any(|operation| spans_a_tree(&operation.input)) {
        return vec![Partition { initial: Vec::new(), operations }];
    }
    let created = created_directories(&operations);
    let granted = granted(&operations);
    let touched = |operation: &Operation| touched(operation, &granted);
    let stable = stable_directories(&operations, &created, &touched);

    let mut sets = UnionFind::default();
    for operation in &operations {
        let touched = touched(operation);
        for id in &touched[1..] {
            if !stable.contains(id) {
                sets.join(touched[0], *id);
            }
        }
        if let Some(Op::Rename { source_parent, target_parent, .. }) = operation.change() {
            sets.join(*source_parent, *target_parent);
        }
    }

    let mut parts: BTreeMap<InodeId, Partition<'_>> = BTreeMap::new();
    for operation in &operations {
        let root = sets.find(touched(operation)[0]);
        parts.entry(root).or_default().operations.push(operation);
    }
    for id in &stable {
        let created = &created[id];
        if sets.find(*id) != sets.find(created.parent)
            && let Some(part) = parts.get_mut(&sets.find(*id))
            && let CallInput::Change(change) = &created.operation.input
        {
            part.initial.push((created.operation.model_key(), change, created.outcome));
        }
    }
    parts.into_values().collect()
}

/// Totals and quotas depend on everything below a directory.
fn spans_a_tree(input: &CallInput) -> bool {
    matches!(
        input,
        CallInput::Change(Op::SetQuota { .. }) | CallInput::Query(Query::Usage { .. } | Query::Space { .. })
    )
}

/// Maps each slice to the file that it was granted for, according to the replies.
fn granted(operations: &[&Operation]) -> BTreeMap<SliceId, InodeId> {
    let mut granted = BTreeMap::new();
    for operation in operations {
        if let (Some(Op::GrantSlices { inode, .. }), Some((_, Ok(Answer::Slices { first, count }), _))) =
            (operation.change(), operation.answered())
        {
            let slices = (0..u64::from(*count)).filter_map(|ahead| first.plus(ahead));
            granted.extend(slices.map(|slice| (slice, *inode)));
        }
    }
    granted
}

fn created_directories<'a>(operations: &[&'a Operation]) -> BTreeMap<InodeId, Creation<'a>> {
    let mut created = BTreeMap::new();
    for operation in operations.iter().copied() {
        if let (Some(Op::Mkdir { parent, .. }), Some((_, outcome, _))) =
            (operation.change(), operation.answered())
            && let Ok(Answer::Attr(attr)) = outcome
        {
            created.insert(attr.inode, Creation { operation, outcome, parent: *parent });
        }
    }
    created
}

/// Finds the stable directories, as defined in the module documentation.
fn stable_directories(
    operations: &[&Operation],
    created: &BTreeMap<InodeId, Creation<'_>>,
    touched: &dyn Fn(&Operation) -> Vec<InodeId>,
) -> BTreeSet<InodeId> {
    let mut by_name: BTreeMap<(InodeId, &Name), Vec<InodeId>> = BTreeMap::new();
    for (id, creation) in created {
        if let Some(Op::Mkdir { parent, name, .. }) = creation.operation.change() {
            by_name.entry((*parent, name)).or_default().push(*id);
        }
    }
    // The reply to a mkdir does not show which ACLs the directory has inherited.
    let has_acls =
        |id: &InodeId| matches!(created[id].outcome, Ok(Answer::Attr(attr)) if attr.acls != AclSummary::NONE);
    let mut stable: BTreeSet<InodeId> = created.keys().copied().filter(|id| !has_acls(id)).collect();
    for operation in operations {
        for name in affected_names(operation) {
            for id in by_name.get(&name).map_or(&[][..], Vec::as_slice) {
                stable.remove(id);
            }
        }
        // The parent of a directory depends on every operation that moves it.
        if let CallInput::Query(Query::Parent { directory }) = &operation.input {
            stable.remove(directory);
        }
        let first = touched(operation)[0];
        let after_creation = |creation: &Creation<'_>| {
            creation.operation.ended().is_some_and(|ended| ended < operation.called)
        };
        if created.get(&first).is_some_and(|creation| !after_creation(creation)) {
            stable.remove(&first);
        }
        // All inodes of one batch share a partition.
        if let Some(Op::SetAccessTimes { times }) = operation.change() {
            stable.retain(|id| times.iter().all(|time| time.inode != *id));
        }
        // Whether a directory may move depends on all ancestors of the destination.
        if let Some(Op::Rename { source_parent, target_parent, .. }) = operation.change()
            && source_parent != target_parent
        {
            for start in [*source_parent, *target_parent] {
                mark_ancestors_unstable(start, created, &mut stable);
            }
        }
    }
    stable
}

fn mark_ancestors_unstable(
    start: InodeId,
    created: &BTreeMap<InodeId, Creation<'_>>,
    stable: &mut BTreeSet<InodeId>,
) {
    let mut seen = BTreeSet::new();
    let mut at = start;
    while let Some(creation) = created.get(&at)
        && seen.insert(at)
    {
        stable.remove(&at);
        at = creation.parent;
    }
}

/// The names that an operation may remove, rebind or look up.
fn affected_names(operation: &Operation) -> Vec<(InodeId, &Name)> {
    match &operation.input {
        CallInput::Change(Op::Rmdir { parent, name } | Op::Unlink { parent, name, .. })
        | CallInput::Query(Query::Lookup { parent, name }) => vec![(*parent, name)],
        CallInput::Change(Op::Rename { source_parent, source_name, target_parent, target_name, .. }) => {
            vec![(*source_parent, source_name), (*target_parent, target_name)]
        }
        CallInput::Change(_) | CallInput::Query(_) => vec![],
    }
}

/// The inodes that an operation touches, its main target first.
fn touched(operation: &Operation, granted: &BTreeMap<SliceId, InodeId>) -> Vec<InodeId> {
    let file_of = |slice: &SliceId| granted.get(slice).copied().unwrap_or(InodeId::ROOT);
    let mut touched = match &operation.input {
        CallInput::Change(change) => match change {
            Op::Rename { source_parent, .. } => vec![*source_parent],
            Op::Commit { inode, slices, .. } | Op::Compact { inode, slices, .. } => {
                [*inode].into_iter().chain(slices.iter().map(|info| file_of(&info.slice))).collect()
            }
            Op::StoreInline { slice, places } => {
                let inline = places.iter().map(|place| file_of(&place.inline));
                inline.chain([file_of(&slice.slice)]).collect()
            }
            Op::Rewrite { old, slice } => vec![file_of(old), file_of(&slice.slice)],
            Op::AbandonSlices { slices } if slices.is_empty() => vec![InodeId::ROOT],
            Op::AbandonSlices { slices } => slices.iter().map(file_of).collect(),
            Op::SetAccessTimes { times } if times.is_empty() => vec![InodeId::ROOT],
            Op::SetAccessTimes { times } => times.iter().map(|time| time.inode).collect(),
            other => other.inodes().into_iter().flatten().collect(),
        },
        CallInput::Query(query) => vec![query.inode()],
    };
    match operation.answered() {
        Some((_, Ok(Answer::Attr(attr)), _)) => touched.push(attr.inode),
        Some((_, Ok(Answer::Parent(inode) | Answer::Elsewhere { inode, .. }), _)) => touched.push(*inode),
        Some((_, Ok(Answer::Entries { entries, .. }), _)) => {
            touched.extend(entries.iter().map(|entry| entry.inode));
        }
        _ => {}
    }
    touched
}
