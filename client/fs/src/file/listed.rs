//! Notices a program that reads the files of a directory in order, or lists its subdirectories so. Pure.

use mooseng_core::id::InodeId;
use mooseng_core::limit;
use mooseng_core::namespace::{DirPage, FileKind, Name};
use mooseng_core::time::Instant;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Max listed files that are remembered.
const FILES_MAX: usize = 65_536;
/// If one of the next few files is not requested yet, all of the next many are. So they share a call.
const AHEAD_FILES_MIN: usize = 8;
const AHEAD_FILES_MAX: usize = 32;
/// After a read in order, so many listings within this time start to prefetch their first files.
const LISTINGS_AHEAD: u32 = 4;
const WALK_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Max programs that are followed at once.
const READERS_MAX: usize = 4;
/// After so many useless prefetches in a row, so many reads start none.
const USELESS_MAX: usize = 8;
const PAUSE_READS: u32 = 128;

#[derive(Clone, Copy, Default)]
enum FileOrder {
    /// As `tar` and `grep -r` read.
    #[default]
    Listing,
    /// As `cp -r` reads.
    Inode,
    /// As `rsync` and `cat *` read.
    Name,
}

const ORDERS: [FileOrder; 3] = [FileOrder::Listing, FileOrder::Inode, FileOrder::Name];

struct Page {
    directory: InodeId,
    cookie: u64,
    entries: DirPage,
    /// The other entries do not count.
    kind: FileKind,
    is_end: bool,
}

#[derive(Default)]
pub(crate) struct ListedFiles {
    /// Their files get successors only when a walk needs them, so a program that only lists does not pay for that.
    pages: Vec<Page>,
    files_in_pages: usize,
    successors: BTreeMap<InodeId, [Option<InodeId>; ORDERS.len()]>,
    /// The directory that was listed last, and its files until the listing ends.
    directory: Option<InodeId>,
    files: Vec<(InodeId, Name)>,
    /// The files that were read last.
    recent: VecDeque<InodeId>,
    requested: VecDeque<InodeId>,
    /// The order of the last walk, and how many more listings count as a part of it until when.
    order: FileOrder,
    listings_left: u32,
    walks_until: Instant,
    useless_prefetches: usize,
    paused_reads: u32,
}

impl ListedFiles {
    /// Records the regular files of a listing after `cookie`. Returns the files to prefetch.
    pub(super) fn list(
        &mut self,
        directory: InodeId,
        cookie: u64,
        entries: &DirPage,
        is_end: bool,
        now: Instant,
    ) -> Vec<InodeId> {
        self.record(directory, cookie, entries, FileKind::Regular, is_end);
        if self.listings_left == 0 || now >= self.walks_until {
            return Vec::new();
        }
        let first = self.link_pages();
        self.listings_left -= u32::from(first.is_some());
        self.request_from(first)
    }

    /// Like [`Self::list`] for the entries of one kind, without a prefetch.
    pub(crate) fn record(
        &mut self,
        directory: InodeId,
        cookie: u64,
        entries: &DirPage,
        kind: FileKind,
        is_end: bool,
    ) {
        if self.files_in_pages.max(self.pages.len()) >= FILES_MAX {
            self.pages.clear();
            self.files_in_pages = 0;
        }
        self.files_in_pages += entries.len();
        self.pages.push(Page { directory, cookie, entries: entries.clone(), kind, is_end });
    }

    /// If the last page ends a listing, returns its first file in the order of the last walk.
    fn link_pages(&mut self) -> Option<InodeId> {
        self.files_in_pages = 0;
        std::mem::take(&mut self.pages).into_iter().fold(None, |_, page| self.link_page(page))
    }

    fn link_page(&mut self, Page { directory, cookie, entries, kind, is_end }: Page) -> Option<InodeId> {
        if self.directory.replace(directory) != Some(directory)
            || cookie == 0
            || self.files.len() >= FILES_MAX
        {
            self.files.clear();
        }
        if self.successors.len() >= FILES_MAX {
            self.successors.clear();
        }
        let last = self.files.len().saturating_sub(1);
        // In a volume, a query may wait for other regions, or fetch the file from them.
        let local = entries.owned().filter(|entry| entry.kind == kind && entry.inode.volume().is_none());
        self.files.extend(local.map(|entry| (entry.inode, entry.name)));
        self.link(FileOrder::Listing, last);
        if !is_end {
            return None;
        }
        let first_listed = self.first();
        self.files.sort_unstable_by_key(|(inode, _)| inode.raw());
        self.link(FileOrder::Inode, 0);
        let first_inode = self.first();
        self.files.sort_unstable_by(|one, other| one.1.cmp(&other.1));
        self.link(FileOrder::Name, 0);
        let first = [first_listed, first_inode, self.first()][self.order as usize];
        self.files = Vec::new();
        first
    }

    fn first(&self) -> Option<InodeId> {
        self.files.first().map(|(inode, _)| *inode)
    }

