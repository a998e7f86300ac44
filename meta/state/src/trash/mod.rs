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

#[cfg(test)]
mod tests;

pub use purge::{EarlyPurge, PURGE_ITEMS_MAX, PurgeReason};
pub(crate) use purge::{purge, purge_in};
pub use query::query;
pub use queues::{TrashItem, TrashKey, TrashQueue, TrashTotal};
pub use records::RemovedName;
pub(crate) use records::TrashedInode;
pub(crate) use removal::RemovedEntry;

use crate::apply::{ApplyContext, update};
use crate::{Inode, State};
use mooseng_core::history::Retention;
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{Attr, Op, Outcome, Refusal, Shape, Subject};
use mooseng_core::time::WallTime;

/// The trash that the directory has keeps its expiry. No time changes, because no program sees the retention.
pub(crate) fn set_retention(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    directory: InodeId,
    retention: Retention,
) -> Outcome {
    state.directory(directory)?;
    if !ctx.caller.is_root() {
        return Err(Refusal::NotPermitted);
    }
    update(state, directory, |record| record.set_retention(retention))
}

/// Refuses an operation on a hidden file. Compaction goes on.
pub(crate) fn refuse_hidden(state: &State, op: &Op) -> Result<(), Refusal> {
    let Shape { subject, inodes: [Some(inode), _], .. } = op.shape() else { return Ok(()) };
    let is_refused = !matches!(subject, Subject::Grant | Subject::Slices) && state.is_hidden(inode);
    if is_refused { Err(Refusal::Stale) } else { Ok(()) }
}

impl State {
    pub fn retention(&self, directory: InodeId) -> Option<Retention> {
        self.directory(directory).ok().map(|record| record.retention())
    }

    /// Would this file be gone without the trash?
    pub fn is_hidden(&self, inode: InodeId) -> bool {
        inode.kind() == IdKind::File
            && !(self.trashed_inodes.is_empty() && self.orphans.is_empty())
            && self.inodes.get(&inode).is_some_and(Inode::is_hidden)
    }

    /// Like [`Self::attr`], without hidden files.
    pub fn live_attr(&self, inode: InodeId) -> Option<Attr> {
        self.attr(inode).filter(|attr| attr.links > 0 || !self.is_hidden(inode))
    }

    pub fn is_in_trash_of(&self, inode: InodeId, directory: InodeId) -> bool {
        self.trashed_inodes.contains(&(inode, directory))
    }

    /// Is a name of this inode in the trash? A file may still have other names.
    pub fn is_trashed(&self, inode: InodeId) -> bool {
        self.first_trashed(inode).is_some()
    }

    /// One of the directories in whose trash the inode is.
    pub fn removed_from(&self, inode: InodeId) -> Option<InodeId> {
        self.first_trashed(inode).map(|(directory, _)| directory)
    }

    /// Has the file been written through another name, after one of its names went into the trash?
    pub fn is_changed_since_removal(&self, file: InodeId) -> bool {
        let version = self.first_trashed(file).map_or(0, |(_, trashed)| trashed.version);
        version != 0 && self.inodes.get(&file).is_some_and(|record| !record.has_contents_of(version))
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
}
