//! Removes records from the trash. The leader or an operator has chosen them.

use super::query::PAGE_RECORDS_MAX;
use super::{TrashItem, TrashKey};
use crate::apply::ApplyContext;
use crate::namespace::unlink;
use crate::{EntryKey, State, Trash, fields};
use mooseng_core::id::{InodeId, Slot};
use mooseng_core::namespace::{Answer, Outcome, Refusal};
use mooseng_core::plant;
use mooseng_core::time::WallTime;
use mooseng_meta_store::keyed_records;
use std::ops::Range;

/// Max records that one command names.
pub const PURGE_ITEMS_MAX: usize = 1_024;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum PurgeReason {
    Expiry,
    /// The memory or the disk of a metadata server is short.
    Memory,
    /// The disks of the chunk servers are.
    Disks,
}

/// The last time that a group has purged trash before its expiry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EarlyPurge {
    pub time: WallTime,
    pub reason: PurgeReason,
}

fields!(enum PurgeReason {
    1 => Expiry,
    2 => Memory,
    3 => Disks,
});
fields!(struct EarlyPurge { time, reason });
keyed_records! { 215 => EarlyPurge: (), }

pub(crate) fn purge(state: &mut State, time: WallTime, items: &[TrashItem], reason: PurgeReason) {
    let before = state.trash.total();
    let orphans = Vec::from_iter(items.iter().filter_map(|item| state.purge_item(*item)));
    if reason != PurgeReason::Expiry && state.trash.total() != before {
        state.trash.early_purge.insert((), EarlyPurge { time, reason });
    }
    unlink::collect(state, &orphans);
}

/// An operator's purge: the names of one page of a listing, or their inodes in one slot. For an unused directory, it is
/// one page of all the group's trash, or `NotFound`.
pub(crate) fn purge_in(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    directory: InodeId,
    cookies: Range<u64>,
    inodes: &[InodeId],
) -> Outcome {
    if !ctx.caller.is_root() {
        return Err(Refusal::NotPermitted);
    }
    if directory == InodeId::unused_in(directory.slot()) {
        let queues = state
            .trash
            .trash_queues
            .partitions()
            .filter(|(slot, _)| !state.moves.is_frozen(&state.layout, *slot));
        let items = queues.flat_map(|(_, queues)| queues.iter()).map(|((_, item), ())| *item);
        let items = Vec::from_iter(items.take(PURGE_ITEMS_MAX));
        purge(state, ctx.time, &items, PurgeReason::Expiry);
        return if items.is_empty() { Err(Refusal::NotFound) } else { Ok(Answer::Done) };
    }
    let is_in_one_slot =
        |first: &InodeId| cookies.is_empty() && inodes.iter().all(|inode| inode.slot() == first.slot());
    if inodes.len() > PURGE_ITEMS_MAX || !inodes.first().is_none_or(is_in_one_slot) {
        return Err(Refusal::Invalid);
    }
    let names = state.trash.removed_in(directory, cookies.start.saturating_add(1)..=cookies.end);
    for cookie in Vec::from_iter(names.take(PAGE_RECORDS_MAX).map(|(cookie, _)| cookie)) {
        state.trash.take_removed_name(EntryKey { directory, cookie });
    }
    let orphans = Vec::from_iter(inodes.iter().filter_map(|inode| state.purge_inode(*inode, directory)));
    unlink::collect(state, &orphans);
    Ok(Answer::Done)
}

impl Trash {
    pub fn early_purge(&self) -> Option<EarlyPurge> {
        self.early_purge.get(&()).copied()
    }
}

impl State {
    /// Purges any one record of a slot. Returns false if it has none.
    pub(crate) fn purge_one_in(&mut self, slot: Slot) -> bool {
        let first = self.trash.trash_queues.partition(slot).and_then(|queues| queues.first());
        let Some((&(_, item), ())) = first else { return false };
        self.purge_item(item);
        true
    }

    /// Returns the hidden file that has become an orphan. No client can have it open.
    fn purge_item(&mut self, item: TrashItem) -> Option<InodeId> {
        match item.record {
            TrashKey::Name { directory, cookie } => {
                let key = EntryKey { directory, cookie };
                if self.trash.removed_names.get(&key)?.expiry == item.expiry {
                    self.trash.take_removed_name(key);
                }
                None
            }
            TrashKey::Inode { inode, directory } => {
                let is_meant = self.trash.trashed_inodes.get(&(inode, directory))?.expiry == item.expiry;
                if is_meant { self.purge_inode(inode, directory) } else { None }
            }
        }
    }

    fn purge_inode(&mut self, inode: InodeId, directory: InodeId) -> Option<InodeId> {
        let trashed = self.trash.take_trashed(inode, directory)?;
        self.last_moves.forget(&self.trash, &self.namespace, inode);
        let bytes = trashed.bytes?;
        if self.trash.is_trashed(inode) || plant!("purged-file-stays", false, true) {
            self.trash.count_hidden(&self.data, &self.namespace, inode, Some(bytes));
            return None;
        }
        self.namespace.add_orphan(inode);
        Some(inode)
    }
}
