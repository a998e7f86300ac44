//! Which slices the backups need. Each slot has its own record, which moves with it.
//!
//! A backup is named by the root group's log index of its `Begin`, and only the root group knows its stage. The other
//! groups hold its slices from its [barrier](mooseng_meta_server::backup::barrier) until they learn that it has ended.

use crate::{Backups, Scalars, State, fields};
use mooseng_core::id::SliceId;
use mooseng_core::plant;
use mooseng_meta_store::keyed_records;
use std::collections::{BTreeMap, BTreeSet};

/// The next slice counter of a slot at the barrier of each backup.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct SlotBackups(BTreeMap<u64, u64>);

fields!(struct SlotBackups { 0 });
keyed_records! { 145 => SlotBackups: u16, }

/// The backups whose data are held, according to one state of the root group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HeldBackups {
    /// The log index of that state. It says nothing about later backups.
    pub map_index: u64,
    pub backups: BTreeSet<u64>,
}

fields!(struct HeldBackups { map_index, backups });

impl HeldBackups {
    fn has_ended(&self, backup: u64) -> bool {
        backup <= self.map_index && !self.backups.contains(&backup)
    }
}

impl Backups {
    fn of_slot(&self, slot: u16) -> impl Iterator<Item = (u64, u64)> {
        let record = self.slot_backups.get(&slot);
        record.into_iter().flat_map(|record| &record.0).map(|(backup, counter)| (*backup, *counter))
    }

    /// A log index of the root group after all backups that have reached the slice's slot, and after no other.
    pub(crate) fn index_after_backups(&self, slice: SliceId) -> u64 {
        self.of_slot(slice.slot().get()).last().map_or(0, |(backup, _)| backup.saturating_add(1))
    }

    pub(crate) fn is_needed(&self, slice: SliceId, released: u64) -> bool {
        self.of_slot(slice.slot().get()).any(|(backup, counter)| {
            plant!("backup-holds-later-slices", slice.counter() < counter, true) && released > backup
        })
    }

    /// Rises whenever a held slice may lose its last backup. It is 0 after loading an image.
    ///
    /// The records cannot show that: an aborted backup leaves them as they were before it.
    pub fn ended_at(&self) -> u64 {
        self.ended_at
    }

    pub fn has_ended(&self, held: &HeldBackups) -> bool {
        self.slot_backups.iter().flat_map(|(_, record)| record.0.keys()).any(|backup| held.has_ended(*backup))
    }

    pub(crate) fn end(&mut self, scalars: &Scalars, held: &HeldBackups) {
        self.ended_at = scalars.applied;
        for (slot, record) in self.slot_backups.clone().iter() {
            let mut kept = record.clone();
            kept.0.retain(|backup, _| !held.has_ended(*backup));
            if kept.0.is_empty() {
                self.slot_backups.remove(slot);
            } else if kept != *record {
                self.slot_backups.insert(*slot, kept);
            }
        }
    }
}

impl State {
    /// Holds the slices that this group has granted so far.
    pub(crate) fn hold_for_backup(&mut self, backup: u64) {
        for (slot, next) in self.data.slice_counters().iter() {
            let mut record = self.backups.slot_backups.get(slot).cloned().unwrap_or_default();
            record.0.insert(backup, next.0);
            self.backups.slot_backups.insert(*slot, record);
        }
    }

    /// Does the backup hold every slice that this state refers to?
    pub fn is_held_by(&self, backup: u64) -> bool {
        let mut counters = self.data.slice_counters().iter();
        counters.all(|(slot, next)| self.backups.of_slot(*slot).any(|one| one == (backup, next.0)))
    }
}
