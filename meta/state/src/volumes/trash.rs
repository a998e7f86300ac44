//! Fills this region's trash with what a merge removes.

use super::Volume;
use crate::data;
use crate::trash::RemovedEntry;
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::probe;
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
        let Ok(record) = self.view().inode(inode).cloned() else { return };
        let removed =
            RemovedEntry { directory, name, inode, record: &record, user: record.uid, time: self.time };
        if self.view().inode(directory).is_ok_and(|parent| parent.is_directory())
            && let Some(expiry) = self.state.trash_name(&removed)
        {
            probe!("a merge fills the trash");
            self.state.trash_inode(inode, directory, expiry, self.time);
        }
    }

    /// Frees the id of an inode that a merge creates again.
    pub(super) fn drop_from_trash(&mut self, id: InodeId) {
        if !self.view().is_inside(id) || self.view().inode(id).is_ok() {
            return;
        }
        if self.state.inodes.contains(&id) {
            data::drop_extents(self.state, id);
            self.remove_inode(id);
        }
        self.state.take_out_of_trash(id);
    }
}
