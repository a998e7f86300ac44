//! Which inodes a change invalidates in client caches, and which inodes a cached reply depends on.

#![deny(clippy::wildcard_enum_match_arm)]

use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Name, Op, Outcome, Query, Refusal};
use mooseng_core::plant;
use mooseng_meta_state::State;

/// A directory entry: parent and name.
pub type Key = (InodeId, Name);

/// The entries that a change resolves or creates, without duplicates.
pub fn keys(op: &Op) -> Vec<Key> {
    let names = op.names().into_iter().flatten();
    let mut keys: Vec<Key> = names.map(|(parent, name)| (parent, name.clone())).collect();
    keys.dedup();
    keys
}

/// The inodes whose attributes, entries, extended attributes or contents the change may modify, without
/// duplicates.
pub fn touched(state: &State, op: &Op) -> Vec<InodeId> {
    if op.changes_nothing_cached() {
        return Vec::new();
    }
    let mut touched: Vec<InodeId> = op.changed_inodes().into_iter().flatten().collect();
    if op.removes_names() {
        let [source, target] = op.names();
        let target = plant!("replaced-inode-not-recalled", target, None);
        let resolve =
            |(parent, name): (InodeId, &Name)| state.find(parent, name).ok().map(|(_, inode)| inode);
        let source =
            plant!("renamed-inode-not-recalled", source, source.filter(|_| !matches!(op, Op::Rename { .. })));
        touched.extend([source, target].into_iter().flatten().filter_map(resolve));
    }
    touched.sort_unstable();
    touched.dedup();
    touched
}

/// The inodes that must be leased for this reply to stay valid. A lease on the parent covers a negative
/// lookup. No lease covers a stale inode.
pub fn covering(query: &Query, outcome: &Outcome) -> [Option<InodeId>; 2] {
    if matches!(outcome, Err(Refusal::Stale)) {
        return [None, None];
    }
    match query {
        Query::Lookup { parent, .. } => match outcome {
            Ok(Answer::Attr(attr)) => [Some(*parent), Some(attr.inode)],
            _ => [Some(*parent), None],
        },
        Query::GetAttr { inode }
        | Query::Access { inode, .. }
        | Query::ReadLink { inode }
        | Query::GetXattr { inode, .. }
        | Query::ListXattr { inode } => [Some(*inode), None],
        // Moving a directory counts as a change to the directory itself.
        Query::ReadDir { directory, .. } | Query::Parent { directory } => [Some(*directory), None],
        // Maps, locks and totals change without a recall, so no lease covers them.
        Query::Map { .. } | Query::GetLock { .. } | Query::Usage { .. } | Query::Space { .. } => [None, None],
    }
}
