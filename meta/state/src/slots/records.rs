//! The records of a set of slots: finds, compares, removes and inserts them, in time proportional to their number.
//!
//! The key of each such record begins with an inode or slice id. The files and slices of a slot are one range of ids
//! in each region. Its directories are scattered, so an index lists them.

mod arrival;
mod border;
mod departure;
mod keys;

pub use keys::COUNTER_MAX;

use crate::quota::border::BorderView;
use crate::store::record::{Reader, StateRecord};
use crate::store::table::hash;
use crate::store::tables::KeyOf;
use crate::{Field, INLINE_RECORD_BYTES, RecordEdit, State, Table};
use keys::{IdRanges, SlotKey};
use mooseng_core::id::{IdKind, InodeId, SessionId, Slot};
use std::borrow::Borrow;
use std::collections::BTreeSet;

pub type SlotSet = BTreeSet<Slot>;

/// A table whose records move with their slots.
trait MovingTable: Table<Record: StateRecord<Key: SlotKey> + PartialEq> {}

impl<T: Table<Record: StateRecord<Key: SlotKey> + PartialEq>> MovingTable for T {}

/// Evaluates an expression for each moving table of one or more states, and returns the results as an array.
macro_rules! each_table {
    ($bindings:tt => $body:expr) => {
        each_table!(@tables $bindings, $body, inodes entries counters targets orphans xattrs acls quotas orphan_limits locks
            extents cuts live pending garbage slice_counters inline slice_marks held slot_backups)
    };
    (@tables $bindings:tt, $body:expr, $($table:ident)*) => { [$(each_table!(@one $bindings, $body, $table)),*] };
    (@one ($($name:ident in $state:expr),*), $body:expr, $table:ident) => {{
        $(let State { $table: $name, .. } = $state;)*
        $body
    }};
}

use each_table;

impl State {
    /// The number of records in all slots of this group.
    pub fn records_count(&self) -> usize {
        each_table!((table in self) => table.records_count()).iter().sum()
    }

    pub(crate) fn is_moving_table(&self, number: u8) -> bool {
        each_table!((table in self) => number_of(table)).contains(&number)
    }

    pub fn records_in(&self, slots: &SlotSet) -> usize {
        let ids = self.ids_in(slots);
        each_table!((table in self) => ids.select(table).count()).iter().sum()
    }

    /// The number of the slots' extents, and their share of the inline budget.
    pub fn memory_of(&self, slots: &SlotSet) -> (u64, u64) {
        let ids = self.ids_in(slots);
        let inline = ids
            .select(&self.inline)
            .map(|(_, inline)| inline.borrow().bytes.len() as u64 + INLINE_RECORD_BYTES);
        (ids.select(&self.extents).count() as u64, inline.sum())
    }

    /// The sum of the hashes of the slots' records.
    pub fn hash_of(&self, slots: &SlotSet) -> u128 {
        let ids = self.ids_in(slots);
        each_table!((table in self) => sum(table, &ids)).into_iter().fold(0, u128::wrapping_add)
    }

    /// Encodes the edits that turn the slots' records in `older` into those of this state.
    pub fn edits_since(&self, older: Option<&State>, slots: &SlotSet) -> Vec<u8> {
        let (empty, mut edits) = (State::empty(self.config, self.scalars), Vec::new());
        let older = older.unwrap_or(&empty);
        let (old_ids, new_ids) = (older.ids_in(slots), self.ids_in(slots));
        each_table!((old in older, new in self) => compare((old, &old_ids), (new, &new_ids), &mut edits));
        self.compare_views(&new_ids, (older, &old_ids), &mut edits);
        edits
    }

    /// The hash of an encoded record, if it is valid, and is a view or belongs to a slot of another group.
    pub(crate) fn hash_of_foreign(&self, number: u8, record: &[u8]) -> Option<u128> {
        if number == BorderView::TABLE {
            return BorderView::take(&mut Reader::new(record)).ok().map(|(key, view)| hash(&key, &view));
        }
        let (slot, hash) =
            each_table!((table in self) => identify(table, number, record)).into_iter().flatten().next()?;
        (!self.owns_slot(slot)).then_some(hash)
    }

    /// The sessions that have locks or pending slices in the slots.
    pub fn sessions_in(&self, slots: &SlotSet) -> BTreeSet<SessionId> {
        let ids = self.ids_in(slots);
        let locking = ids.select(&self.locks).map(|(key, _)| key.borrow().session);
        locking.chain(ids.select(&self.pending).map(|(_, pending)| pending.borrow().session)).collect()
    }