    fn link(&mut self, order: FileOrder, first: usize) {
        for pair in self.files[first..].windows(2) {
            self.successors.entry(pair[0].0).or_default()[order as usize] = Some(pair[1].0);
        }
    }

    fn next(&self, file: InodeId, order: FileOrder) -> Option<InodeId> {
        self.successors.get(&file)?[order as usize]
    }

    /// Records a read at the start of a file. Returns the files to prefetch.
    pub(crate) fn read(&mut self, file: InodeId, now: Instant) -> Vec<InodeId> {
        self.link_pages();
        // Several orders may fit two files.
        let orders = std::iter::once(self.order).chain(ORDERS);
        let found = self.recent.iter().enumerate().find_map(|(at, earlier)| {
            Some((at, orders.clone().find(|order| self.next(*earlier, *order) == Some(file))?))
        });
        self.recent.remove(found.map_or(READERS_MAX - 1, |(at, _)| at));
        self.recent.push_front(file);
        let was_requested = self.requested.contains(&file);
        self.requested.retain(|requested| *requested != file);
        self.paused_reads = self.paused_reads.saturating_sub(1);
        match found {
            Some((_, order)) => self.order = order,
            None if was_requested => {}
            None => return Vec::new(),
        }
        self.continue_walk(now);
        self.request_from(self.next(file, self.order))
    }

    /// Makes the next listings prefetch their first files.
    pub(super) fn continue_walk(&mut self, now: Instant) {
        self.listings_left = LISTINGS_AHEAD;
        self.walks_until = now + WALK_PAUSE_MAX;
    }

    fn request_from(&mut self, first: Option<InodeId>) -> Vec<InodeId> {
        let upcoming = || std::iter::successors(first, |file| self.next(*file, self.order));
        if self.paused_reads > 0
            || upcoming().take(AHEAD_FILES_MIN).all(|file| self.requested.contains(&file))
        {
            return Vec::new();
        }
        let mut files = Vec::new();
        for file in upcoming().take(limit!(AHEAD_FILES_MAX, 2)) {
            if !self.requested.contains(&file) && !files.contains(&file) {
                files.push(file);
            }
        }
        files.iter().for_each(|file| self.requested.push_front(*file));
        self.requested.truncate(READERS_MAX * AHEAD_FILES_MAX);
        files
    }

    /// Records the end of a prefetch. One of files is useless if the leader has left out all of them.
    pub(crate) fn on_prefetched(&mut self, is_useful: bool) {
        self.useless_prefetches = if is_useful { 0 } else { self.useless_prefetches + 1 };
        self.paused_reads = if self.useless_prefetches >= USELESS_MAX { PAUSE_READS } else { 0 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::tests::file;
    use mooseng_core::namespace::DirEntry;

    const NOW: Instant = Instant::ZERO;

    /// The names descend.
    fn page_of(numbers: impl IntoIterator<Item = u64>) -> DirPage {
        let entry = |number: u64| {
            let name = Name::new((9_999 - number).to_string()).unwrap();
            DirEntry { cookie: number, name, inode: file(number), kind: FileKind::Regular }
        };
        numbers.into_iter().map(entry).collect()
    }

    /// The even files come first.
    fn listed() -> ListedFiles {
        let page = |first: u64| page_of((first..500).step_by(2));
        let mut listed = ListedFiles::default();
        listed.list(InodeId::ROOT, 0, &page(10), false, NOW);
        listed.list(InodeId::ROOT, 7, &page(11), true, NOW);
        listed
    }

    #[test]
    fn only_reads_in_an_order_prefetch_and_each_file_once() {
        for step in [2, 1, -1] {
            let nth = |at: i64| file((100 + at * step) as u64);
            let mut listed = listed();
            for number in [30, 25, 999, 100] {
                assert!(listed.read(file(number), NOW).is_empty());
            }
            assert_eq!(listed.read(nth(1), NOW), Vec::from_iter((2..34).map(nth)));
            assert!((2..26).all(|at| listed.read(nth(at), NOW).is_empty()));
            assert_eq!(listed.read(nth(26), NOW), Vec::from_iter((34..59).map(nth)));
        }
    }

    #[test]
    fn a_walk_goes_on_in_the_next_few_listings() {
        for (pause, expected) in [(Duration::ZERO, LISTINGS_AHEAD as usize), (WALK_PAUSE_MAX, 0)] {
            let mut listed = listed();
            listed.read(file(100), NOW);
            listed.read(file(102), NOW);
            let list = |number| listed.list(InodeId::ROOT, 0, &page_of([number]), true, NOW + pause);
            assert_eq!((1_000..1_010).flat_map(list).count(), expected);
        }
    }

    #[test]
    fn useless_prefetches_pause() {
        let mut listed = listed();
        (0..USELESS_MAX).for_each(|_| listed.on_prefetched(false));
        let first = (10..500).position(|number| !listed.read(file(number), NOW).is_empty());
        assert_eq!(first, Some(PAUSE_READS as usize - 1));
    }
}
