//! Lets a table or an index act as one ordered map, if its keys name their slots.

use super::{BySlot, Partition, SlotKey, SlotSet, SlotWalk};
use crate::record::StateRecord;
use crate::summary::{Summary, in_tree};
use crate::table::StateTable;
use crate::tree::{Tree, Walk};
use mooseng_core::id::Slot;

macro_rules! ordered_map {
    ($partition:ty, $key:ty, $value:ty) => {
        pub fn get(&self, key: &$key) -> Option<&$value> {
            self.partition(key.slot())?.get(key)
        }

        pub fn contains(&self, key: &$key) -> bool {
            self.get(key).is_some()
        }

        pub fn first_from(&self, key: &$key) -> Option<(&$key, &$value)> {
            let own = self.partition(key.slot()).and_then(|partition| partition.first_from(key));
            own.or_else(|| self.partition_after(key.slot())?.1.first())
        }

        pub fn iter(&self) -> SlotWalk<'_, $partition, Walk<'_, $key, $value>> {
            self.walk(Slot::default(), |partition| partition.iter(), |partition| partition.iter())
        }

        pub fn iter_from(&self, key: &$key) -> SlotWalk<'_, $partition, Walk<'_, $key, $value>> {
            self.walk(key.slot(), |partition| partition.iter_from(key), |partition| partition.iter())
        }

        /// Like [`Self::iter_from`]. `None` starts at the first record.
        pub fn iter_starting(&self, key: Option<&$key>) -> SlotWalk<'_, $partition, Walk<'_, $key, $value>> {
            key.map_or_else(|| self.iter(), |key| self.iter_from(key))
        }

        pub fn iter_in(&self, slots: &SlotSet) -> impl Iterator<Item = (&$key, &$value)> {
            slots.iter().filter_map(|slot| self.partition(*slot)).flat_map(|partition| partition.iter())
        }

        pub fn insert(&mut self, key: $key, value: $value) -> Option<$value> {
            self.edit(key.slot(), |partition| partition.insert(key, value))
        }

        pub fn remove(&mut self, key: &$key) -> Option<$value> {
            self.partition(key.slot())?;
            self.edit(key.slot(), |partition| partition.remove(key))
        }
    };
}

impl<K: SlotKey, V: Clone> BySlot<Tree<K, V>> {
    ordered_map!(Tree<K, V>, K, V);

    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.partitions.get_mut(&key.slot())?.get_mut(key)
    }
}

impl<R: StateRecord<Key: SlotKey>> BySlot<StateTable<R>> {
    ordered_map!(StateTable<R>, R::Key, R);

    /// Updates a record and returns its new value; `None` if it does not exist.
    pub fn change(&mut self, key: &R::Key, change: impl FnOnce(&mut R)) -> Option<&R> {
        let partition = self.partitions.get_mut(&key.slot())?;
        let others = self.summary - partition.summary();
        let (record, summary) = partition.change_with_summary(key, change)?;
        self.summary = others + summary;
        Some(record)
    }

    /// Updates a record's derived fields, which are not hashed.
    pub fn change_derived<T>(&mut self, key: &R::Key, change: impl FnOnce(&mut R) -> T) -> Option<T> {
        self.partitions.get_mut(&key.slot())?.change_derived(key, change)
    }

    pub fn weight_of(&self, slot: Slot) -> u64 {
        self.partition(slot).map_or(0, |partition| partition.summary().weight)
    }
}

impl<K: Ord + Clone, V: Clone> Partition for Tree<K, V> {
    fn summary(&self) -> Summary {
        let bytes = self.len() * in_tree(size_of::<Option<(K, V)>>());
        Summary { records: self.len(), bytes, ..Summary::default() }
    }

    fn check(&self) -> Result<(), String> {
        Tree::check(self)
    }

    fn footprint(&self) -> usize {
        Tree::footprint(self)
    }
}
