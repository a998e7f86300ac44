//! A table or an index with one *partition* for each slot. A slot leaves or arrives by moving a pointer.
//!
//! Records are ordered by slot, and then by key. That differs from the order of the keys only for directories, and
//! between regions.

mod key;
mod map;
mod sums;

pub use key::SlotKey;
pub use sums::{SlotSums, Summand};

use super::summary::Summary;
use super::tree::Tree;
use mooseng_core::id::Slot;
use std::collections::BTreeSet;

pub type SlotSet = BTreeSet<Slot>;

/// What one slot has of a table or an index.
pub trait Partition: Clone + Default {
    /// Takes constant time.
    fn summary(&self) -> Summary;

    fn check(&self) -> Result<(), String>;

    /// Measures the bytes of memory.
    fn footprint(&self) -> usize;
}

/// A field of the state that belongs to slots. It may keep sums or indexes over all its partitions.
pub trait Partitioned {
    type Partition: Partition;

    fn by_slot(&self) -> &BySlot<Self::Partition>;

    /// Gives a slot another partition, and returns its old one.
    fn replace(&mut self, slot: Slot, partition: Self::Partition) -> Self::Partition;
}

#[derive(Clone, Default)]
pub struct BySlot<T> {
    /// None is empty, so an unused slot costs nothing.
    partitions: Tree<Slot, T, 16, 16>,
    summary: Summary,
}

impl<T: Partition> BySlot<T> {
    pub fn len(&self) -> usize {
        self.summary.records
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn summary(&self) -> Summary {
        self.summary
    }

    pub fn sum(&self) -> u128 {
        self.summary.hash
    }

    pub fn summary_of(&self, slot: Slot) -> Summary {
        self.partition(slot).map(T::summary).unwrap_or_default()
    }

    /// The summary of one slot, or of all.
    pub fn summary_in(&self, slot: Option<Slot>) -> Summary {
        slot.map_or(self.summary, |slot| self.summary_of(slot))
    }

    pub fn partition(&self, slot: Slot) -> Option<&T> {
        if self.is_empty() { None } else { self.partitions.get(&slot) }
    }

    pub fn partitions(&self) -> impl Iterator<Item = (Slot, &T)> {
        self.partitions.iter().map(|(slot, partition)| (*slot, partition))
    }

    pub fn partitions_from(&self, first: Slot) -> impl Iterator<Item = &T> {
        self.partitions.iter_from(&first).map(|(_, partition)| partition)
    }

    pub fn clone_of(&self, slot: Slot) -> T {
        self.partition(slot).cloned().unwrap_or_default()
    }

    /// Changes a slot's partition, which may be empty before or after.
    pub fn edit<R>(&mut self, slot: Slot, change: impl FnOnce(&mut T) -> R) -> R {
        let mut unused = T::default();
        let partition = self.partitions.get_mut(&slot).unwrap_or(&mut unused);
        let before = partition.summary();
        let result = change(partition);
        let after = partition.summary();
        self.summary = self.summary - before + after;
        if after.records == 0 {
            self.partitions.remove(&slot);
        } else if before.records == 0 {
            self.partitions.insert(slot, unused);
        }
        result
    }

    /// Walks the partition of `slot` with `first`, and then each later one with `later`.
    pub fn walk<'a, I>(
        &'a self,
        slot: Slot,
        first: impl FnOnce(&'a T) -> I,
        later: fn(&'a T) -> I,
    ) -> SlotWalk<'a, T, I> {
        SlotWalk { table: self, slot, walk: self.partition(slot).map(first), later }
    }

    fn partition_after(&self, slot: Slot) -> Option<(&Slot, &T)> {
        self.partitions.first_from(&Slot::new(slot.get() + 1)?)
    }

    pub fn check(&self) -> Result<(), String> {
        self.partitions.check()?;
        for (slot, partition) in self.partitions() {
            partition.check()?;
            if partition.summary().records == 0 {
                return Err(format!("slot {} has an empty partition", slot.get()));
            }
        }
        if self.summary != self.partitions().map(|(_, partition)| partition.summary()).sum() {
            return Err("the size or hash of a table differs from its partitions".into());
        }
        Ok(())
    }

    pub fn footprint(&self) -> usize {
        self.partitions.footprint()
            + self.partitions().map(|(_, partition)| partition.footprint()).sum::<usize>()
    }
}

impl<T: Partition> Partitioned for BySlot<T> {
    type Partition = T;

    fn by_slot(&self) -> &Self {
        self
    }

    fn replace(&mut self, slot: Slot, partition: T) -> T {
        self.edit(slot, |old| std::mem::replace(old, partition))
    }
}

/// The records of one partition after another.
pub struct SlotWalk<'a, T, I> {
    table: &'a BySlot<T>,
    slot: Slot,
    walk: Option<I>,
    later: fn(&'a T) -> I,
}

impl<T: Partition, I: Iterator> Iterator for SlotWalk<'_, T, I> {
    type Item = I::Item;

    fn next(&mut self) -> Option<I::Item> {
        loop {
            if let Some(item) = self.walk.as_mut().and_then(I::next) {
                return Some(item);
            }
            let (slot, partition) = self.table.partition_after(self.slot)?;
            self.slot = *slot;
            self.walk = Some((self.later)(partition));
        }
    }
}
