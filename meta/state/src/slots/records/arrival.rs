//! Turns staged records into the group's own, with all that is derived from them. Clients wait meanwhile.

use super::{IdRanges, SlotKey, SlotSet, each_table};
use crate::store::tree::Tree;
use crate::{
    Inline, Inode, Reader, SliceMark, StagedKey, StagedRecord, State, StateRecord, StateTable, Table,
};
use mooseng_core::id::InodeId;
use std::borrow::Borrow;

type Staged = Tree<StagedKey, StagedRecord>;

impl State {
    /// Has a committed transaction yet to remove a name of an arriving directory? Totals allow it only one name.
    pub(crate) fn has_former_name_of_staged(&self) -> bool {
        let is_misnamed = |(id, inode): (InodeId, Inode)| {
            inode.is_directory() && self.remote_names_of(id).any(|name| name != (inode.parent(), 1))
        };
        let inodes = self.staged.iter_from(&first_key::<Inode>());
        !self.intents.is_empty() && inodes.map_while(|(key, record)| decode(key, record)).any(is_misnamed)
    }

    /// Adds the staged records of `slots`. Leaves out the locks and slices of ended sessions.
    ///
    /// Only a faulty source stages other records. They are dropped, because no later move would take them away.
    pub(crate) fn insert_slots(&mut self, slots: &SlotSet, staged: StateTable<StagedRecord>) {
        let staged = &mut staged.into_tree();
        let mut inodes = take::<Inode>(staged);
        inodes.retain(|(id, _)| slots.contains(&id.slot()));
        for (id, _) in &inodes {
            self.index_directory(*id);
        }
        let ids = self.ids_in(slots);
        let mut names = Vec::from_iter(ids.names_in(&self.remote_names));
        names.iter().for_each(|(directory, inode)| self.subtract_name(*directory, *inode));
        self.inodes.insert_sorted(inodes);
        // The age of an inline slice is an index of its old group's log. Here it counts as old, so that a series of
        // moves cannot keep it from the chunk servers.
        let inline = take_within::<Inline>(staged, &ids)
            .into_iter()
            .map(|(slice, inline)| (slice, Inline { index: 0, ..inline }));
        self.inline.insert_sorted(inline.collect());
        each_table!((table in &mut *self) => table.restore_sorted(take_within(staged, &ids)));

        names.extend(
            ids.select(&self.entries).map(|(key, entry)| (key.borrow().directory, entry.borrow().inode())),
        );
        names.into_iter().for_each(|(directory, inode)| self.count_name(directory, inode));
        self.adopt_staged_views(take(staged));
        self.rebuild_quota_use();
        self.count_slices(&ids);
        for session in self.sessions_in(slots) {
            if !self.has_session(session) {
                self.release_locks(session);
                Vec::from_iter(self.pending_slices(session))
                    .into_iter()
                    .for_each(|slice| self.take_pending(slice));
            }
        }
    }

    /// Adds inserted slices and extents to the values that are derived from them.
    fn count_slices(&mut self, ids: &IdRanges) {
        for (slice, pending) in ids.select(&self.pending) {
            self.pending_of.insert((pending.borrow().session, *slice.borrow()), ());
        }
        for (slice, live) in ids.select(&self.live.clone()) {
            let (slice, live) = (*slice.borrow(), live.borrow());
            if self.is_held(slice) {
                self.usage.held += u64::from(live.stored());
            } else {
                self.usage.stored += u64::from(live.stored());
                self.usage.dead += u64::from(live.dead());
            }
            self.usage.inline += u64::from(live.length - live.stored());
            self.add_part_bytes(live);
            live.servers.iter().flatten().for_each(|server| self.note_new_part(server));
            // A job from a group without exports may combine it with the slices of other files.
            if live.is_inline() && !self.exports.is_empty() {
                self.mark(slice, SliceMark::Alone);
            }
        }
        let mut inline_extents = Vec::new();
        for (key, extent) in ids.select(&self.extents.clone()) {
            let extent = extent.borrow();
            inline_extents
                .extend(self.inline.get(&extent.slice).map(|_| ((extent.slice, *key.borrow()), ())));
            self.adjust_referred(extent.slice, extent.length, 0);
        }
        inline_extents.sort();
        self.inline_extents.insert_sorted(inline_extents);
    }
}

fn first_key<R: StateRecord>() -> StagedKey {
    StagedKey { table: R::TABLE, hash: 0 }
}

/// `None` for a record of another table. Each was validated when it arrived.
fn decode<R: StateRecord>(key: &StagedKey, record: &StagedRecord) -> Option<(R::Key, R)> {
    (key.table == R::TABLE).then(|| R::take(&mut Reader::new(&record.0)))?.ok()
}

fn take_within<R: StateRecord<Key: SlotKey>>(staged: &mut Staged, ids: &IdRanges) -> Vec<(R::Key, R)> {
    let mut records = take::<R>(staged);
    records.retain(|(key, _)| ids.contains(key.id()));
    records
}

/// Removes the staged records of one table, and returns them in the order of their keys.
fn take<R: StateRecord>(staged: &mut Staged) -> Vec<(R::Key, R)> {
    let mut records: Vec<(R::Key, R)> = Vec::new();
    staged.remove_while(&first_key::<R>(), |key, record| {
        decode(key, record).map(|pair| records.push(pair)).is_some()
    });
    // This moves each record once.
    records.sort_by_cached_key(|(key, _)| key.clone());
    records.dedup_by(|left, right| left.0 == right.0);
    records
}
