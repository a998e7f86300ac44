//! The latest changes of files and slices. The leader's planners read them instead of scanning the state.
//!
//! They are neither hashed nor in an image. A reader that is new or has fallen behind scans everything once.

use crate::Data;
use mooseng_core::id::{InodeId, SliceId, Slot};
use mooseng_core::limit;
use mooseng_meta_store::tree::Tree;

const RECENT_CHANGES_MAX: usize = 32_768;

/// A change after which compaction may have work.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileChange {
    /// The file has other extents, or another class.
    Written(InodeId),
    /// The slot's files refer to less of this slice.
    Thinned(Slot, SliceId),
    Arrived(Slot),
}

/// A change after which a slice may have too many parts in one rack or on one host.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SliceChange {
    Placed(SliceId),
    Arrived(Slot),
}

/// Has a slice's live share fallen to a lower percent, now that it has lost these bytes?
pub(crate) fn is_thinned(length: u32, referred: u64, lost: u32) -> bool {
    let percent = |bytes: u64| bytes * 100 / u64::from(length);
    (1..length.into()).contains(&referred) && percent(referred) < percent(referred + u64::from(lost))
}

/// Changes, numbered from 1.
#[derive(Clone)]
pub struct Recent<T> {
    older: Tree<u64, T>,
    /// It has the number `count`. A change that repeats takes no more space.
    newest: Option<T>,
    count: u64,
    /// The number of the last change that was dropped.
    dropped: u64,
}

impl<T> Default for Recent<T> {
    fn default() -> Self {
        Self { older: Tree::default(), newest: None, count: 0, dropped: 0 }
    }
}

impl<T: Copy + PartialEq> Recent<T> {
    pub(crate) fn push(&mut self, change: T) {
        if let Some(before) = self.newest.replace(change).filter(|before| *before != change) {
            self.older.insert(self.count, before);
            if self.older.len() > limit!(RECENT_CHANGES_MAX, 4)
                && let Some((&oldest, _)) = self.older.first_from(&0)
            {
                self.older.remove(&oldest);
                self.dropped = oldest;
            }
        }
        self.count += 1;
    }

    /// The changes after number `seen`, which this call advances. `None` if the reader has missed some.
    pub fn read<'a>(&'a self, seen: &mut Option<u64>) -> Option<impl Iterator<Item = T> + use<'a, T>> {
        let before = *seen;
        // A reader may get an older copy of the state after a newer one.
        *seen = before.max(Some(self.count));
        let before = before.filter(|before| *before >= self.dropped)?;
        let newest = if before < self.count { self.newest } else { None };
        Some(self.older.iter_from(&(before + 1)).map(|(_, change)| *change).chain(newest))
    }

    /// Its size is fixed, so it is no part of the memory that files take.
    pub(crate) fn footprint(&self) -> usize {
        0
    }

    pub(crate) fn check(&self) -> Result<(), String> {
        self.older.check()
    }
}

impl Data {
    pub(crate) fn note_arrival(&mut self, slot: Slot) {
        self.recent_files.push(FileChange::Arrived(slot));
        self.recent_slices.push(SliceChange::Arrived(slot));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_gets_every_change_or_learns_that_it_has_missed_some() {
        let mut recent = Recent::default();
        let mut seen = None;
        let mut read_after = |changes: &[usize]| {
            changes.iter().for_each(|change| recent.push(*change));
            recent.read(&mut seen).map(Vec::from_iter)
        };
        assert_eq!(read_after(&[]), None);
        assert_eq!(read_after(&[1, 2, 2]), Some(vec![1, 2]));
        assert_eq!(read_after(&[]), Some(vec![]));
        assert_eq!(read_after(&[2]), Some(vec![2]));
        let most = Vec::from_iter(0..=RECENT_CHANGES_MAX);
        assert_eq!(read_after(&most).as_ref(), Some(&most));
        assert_eq!(read_after(&[most, vec![0]].concat()), None);
        assert_eq!(read_after(&[3]), Some(vec![3]));
    }
}
