//! Fills this region's trash with what a merge removes.

use super::Volume;
use super::queue::Step;
use crate::trash::RemovedEntry;
use crate::{Inode, State, hierarchy};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::FileKind;
use mooseng_core::{plant, probe};
use mooseng_volume::{Place, TreeEdit};
use std::collections::BTreeMap;

/// Distinguishes the removals in a list of edits from its moves.
#[derive(Default)]
pub(super) struct Removals<'a> {
    /// The names that each inode gets. As many of those that it loses are only moved.
    links: BTreeMap<InodeId, usize>,
    /// The last name of each directory that has lost one.
    places: BTreeMap<InodeId, &'a Place>,
}

impl<'a> Removals<'a> {
    pub(super) fn of(edits: &[TreeEdit]) -> Self {
        let mut removals = Self::default();
        for edit in edits {
            if let TreeEdit::Link { inode, .. } = edit {
                *removals.links.entry(*inode).or_default() += 1;
            }
        }
        removals
    }

    /// Takes the edits in order. Returns what this one is about to remove.
    pub(super) fn before(&mut self, edit: &'a TreeEdit) -> Option<(InodeId, &'a Place)> {
        match edit {
            TreeEdit::Unlink { inode, place } if inode.kind() == IdKind::Directory => {
                self.places.insert(*inode, place);
            }
            TreeEdit::Unlink { inode, place } => match self.links.get_mut(inode) {
                Some(links @ 1..) => *links -= 1,
                _ => return Some((*inode, place)),
            },
            TreeEdit::RemoveDirectory { directory, .. } => return self.places.remove_entry(directory),
            _ => {}
        }
        None
    }
}

impl Volume<'_> {
    pub(super) fn trash(&mut self, inode: InodeId, place: &Place) {
        let Place { directory, ref name } = *place;
        let quota = self.state.quotas.nearest(hierarchy!(self.state), directory);
        let Ok(record) = self.view().inode(inode) else { return };
        let removed = RemovedEntry {
            directory,
            name,
            inode,
            record,
            user: record.uid,
            quota,
            time: self.time,
            is_replaced: false,
        };
        if self.view().inode(directory).is_ok_and(|parent| parent.is_directory())
            && let Some(name) = self.state.removed_name(&removed)
            && let quota = name.quota
            && let Some(expiry) = self.state.trash_name(directory, name)
        {
            probe!("a merge fills the trash");
            let State { trash, data, namespace, .. } = &mut *self.state;
            trash.trash_inode(data, namespace, (inode, directory), quota, expiry, self.time);
        }
    }

    /// No path leads to `source` any more, so its trash moves.
    pub(super) fn unite_trash(&mut self, source: InodeId, target: InodeId) {
        let Ok(expiry) = self.state.namespace.directory(source).map(|record| record.trash_expiry()) else {
            return;
        };
        let is_valid =
            source != target && self.view().inode(target).is_ok_and(|record| record.is_directory());
        if is_valid && !self.state.has_empty_trash(source) && plant!("union-leaves-trash-behind", true, false)
        {
            self.state.keep_for_trash(target, expiry);
            self.steps.push_back(Step::MoveTrash { source, target });
        }
    }

    /// Frees the id of an inode that a merge creates again. Returns a hidden file whose extents are left. The new one
    /// takes them over, because snapshots may need more of them than one entry can save.
    pub(super) fn drop_from_trash(&mut self, id: InodeId, kind: FileKind) -> Option<Inode> {
        if !self.view().is_inside(id) || self.view().inode(id).is_ok() {
            return None;
        }
        let hidden = self.state.namespace.inodes().get(&id).cloned();
        if let Some(hidden) = &hidden {
            // Only a forged change gives a file with data another kind. Its id stays in use.
            if hidden.covered() > 0 && kind != FileKind::Regular {
                return None;
            }
            self.remove_inode(id);
        }
        self.state.take_out_of_trash(id);
        hidden.filter(|hidden| hidden.covered() > 0)
    }
}
