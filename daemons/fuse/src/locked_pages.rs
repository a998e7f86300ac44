//! Tracks the pages that the kernel keeps locked for reads and writes which wait for a lease.
//!
//! An invalidation blocks at such a page, and the lease may not come before the recall is over. But the page has no
//! valid data yet, so the recall needs to drop only the others.

use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// With larger pages, an invalidation still blocks until its timeout.
const PAGE_BYTES: u64 = 4_096;

/// The kernel's number of a file, and whole pages of it, in bytes.
pub(super) type Pages = (u64, Range<u64>);

/// The pages that these bytes touch.
pub(super) fn pages_of(file: u64, bytes: Range<u64>) -> Pages {
    (file, bytes.start - bytes.start % PAGE_BYTES..bytes.end.next_multiple_of(PAGE_BYTES))
}

/// The kernel's requests in flight limit its length.
#[derive(Default)]
pub(super) struct LockedPages(Mutex<Vec<Pages>>);

/// Keeps pages in the list.
pub(super) struct LockedPagesGuard<'a>(&'a LockedPages, Pages);

impl LockedPages {
    pub(super) fn add(&self, pages: Pages) -> LockedPagesGuard<'_> {
        self.lock().push(pages.clone());
        LockedPagesGuard(self, pages)
    }

    /// The locked pages of these files, by offset.
    pub(super) fn of(&self, files: &[u64]) -> Vec<Pages> {
        let mut locked = self.lock().clone();
        locked.retain(|(file, _)| files.contains(file));
        locked.sort_by_key(|(_, range)| range.start);
        locked
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Pages>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for LockedPagesGuard<'_> {
    fn drop(&mut self) {
        self.0.lock().extract_if(.., |pages| *pages == self.1).next();
    }
}

/// The offsets and lengths of a file's other pages. Length 0 means up to the end.
pub(super) fn unlocked(file: u64, locked: &[Pages]) -> Vec<(u64, u64)> {
    let (mut gaps, mut offset) = (Vec::new(), 0);
    for (_, range) in locked.iter().filter(|(other, _)| *other == file) {
        gaps.extend((offset < range.start).then(|| (offset, range.start - offset)));
        offset = offset.max(range.end);
    }
    gaps.push((offset, 0));
    gaps
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_pages_of_waiting_requests_are_left_out() {
        let locked = LockedPages::default();
        let gaps = |file| unlocked(file, &locked.of(&[1, 2]));
        let [read, write, again, _first] =
            [8_192..20_480, 13_000..13_001, 13_000..13_001, 0..1].map(|bytes| locked.add(pages_of(1, bytes)));
        assert_eq!([gaps(1), gaps(2)], [vec![(4_096, 4_096), (20_480, 0)], vec![(0, 0)]]);
        drop([read, write]);
        assert_eq!(gaps(1), [(4_096, 8_192), (16_384, 0)]);
        drop(again);
        assert_eq!(gaps(1), [(4_096, 0)]);
    }
}
