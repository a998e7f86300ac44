//! A tree of records that maintains the sum of their hashes. The sum is independent of insertion order, and
//! an update costs two hashes.

use super::digest::Digest;
use super::record::StateRecord;
use super::tree::{Tree, Walk};

#[derive(Clone)]
pub struct StateTable<R: StateRecord> {
    tree: Tree<R::Key, R>,
    sum: u128,
}

impl<R: StateRecord> Default for StateTable<R> {
    fn default() -> Self {
        Self { tree: Tree::default(), sum: 0 }
    }
}

pub(crate) fn hash<R: StateRecord>(key: &R::Key, record: &R) -> u128 {
    assert!(R::TABLE != 0, "0 is reserved for the configuration and scalars");
    let mut digest = Digest::new(R::TABLE);
    record.put(key, &mut digest);
    digest.finish()
}

impl<R: StateRecord> StateTable<R> {
    pub fn len(&self) -> usize {
        self.tree.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn get(&self, key: &R::Key) -> Option<&R> {
        self.tree.get(key)
    }

    pub(crate) fn first_from(&self, key: &R::Key) -> Option<(&R::Key, &R)> {
        self.tree.first_from(key)
    }

    pub fn iter(&self) -> Walk<'_, R::Key, R> {
        self.tree.iter()
    }

    pub fn iter_from(&self, key: &R::Key) -> Walk<'_, R::Key, R> {
        self.tree.iter_from(key)
    }

    /// Like [`Self::iter_from`]. `None` starts at the first record.
    pub(crate) fn iter_starting(&self, key: Option<&R::Key>) -> Walk<'_, R::Key, R> {
        key.map_or_else(|| self.iter(), |key| self.iter_from(key))
    }

    pub fn insert(&mut self, key: R::Key, record: R) -> Option<R> {
        self.sum = self.sum.wrapping_add(hash(&key, &record));
        let before = self.tree.insert(key.clone(), record);
        if let Some(before) = &before {
            self.sum = self.sum.wrapping_sub(hash(&key, before));
        }
        before
    }

    pub fn remove(&mut self, key: &R::Key) -> Option<R> {
        let before = self.tree.remove(key)?;
        self.sum = self.sum.wrapping_sub(hash(key, &before));
        Some(before)
    }

    /// Inserts records with new keys, in ascending order.
    pub(crate) fn insert_sorted(&mut self, records: Vec<(R::Key, R)>) {
        self.sum = records.iter().map(|(key, record)| hash(key, record)).fold(self.sum, u128::wrapping_add);
        self.tree.insert_sorted(records);
    }

    /// Removes the records from `first` on, until `is_removed` rejects a key.
    pub(super) fn remove_while(&mut self, first: &R::Key, is_removed: impl Fn(&R::Key) -> bool) {
        self.tree.remove_while(first, |key, record| {
            is_removed(key).then(|| self.sum = self.sum.wrapping_sub(hash(key, record))).is_some()
        });
    }

    pub(crate) fn into_tree(self) -> Tree<R::Key, R> {
        self.tree
    }

    /// Updates a record and returns its new value; `None` if it does not exist.
    pub fn change(&mut self, key: &R::Key, change: impl FnOnce(&mut R)) -> Option<&R> {
        let record = self.tree.get_mut(key)?;
        self.sum = self.sum.wrapping_sub(hash(key, record));
        change(record);
        self.sum = self.sum.wrapping_add(hash(key, record));
        Some(record)
    }

    /// Updates a record's derived fields, which are not hashed.
    pub(crate) fn change_derived<T>(&mut self, key: &R::Key, change: impl FnOnce(&mut R) -> T) -> Option<T> {
        self.tree.get_mut(key).map(change)
    }

    pub fn sum(&self) -> u128 {
        self.sum
    }

    pub(crate) fn sum_from_scratch(&self) -> u128 {
        self.tree.iter().fold(0, |sum, (key, record)| sum.wrapping_add(hash(key, record)))
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        self.tree.check()?;
        if self.sum != self.sum_from_scratch() {
            return Err(format!("table {}: the incremental hash does not match the records", R::TABLE));
        }
        Ok(())
    }

    pub(crate) fn footprint(&self) -> usize {
        self.tree.footprint()
    }
}
