//! A table that can list what a command has replaced. So no rule has to know of snapshots.

use super::by_slot::{BySlot, Partitioned, SlotKey};
use super::field::Keyed;
use super::record::StateRecord;
use super::table::StateTable;
use super::tree::Tree;
use mooseng_core::id::Slot;
use std::ops::Deref;

/// The value that each changed key had first. `None` means that it was absent.
pub type OldValues<R> = Tree<<R as StateRecord>::Key, Option<R>>;

#[derive(Clone)]
pub struct Tracked<R: StateRecord> {
    table: BySlot<StateTable<R>>,
    /// `None` between commands, and while no snapshot exists.
    old: Option<OldValues<R>>,
}

impl<R: StateRecord> Default for Tracked<R> {
    fn default() -> Self {
        Self { table: BySlot::default(), old: None }
    }
}

impl<R: StateRecord> Deref for Tracked<R> {
    type Target = BySlot<StateTable<R>>;

    fn deref(&self) -> &Self::Target {
        &self.table
    }
}

impl<R: StateRecord<Key: SlotKey>> Tracked<R> {
    pub fn insert(&mut self, key: R::Key, record: R) -> Option<R> {
        self.note(&key);
        self.table.insert(key, record)
    }

    pub fn insert_keyed(&mut self, keyed: &Keyed<R>) {
        self.insert(keyed.key.clone(), keyed.record.clone());
    }

    pub fn remove(&mut self, key: &R::Key) -> Option<R> {
        self.note(key);
        self.table.remove(key)
    }

    /// Updates a record and returns its new value; `None` if it does not exist.
    pub fn change(&mut self, key: &R::Key, change: impl FnOnce(&mut R)) -> Option<&R> {
        self.note(key);
        self.table.change(key, change)
    }

    /// For changes that no snapshot can see.
    pub fn untracked(&mut self) -> &mut BySlot<StateTable<R>> {
        &mut self.table
    }

    pub fn begin_tracking(&mut self) {
        self.old.get_or_insert_default();
    }

    pub fn is_tracking(&self) -> bool {
        self.old.is_some()
    }

    pub fn end_tracking(&mut self) -> OldValues<R> {
        self.old.take().unwrap_or_default()
    }

    /// The record as it was when the tracking began.
    pub fn old_value(&self, key: &R::Key) -> Option<&R> {
        match self.old.as_ref().and_then(|old| old.get(key)) {
            Some(old) => old.as_ref(),
            None => self.table.get(key),
        }
    }

    fn note(&mut self, key: &R::Key) {
        if let Some(old) = &mut self.old
            && !old.contains(key)
        {
            old.insert(key.clone(), self.table.get(key).cloned());
        }
    }
}

impl<R: StateRecord> Partitioned for Tracked<R> {
    type Partition = StateTable<R>;

    fn by_slot(&self) -> &BySlot<StateTable<R>> {
        &self.table
    }

    fn replace(&mut self, slot: Slot, partition: StateTable<R>) -> StateTable<R> {
        self.table.replace(slot, partition)
    }
}
