//! Chooses the files that the next scan visits: those that have changed, and those with unfinished work. Pure.
//!
//! The state has no index from slices to files. So if a mostly dead slice belongs to none of the changed files, the
//! scan after that visits its whole slot.

use mooseng_core::id::{InodeId, SliceId, Slot};
use mooseng_core::limit;
use mooseng_meta_state::{FileChange, State};
use std::collections::{BTreeMap, BTreeSet};

/// Beyond this many files or slices, a scope takes their whole slots.
const SCOPE_ITEMS_MAX: usize = 65_536;

#[derive(Default)]
pub(super) struct Scope {
    pub(super) has_all: bool,
    slots: BTreeSet<Slot>,
    files: BTreeSet<(Slot, InodeId)>,
    /// Slices of which a slot's files refer to little, and whether the scan has met each.
    sparse: BTreeMap<(Slot, SliceId), bool>,
}

impl Scope {
    /// Adds the changes after number `seen`.
    pub(super) fn add_changes(
        &mut self,
        state: &State,
        seen: &mut Option<u64>,
        is_sparse: impl Fn(Slot, SliceId) -> bool,
    ) {
        let changes = state.data.recent_files().read(seen);
        self.has_all |= changes.is_none();
        for change in changes.into_iter().flatten() {
            match change {
                FileChange::Written(inode) => self.add_file(inode),
                FileChange::Thinned(slot, slice) if is_sparse(slot, slice) => self.add_sparse(slot, slice),
                FileChange::Thinned(..) => {}
                FileChange::Arrived(slot) => _ = self.slots.insert(slot),
            }
        }
    }

    pub(super) fn add_file(&mut self, inode: InodeId) {
        if self.files.len() < limit!(SCOPE_ITEMS_MAX, 2) {
            self.files.insert((inode.slot(), inode));
        } else {
            self.slots.insert(inode.slot());
        }
    }

    fn add_sparse(&mut self, slot: Slot, slice: SliceId) {
        if self.sparse.len() < limit!(SCOPE_ITEMS_MAX, 2) {
            self.sparse.insert((slot, slice), false);
        } else {
            self.slots.insert(slot);
        }
    }

    pub(super) fn add_files_of(&mut self, other: Self) {
        self.slots.extend(other.slots);
        other.files.into_iter().for_each(|(_, inode)| self.add_file(inode));
    }

    pub(super) fn meet(&mut self, inode: InodeId, slice: SliceId) {
        self.sparse.entry((inode.slot(), slice)).and_modify(|is_met| *is_met = true);
    }

    /// Takes over the slices of a finished scan that are still sparse. Other files may refer to them, too.
    pub(super) fn follow_up(&mut self, finished: Self, is_sparse: impl Fn(Slot, SliceId) -> bool) {
        for ((slot, slice), is_met) in finished.sparse {
            match is_sparse(slot, slice) {
                true if is_met => self.add_sparse(slot, slice),
                true => _ = self.slots.insert(slot),
                false => {}
            }
        }
    }

    /// The first ID from `inode` on that the scope covers. It need not be that of a file.
    pub(super) fn first_from(&self, inode: InodeId) -> Option<InodeId> {
        if self.has_all || self.slots.contains(&inode.slot()) {
            return Some(inode);
        }
        let file = self.files.range((inode.slot(), inode)..).next().copied();
        let slot = self.slots.range(inode.slot()..).next().map(|slot| (*slot, InodeId::unused_in(*slot)));
        file.into_iter().chain(slot).min().map(|(_, first)| first)
    }
}
