//! A table that is short or rarely written: a sorted list, which a change copies if a clone shares it. It needs a
//! fraction of a tree's machine code.

use super::record::StateRecord;
use super::summary::Summary;
use mooseng_core::visits;
use std::iter::Map;
use std::slice::Iter;
use std::sync::Arc;

type SharedPairs<K, R> = Arc<Vec<(K, R)>>;
type Pairs<'a, K, R> = Map<Iter<'a, (K, R)>, fn(&(K, R)) -> (&K, &R)>;

#[derive(Clone)]
pub struct SmallTable<R: StateRecord> {
    /// `None` until the first insertion.
    pairs: Option<SharedPairs<R::Key, R>>,
    summary: Summary,
}

impl<R: StateRecord> Default for SmallTable<R> {
    fn default() -> Self {
        Self { pairs: None, summary: Summary::default() }
    }
}

impl<R: StateRecord> SmallTable<R> {
    pub fn len(&self) -> usize {
        self.pairs().len()
    }

    pub fn is_empty(&self) -> bool {
        self.pairs().is_empty()
    }

    fn pairs(&self) -> &[(R::Key, R)] {
        self.pairs.as_ref().map_or(&[], |pairs| pairs)
    }

    fn pairs_mut(&mut self) -> &mut Vec<(R::Key, R)> {
        Arc::make_mut(self.pairs.get_or_insert_default())
    }

    fn search(&self, key: &R::Key) -> Result<usize, usize> {
        visits::add(1);
        self.pairs().binary_search_by(|(other, _)| other.cmp(key))
    }

    pub fn get(&self, key: &R::Key) -> Option<&R> {
        self.search(key).ok().map(|at| &self.pairs()[at].1)
    }

    pub fn first(&self) -> Option<(&R::Key, &R)> {
        self.iter().next()
    }

    pub fn iter(&self) -> Pairs<'_, R::Key, R> {
        self.iter_starting(None)
    }

    /// The records from `key` on. `None` starts at the first one.
    pub fn iter_starting(&self, key: Option<&R::Key>) -> Pairs<'_, R::Key, R> {
        let first = key.map_or(0, |key| self.search(key).unwrap_or_else(|at| at));
        self.pairs()[first..].iter().map(|(key, record)| {
            visits::add(1);
            (key, record)
        })
    }

    pub fn insert(&mut self, key: R::Key, record: R) -> Option<R> {
        self.summary = self.summary + Summary::of(&key, &record);
        match self.search(&key) {
            Ok(at) => {
                let before = std::mem::replace(&mut self.pairs_mut()[at].1, record);
                self.summary = self.summary - Summary::of(&key, &before);
                Some(before)
            }
            Err(at) => {
                self.pairs_mut().insert(at, (key, record));
                None
            }
        }
    }

    pub fn remove(&mut self, key: &R::Key) -> Option<R> {
        let at = self.search(key).ok()?;
        let (_, before) = self.pairs_mut().remove(at);
        self.summary = self.summary - Summary::of(key, &before);
        Some(before)
    }

    /// Updates a record and returns its new value; `None` if it does not exist.
    pub fn change(&mut self, key: &R::Key, change: impl FnOnce(&mut R)) -> Option<&R> {
        let at = self.search(key).ok()?;
        let record = &mut Arc::make_mut(self.pairs.as_mut()?)[at].1;
        let others = self.summary - Summary::of(key, record);
        change(record);
        self.summary = others + Summary::of(key, record);
        Some(record)
    }

    pub fn sum(&self) -> u128 {
        self.summary.hash
    }

    pub fn check(&self) -> Result<(), String> {
        let summary: Summary = self.pairs().iter().map(|(key, record)| Summary::of(key, record)).sum();
        if summary != self.summary || !self.pairs().is_sorted_by(|left, right| left.0 < right.0) {
            return Err(format!("table {}: its order or its hash does not match the records", R::TABLE));
        }
        Ok(())
    }

    pub fn footprint(&self) -> usize {
        size_of_val(self.pairs())
    }
}
