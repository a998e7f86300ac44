//! Sums that are kept for each slot and for the whole group, so that a move need not count a slot's records.

use super::{BySlot, Partitioned};
use crate::tree::Tree;
use mooseng_core::id::Slot;
use mooseng_core::owner::OwnerUse;

/// A value whose default is zero. Sums wrap around, so they do not depend on the order of their terms.
pub trait Summand: Copy + Default + PartialEq {
    fn plus(self, other: Self) -> Self;
    fn minus(self, other: Self) -> Self;
}

impl Summand for u64 {
    fn plus(self, other: Self) -> Self {
        self.wrapping_add(other)
    }

    fn minus(self, other: Self) -> Self {
        self.wrapping_sub(other)
    }
}

impl Summand for OwnerUse {
    fn plus(self, other: Self) -> Self {
        Self { bytes: self.bytes.wrapping_add(other.bytes), inodes: self.inodes.wrapping_add(other.inodes) }
    }

    fn minus(self, other: Self) -> Self {
        Self { bytes: self.bytes.wrapping_sub(other.bytes), inodes: self.inodes.wrapping_sub(other.inodes) }
    }
}

/// Implements [`Summand`] for a struct, field by field.
#[macro_export]
macro_rules! summand {
    ($name:ty { $($field:ident),* }) => {
        impl $crate::by_slot::Summand for $name {
            fn plus(self, other: Self) -> Self {
                Self { $($field: self.$field.plus(other.$field)),* }
            }

            fn minus(self, other: Self) -> Self {
                Self { $($field: self.$field.minus(other.$field)),* }
            }
        }
    };
}

/// One sum for each key. Zeros are not stored.
#[derive(Clone, Default)]
pub struct SlotSums<K, V> {
    by_slot: BySlot<Tree<K, V>>,
    totals: Tree<K, V>,
}

impl<K: Ord + Copy, V: Summand> SlotSums<K, V> {
    pub fn total(&self, key: &K) -> V {
        self.totals.get(key).copied().unwrap_or_default()
    }

    pub fn totals(&self) -> impl Iterator<Item = (&K, &V)> {
        self.totals.iter()
    }

    pub fn totals_from(&self, first: K) -> impl Iterator<Item = (&K, &V)> {
        self.totals.iter_from(&first)
    }

    pub fn first_key_from(&self, key: &K) -> Option<K> {
        self.totals.first_from(key).map(|(key, _)| *key)
    }

    pub fn of(&self, slot: Slot, key: &K) -> V {
        self.by_slot.partition(slot).and_then(|sums| sums.get(key)).copied().unwrap_or_default()
    }

    pub fn add(&mut self, slot: Slot, key: K, value: V) {
        self.by_slot.edit(slot, |sums| add(sums, key, value));
        add(&mut self.totals, key, value);
    }

    pub fn subtract(&mut self, slot: Slot, key: K, value: V) {
        self.add(slot, key, V::default().minus(value));
    }

    fn terms(&self) -> impl Iterator<Item = (Slot, K, V)> {
        let partitions = self.by_slot.partitions();
        partitions.flat_map(|(slot, sums)| sums.iter().map(move |(key, value)| (slot, *key, *value)))
    }

    pub fn check(&self) -> Result<(), String> {
        let mut totals = Tree::default();
        self.terms().for_each(|(_, key, value)| add(&mut totals, key, value));
        if !totals.iter().eq(self.totals()) {
            return Err("a sum over the group differs from those of its slots".into());
        }
        self.by_slot.check()
    }

    pub fn footprint(&self) -> usize {
        self.by_slot.footprint() + self.totals.footprint()
    }
}

impl<K: Ord + Copy, V: Summand> PartialEq for SlotSums<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.terms().eq(other.terms())
    }
}

impl<K: Ord + Copy, V: Summand> Partitioned for SlotSums<K, V> {
    type Partition = Tree<K, V>;

    fn by_slot(&self) -> &BySlot<Tree<K, V>> {
        &self.by_slot
    }

    fn replace(&mut self, slot: Slot, sums: Tree<K, V>) -> Tree<K, V> {
        sums.iter().for_each(|(key, value)| add(&mut self.totals, *key, *value));
        let old = self.by_slot.replace(slot, sums);
        old.iter().for_each(|(key, value)| add(&mut self.totals, *key, V::default().minus(*value)));
        old
    }
}

fn add<K: Ord + Copy, V: Summand>(sums: &mut Tree<K, V>, key: K, value: V) {
    match sums.get_mut(&key) {
        Some(sum) if sum.plus(value) == V::default() => _ = sums.remove(&key),
        Some(sum) => *sum = sum.plus(value),
        None if value == V::default() => {}
        None => _ = sums.insert(key, value),
    }
}
