//! A map from each key to an ordered set of values. It keeps no empty sets.

use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Debug)]
pub(super) struct MultiMap<K, V> {
    sets: BTreeMap<K, BTreeSet<V>>,
    pairs: usize,
}

impl<K, V> Default for MultiMap<K, V> {
    fn default() -> Self {
        Self { sets: BTreeMap::new(), pairs: 0 }
    }
}

impl<K: Ord, V: Ord + Copy> MultiMap<K, V> {
    pub(super) fn insert(&mut self, key: K, value: V) {
        self.pairs += usize::from(self.sets.entry(key).or_default().insert(value));
    }

    pub(super) fn remove(&mut self, key: &K, value: V) {
        let Some(values) = self.sets.get_mut(key) else { return };
        self.pairs -= usize::from(values.remove(&value));
        if values.is_empty() {
            self.sets.remove(key);
        }
    }

    /// The number of values under all keys.
    pub(super) fn pairs(&self) -> usize {
        self.pairs
    }

    /// The values of a key, in ascending order.
    pub(super) fn get(&self, key: &K) -> impl Iterator<Item = V> + use<'_, K, V> {
        self.sets.get(key).into_iter().flatten().copied()
    }

    pub(super) fn contains_key(&self, key: &K) -> bool {
        self.sets.contains_key(key)
    }

    pub(super) fn keys_from(&self, first: K) -> impl Iterator<Item = &K> {
        self.sets.range(first..).map(|(key, _)| key)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &K> {
        self.sets.keys()
    }
}
