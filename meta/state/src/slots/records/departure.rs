//! Removes the records of released slots, and all that is derived from them. Clients wait meanwhile.

use super::{IdRanges, SlotSet, each_table};
use crate::State;
use mooseng_core::id::{GroupId, InodeId};
use std::borrow::Borrow;

impl State {
    /// Drops the records of slots that share no slice with others.
    pub(crate) fn remove_slots(&mut self, slots: &SlotSet, target: GroupId) {
        let ids = self.ids_in(slots);
        let leading_in = Vec::from_iter(self.names_leading_into(&ids));
        let staying = {
            let contents = self.contents();
            Vec::from_iter(leading_in.iter().map(|&(directory, inode)| (directory, inode, contents(inode))))
        };
        let leading_out = Vec::from_iter(self.names_leading_out(&ids));
        self.limit_staying_inodes(&leading_out, target);
        self.subtract_slices(&ids);
        self.subtract_inodes(slots, &ids, [leading_in, leading_out].concat());
        each_table!((table in &mut *self) => ids.remove_from(table));
        for (directory, inode, contents) in staying {
            self.remote_contents.insert(inode, contents);
            self.count_name(directory, inode);
        }
        self.rebuild_quota_use();
    }

    /// The directory and the inode of each name that these inodes have in the group's other directories.
    pub(super) fn names_leading_into<'a>(
        &'a self,
        ids: &'a IdRanges,
    ) -> impl Iterator<Item = (InodeId, InodeId)> {
        let first = ids
            .select(&self.inodes)
            .filter_map(|(id, inode)| Some((inode.borrow().named_in()?, *id.borrow())));
        first.chain(ids.names_in(&self.further_names)).filter(|(directory, _)| !ids.contains(*directory))
    }

    /// The directory and the inode of each name that these directories have for other inodes.
    pub(super) fn names_leading_out<'a>(
        &'a self,
        ids: &'a IdRanges,
    ) -> impl Iterator<Item = (InodeId, InodeId)> {
        let names =
            ids.select(&self.entries).map(|(key, entry)| (key.borrow().directory, entry.borrow().inode()));
        names.filter(|(_, inode)| !ids.contains(*inode))
    }

    fn subtract_slices(&mut self, ids: &IdRanges) {
        for (slice, live) in ids.select(&self.live.clone()) {
            let live = live.borrow();
            if self.is_held(*slice.borrow()) {
                self.usage.held -= u64::from(live.stored());
            } else {
                self.usage.stored -= u64::from(live.stored());
                self.usage.dead -= u64::from(live.dead());
            }
            self.usage.inline -= u64::from(live.length - live.stored());
            self.remove_part_bytes(live);
        }
        ids.remove_from_index(&mut self.inline_extents);
        ids.keys(&self.pending).into_iter().for_each(|slice| self.take_pending(slice));
    }

    /// Takes the inodes out of the totals. A name whose directory and inode both leave affects nothing that stays.
    fn subtract_inodes(&mut self, slots: &SlotSet, ids: &IdRanges, mut crossing: Vec<(InodeId, InodeId)>) {
        let without_inode =
            ids.names_in(&self.remote_names).filter(|(directory, _)| ids.contains(*directory));
        crossing.extend(without_inode);
        for (directory, inode) in crossing {
            self.subtract_name(directory, inode);
        }
        ids.remove_from_index(&mut self.further_names);
        ids.remove_from_index(&mut self.recounts);
        ids.keys(&self.ceilings).into_iter().for_each(|(inode, _)| self.remove_ceilings(inode));
        for directory in Vec::from_iter(self.directories_in(slots)) {
            self.forget_totals(directory);
            self.unindex_directory(directory);
        }
    }
}
