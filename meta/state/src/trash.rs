//! The trash: keeps the names and inodes that programs have removed, until they expire or space is short.
//!
//! ```text
//!   last name removed       no client has it open          last record purged
//!   ──────────────► orphan ──────────────────────► hidden ───────────────────► hidden orphan ──► deleted
//! ```
//!
//! Only the trash's view shows a *hidden* file. For all other requests it is as if it had been deleted.

mod check;
mod purge;
mod query;
mod queues;
mod records;
mod removal;
mod union;

#[cfg(test)]
mod tests;

pub use purge::{EarlyPurge, PURGE_ITEMS_MAX, PurgeReason};
pub(crate) use purge::{purge, purge_in};
pub use query::{query, query_since};
pub use queues::{TrashItem, TrashKey, TrashOwner, TrashQueue, TrashTotal};
pub use records::RemovedName;
pub(crate) use records::TrashedInode;
pub(crate) use removal::RemovedEntry;

use crate::apply::{ApplyContext, update};
use crate::subject::subject;
use crate::{BySlot, Inode, Namespace, Result, SmallTable, State, StateTable};
use mooseng_core::history::Retention;
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{Attr, Op, Outcome, Refusal, Shape, Subject};
use mooseng_core::time::WallTime;
use mooseng_meta_store::by_slot::SlotSums;
use mooseng_meta_store::tree::Tree;
use std::cell::LazyCell;

subject! {
    /// The removed names and files that can still be restored.
    pub struct Trash {
        slot_tables {
            removed_names: BySlot<StateTable<RemovedName>>,
            trashed_inodes: BySlot<StateTable<TrashedInode>>,
        }
        slot_indexes {
            /// The trash by owner and expiry, and the first expiry of each lane.
            252 => trash_queues: BySlot<Tree<(queues::TrashLane, TrashItem), ()>>,
            253 => trash_heads: BySlot<Tree<(WallTime, queues::TrashLane), ()>>,
            /// The trash of each owner, and of all.
            254 => trash_totals: SlotSums<Option<TrashOwner>, TrashTotal>,
        }
        tables {
            early_purge: SmallTable<EarlyPurge>,
        }
    }
}

/// Max removals of one file that one request compares with it.
const COMPARED_MAX: usize = 256;

/// The trash that the directory has keeps its expiry. No time changes, because no program sees the retention.
pub(crate) fn set_retention(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    directory: InodeId,
    retention: Retention,
) -> Outcome {
    state.namespace.directory(directory)?;
    if !ctx.caller.is_root() {
        return Err(Refusal::NotPermitted);
    }
    update(state, directory, |record| record.set_retention(retention))
}

/// Refuses an operation on a hidden file. Compaction goes on.
pub(crate) fn refuse_hidden(state: &State, op: &Op) -> Result<()> {
    let Shape { subject, inodes: [Some(inode), _], .. } = op.shape() else { return Ok(()) };
    let is_refused = !matches!(subject, Subject::Grant | Subject::Slices) && state.is_hidden(inode);
    if is_refused { Err(Refusal::Stale) } else { Ok(()) }
}

impl Trash {
    /// When the inode last entered this directory's trash, if it is there.
    pub fn removal_time(&self, inode: InodeId, directory: InodeId) -> Option<WallTime> {
        self.trashed_inodes.get(&(inode, directory)).map(|trashed| trashed.removed)
    }

    /// Is a name of this inode in the trash? A file may still have other names.
    pub fn is_trashed(&self, inode: InodeId) -> bool {
        self.first_trashed(inode).is_some()
    }

    /// One of the directories in whose trash the inode is.
    pub fn removed_from(&self, inode: InodeId) -> Option<InodeId> {
        self.first_trashed(inode).map(|(directory, _)| directory)
    }

    /// Each removed name with its directory.
    pub fn removed_names(&self) -> impl Iterator<Item = (InodeId, &RemovedName)> {
        self.removed_names.iter().map(|(key, name)| (key.directory, name))
    }

    /// Each trashed inode with the directory of its name, and its expiry.
    pub fn trashed_inodes(&self) -> impl Iterator<Item = (InodeId, InodeId, WallTime)> {
        self.trashed_inodes.iter().map(|((inode, directory), trashed)| (*inode, *directory, trashed.expiry))
    }

    fn first_trashed(&self, inode: InodeId) -> Option<(InodeId, &TrashedInode)> {
        let partition = self.trashed_inodes.partition(inode.slot())?;
        let ((found, directory), trashed) = partition.first_from(&(inode, InodeId::default()))?;
        (*found == inode).then_some((*directory, trashed))
    }

    pub(crate) fn is_purged(&self, namespace: &Namespace, directory: InodeId) -> bool {
        !namespace.inodes().contains(&directory) && !self.is_trashed(directory)
    }
}

impl State {
    pub fn retention(&self, directory: InodeId) -> Option<Retention> {
        self.namespace.directory(directory).ok().map(|record| record.retention())
    }

    /// Would this file be gone without the trash?
    pub fn is_hidden(&self, inode: InodeId) -> bool {
        inode.kind() == IdKind::File
            && !(self.trash.trashed_inodes.is_empty() && self.namespace.orphans().is_empty())
            && self.namespace.inodes().get(&inode).is_some_and(Inode::is_hidden)
    }

    /// The next inode in the trash, and whether only the trash needs its extents.
    pub fn trashed_after(&self, last: InodeId) -> Option<(InodeId, bool)> {
        let mut inodes =
            self.trash.trashed_inodes.iter_from(&(last, InodeId::default())).map(|((inode, _), _)| *inode);
        let inode = inodes.find(|inode| *inode != last)?;
        // A cut can show one extent as two.
        let is_whole = self.data.cuts_in(inode, 0, u64::MAX).next().is_none();
        Some((inode, self.is_hidden(inode) && !self.undo.has_past(inode) && is_whole))
    }

    /// Like [`Self::attr`], without hidden files.
    pub fn live_attr(&self, inode: InodeId) -> Option<Attr> {
        self.attr(inode).filter(|attr| attr.links > 0 || !self.is_hidden(inode))
    }

    /// False for a directory of another group.
    pub fn has_empty_trash(&self, directory: InodeId) -> bool {
        self.layout.owns(directory) && self.trash.removed_in(directory, 0..=u64::MAX).next().is_none()
    }

    /// May the file have changed after any of its removals? It says yes rather than visit many records.
    pub fn is_changed_since_any_removal(&self, file: InodeId) -> bool {
        let records = self.trash.trashed_inodes.iter_from(&(file, InodeId::default()));
        let mut records = records.map_while(|((inode, _), trashed)| (*inode == file).then_some(trashed));
        self.is_changed_since(file, records.by_ref().take(COMPARED_MAX)) || records.next().is_some()
    }

    /// Have its data or extended attributes changed through another name, after its last removal from this directory?
    pub fn is_changed_since_removal(&self, file: InodeId, directory: InodeId) -> bool {
        self.is_changed_since(file, self.trash.trashed_inodes.get(&(file, directory)).into_iter())
    }

    fn is_changed_since<'a>(&self, file: InodeId, removals: impl Iterator<Item = &'a TrashedInode>) -> bool {
        let Some(record) = self.namespace.inodes().get(&file) else { return false };
        let hash = LazyCell::new(|| self.namespace.xattrs_hash(file));
        let mut linked = removals.filter(|trashed| trashed.version != 0);
        linked.any(|trashed| !record.has_contents_of(trashed.version) || trashed.xattrs_hash != *hash)
    }
}
