//! Keeps totals and quotas in force while slots move. A move draws a new border, so the source gives both sides their
//! first views of it. They are staged with the records, but outside their hash: the next exchange corrects them.

use super::IdRanges;
use crate::quota::border::BorderView;
use crate::store::field::keyed_records;
use crate::store::table::hash;
use crate::{Amount, Field, RecordEdit, State, StateRecord};
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::plant;
use std::borrow::Borrow;
use std::collections::BTreeMap;

// The key has the group whose view it is.
keyed_records! { 149 => BorderView: (InodeId, GroupId), }

impl State {
    /// The ceilings of these inodes, and the contents of the other inodes that they name.
    fn views_for_target(&self, ids: &IdRanges) -> BTreeMap<(InodeId, GroupId), BorderView> {
        let (group, contents) = (self.group(), self.contents());
        let below = self.names_leading_out(ids).map(|(_, inode)| ((inode, group), contents(inode)));
        let below = below.filter(|(_, amount)| *amount != Amount::default());
        let old = ids.select(&self.ceilings).map(|(key, ceiling)| (*key.borrow(), ceiling.borrow().clone()));
        let new = self.ceilings_of_names(self.names_leading_into(ids), group);
        let above = old.chain(new).filter(|_| plant!("moved-slot-loses-its-ceilings", true, false));
        let above = above.map(|(key, ceiling)| (key, BorderView::Ceiling(ceiling)));
        below.map(|(key, amount)| (key, BorderView::Contents(amount))).chain(above).collect()
    }

    /// Encodes the edits that turn the views for the target in `older` into those of this state.
    pub(super) fn compare_views(
        &self,
        ids: &IdRanges,
        (older, old_ids): (&State, &IdRanges),
        edits: &mut Vec<u8>,
    ) {
        let (old, new) = (older.views_for_target(old_ids), self.views_for_target(ids));
        for (key, view) in old.iter().filter(|(key, view)| new.get(key) != Some(view)) {
            RecordEdit::Remove { table: BorderView::TABLE, hash: hash(key, view) }.write(edits);
        }
        for (key, view) in new.iter().filter(|(key, view)| old.get(key) != Some(view)) {
            RecordEdit::add(key, view).write(edits);
        }
    }

    /// The target takes the source's views. It must rebuild the use of its quotas afterwards.
    pub(super) fn adopt_staged_views(&mut self, views: Vec<((InodeId, GroupId), BorderView)>) {
        for ((inode, group), view) in views {
            match view {
                BorderView::Contents(amount) => self.set_remote_contents(inode, amount),
                BorderView::Ceiling(ceiling) if !self.is_remote(inode) => {
                    // A ceiling from this group may predate a move of the parent.
                    let next = self.group_of_parent(inode).filter(|_| group == self.group());
                    self.assume_ceiling((inode, next.unwrap_or(group)), ceiling);
                }
                _ => {}
            }
        }
    }

    /// The source limits its inodes whose names go to `target`. It must rebuild the use of its quotas afterwards.
    pub(super) fn limit_staying_inodes(&mut self, leading_out: &[(InodeId, InodeId)], target: GroupId) {
        let names = leading_out.iter().copied().filter(|(_, inode)| !self.is_remote(*inode));
        for (key, ceiling) in self.ceilings_of_names(names, target) {
            self.assume_ceiling(key, ceiling);
        }
    }
}