    /// Does a file of these slots share a slice with a file of another slot?
    pub(crate) fn shares_slices(&self, slots: &SlotSet) -> bool {
        let ids = self.ids_in(slots);
        // A held slice counts one reference.
        let held = ids.select(&self.held).count() as u64;
        let own = ids.select(&self.extents).try_fold(held, |count, (_, extent)| {
            slots.contains(&extent.borrow().slice.slot()).then_some(count + 1)
        });
        own != Some(ids.select(&self.live).map(|(_, live)| u64::from(live.borrow().extents)).sum::<u64>())
    }

    fn ids_in(&self, slots: &SlotSet) -> IdRanges {
        IdRanges::new(slots, self.directories_in(slots))
    }

    fn directories_in(&self, slots: &SlotSet) -> impl Iterator<Item = InodeId> {
        slots.iter().flat_map(|slot| {
            let listed = self.slot_directories.iter_from(&(*slot, InodeId::default()));
            listed.map_while(move |((other, id), ())| (other == slot).then_some(*id))
        })
    }

    /// Adds an inode to the index of directories, if it belongs there.
    pub(crate) fn index_directory(&mut self, id: InodeId) {
        if id.kind() == IdKind::Directory {
            self.slot_directories.insert((id.slot(), id), ());
        }
    }

    pub(crate) fn unindex_directory(&mut self, id: InodeId) {
        self.slot_directories.remove(&(id.slot(), id));
    }

    pub(crate) fn rebuild_slot_directories(&mut self) {
        self.inodes.clone().iter().for_each(|(id, _)| self.index_directory(*id));
    }

    /// Checks that the group has records only of its own slots, and that the index has exactly its directories.
    pub(crate) fn check_slot_records(&self) -> Result<(), String> {
        let strays = each_table!((table in self) => slots_of(table).find(|slot| !self.owns_slot(*slot)));
        if let Some(slot) = strays.into_iter().flatten().next() {
            return Err(format!("slot {} belongs to another group, but has records here", slot.get()));
        }
        let directories = self.inodes.iter().filter(|(_, inode)| inode.is_directory());
        let directories: BTreeSet<_> = directories.map(|(id, _)| (id.slot(), *id)).collect();
        if !self.slot_directories.iter().map(|(key, ())| key).eq(&directories) {
            return Err("the index of directories by slot differs from the inodes".into());
        }
        if !self.slot_table().moved().eq(self.moved_slots.iter().map(|(slot, line)| (*slot, *line))) {
            return Err("the slot table differs from the records of moved slots".into());
        }
        if !self.staged.is_empty() && self.arriving().is_none() {
            return Err("records are staged without a move".into());
        }
        Ok(())
    }
}

fn number_of<T: MovingTable>(_: &T) -> u8 {
    T::Record::TABLE
}

fn slots_of<T: MovingTable>(table: &T) -> impl Iterator<Item = Slot> {
    table.records(None).map(|(key, _)| key.borrow().slot())
}

fn sum<T: MovingTable>(table: &T, ids: &IdRanges) -> u128 {
    ids.select(table)
        .map(|(key, record)| hash::<T::Record>(key.borrow(), record.borrow()))
        .fold(0, u128::wrapping_add)
}

fn compare<T: MovingTable>(
    (old, old_ids): (&T, &IdRanges),
    (new, new_ids): (&T, &IdRanges),
    edits: &mut Vec<u8>,
) {
    let (table, mut old) = (T::Record::TABLE, old_ids.select(old).peekable());
    let remove = |key: &KeyOf<T>, record: &T::Record| RecordEdit::Remove { table, hash: hash(key, record) };
    for (key, record) in new_ids.select(new) {
        let (key, record, mut is_same) = (key.borrow(), record.borrow(), false);
        while let Some((old_key, old_record)) = old.next_if(|(old_key, _)| old_key.borrow() <= key) {
            is_same = (old_key.borrow(), old_record.borrow()) == (key, record);
            if !is_same {
                remove(old_key.borrow(), old_record.borrow()).write(edits);
            }
        }
        if !is_same {
            RecordEdit::add(key, record).write(edits);
        }
    }
    old.for_each(|(key, record)| remove(key.borrow(), record.borrow()).write(edits));
}

/// The slot and the hash of an encoded record, if it is one of this table.
fn identify<T: MovingTable>(_: &T, number: u8, bytes: &[u8]) -> Option<(Slot, u128)> {
    let (key, record) =
        (number == T::Record::TABLE).then(|| T::Record::take(&mut Reader::new(bytes)))?.ok()?;
    Some((key.slot(), hash(&key, &record)))
}
