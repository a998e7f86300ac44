//! A tree of records that maintains the sum of their hashes. The sum is independent of insertion order, and
//! an update costs two hashes.

use super::by_slot::Partition;
use super::record::StateRecord;
use super::summary::Summary;
use super::tree::{Tree, Walk};
use std::ops::Deref;

#[derive(Clone)]
pub struct StateTable<R: StateRecord> {
    tree: Tree<R::Key, R>,
    summary: Summary,
}

impl<R: StateRecord> Default for StateTable<R> {
    fn default() -> Self {
        Self { tree: Tree::default(), summary: Summary::default() }
    }
}

/// Reads go straight to the tree. Writes cannot, because they must update the summary.
impl<R: StateRecord> Deref for StateTable<R> {
    type Target = Tree<R::Key, R>;

    fn deref(&self) -> &Self::Target {
        &self.tree
    }
}

impl<R: StateRecord> StateTable<R> {
    /// Like [`Tree::iter_from`]. `None` starts at the first record.
    pub fn iter_starting(&self, key: Option<&R::Key>) -> Walk<'_, R::Key, R> {
        key.map_or_else(|| self.iter(), |key| self.iter_from(key))
    }

    pub fn insert(&mut self, key: R::Key, record: R) -> Option<R> {
        self.summary = self.summary + Summary::of(&key, &record);
        let before = self.tree.insert(key.clone(), record);
        if let Some(before) = &before {
            self.summary = self.summary - Summary::of(&key, before);
        }
        before
    }

    pub fn remove(&mut self, key: &R::Key) -> Option<R> {
        let before = self.tree.remove(key)?;
        self.summary = self.summary - Summary::of(key, &before);
        Some(before)
    }

    pub fn into_tree(self) -> Tree<R::Key, R> {
        self.tree
    }

    /// Updates a record and returns its new value; `None` if it does not exist.
    pub fn change(&mut self, key: &R::Key, change: impl FnOnce(&mut R)) -> Option<&R> {
        self.change_with_summary(key, change).map(|(record, _)| record)
    }

    /// Like [`Self::change`]. Also returns the table's new summary.
    pub(super) fn change_with_summary(
        &mut self,
        key: &R::Key,
        change: impl FnOnce(&mut R),
    ) -> Option<(&R, Summary)> {
        let record = self.tree.get_mut(key)?;
        let others = self.summary - Summary::of(key, record);
        change(record);
        self.summary = others + Summary::of(key, record);
        Some((record, self.summary))
    }

    /// Updates a record's derived fields, which are not hashed.
    pub fn change_derived<T>(&mut self, key: &R::Key, change: impl FnOnce(&mut R) -> T) -> Option<T> {
        self.tree.get_mut(key).map(change)
    }

    pub fn sum(&self) -> u128 {
        self.summary.hash
    }
}

impl<R: StateRecord> Partition for StateTable<R> {
    fn summary(&self) -> Summary {
        self.summary
    }

    fn check(&self) -> Result<(), String> {
        self.tree.check()?;
        let from_scratch: Summary = self.tree.iter().map(|(key, record)| Summary::of(key, record)).sum();
        if self.summary != from_scratch {
            return Err(format!("table {}: the incremental hash does not match the records", R::TABLE));
        }
        Ok(())
    }

    fn footprint(&self) -> usize {
        self.tree.footprint()
    }
}
