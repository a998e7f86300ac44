//! Reads the live tree, the trash and snapshots alike. It knows no catalog and no export.

mod ascent;
mod later_bytes;

pub use ascent::{Ascent, AscentEnd, Ascents};
pub use later_bytes::SharedExtents;

use crate::{Result, State};
use mooseng_core::history::{Snapshot, View};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Access, Answer, Attr, Caller, DirPage, FileKind, Outcome, Query, Refusal};

pub fn query(state: &State, view: View, caller: &Caller, query: &Query) -> Outcome {
    match view {
        View::Live => crate::query::query(state, caller, query),
        View::Trash => crate::trash::query(state, caller, query),
        View::Snapshot(number) => crate::undo::query(state, number, caller, query),
    }
}

/// Checks a permission as it is in the view.
pub fn may(state: &State, view: View, caller: &Caller, inode: InodeId, access: Access) -> Result<()> {
    query(state, view, caller, &Query::Access { inode, access }).map(drop)
}

/// Answers for an inode on the other side of a volume's border. A snapshot shows a volume as an empty directory.
pub fn query_beyond(snapshot: &Snapshot, query: &Query) -> Outcome {
    let inode = query.inode();
    if snapshot.root.volume().is_some() || !crate::volumes::is_root(inode) {
        return Err(Refusal::Stale);
    }
    match query {
        Query::GetAttr { .. } | Query::Access { .. } => {
            let attr = crate::Inode::file(0o755, 0, 0, snapshot.time).attr(inode);
            Ok(Answer::Attr(Attr { kind: FileKind::Directory, links: 2, ..attr }))
        }
        Query::Lookup { .. } => Err(Refusal::NotFound),
        Query::ReadDir { .. } => Ok(Answer::Entries { entries: DirPage::default(), end: true }),
        Query::Parent { .. } => Ok(Answer::Parent(inode)),
        Query::GetXattr { .. } => Err(Refusal::NoAttribute),
        Query::ListXattr { .. } => Ok(Answer::XattrNames(Vec::new())),
        _ => Err(Refusal::Invalid),
    }
}
