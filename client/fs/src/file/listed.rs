//! Notices a program that reads the files of a directory in order. Pure.

use mooseng_core::id::InodeId;
use mooseng_core::namespace::Name;
use std::collections::{BTreeMap, VecDeque};

/// Max listed files that are remembered.
const FILES_MAX: usize = 65_536;
const AHEAD_FILES: usize = 8;
/// Max programs that are followed at once.
const READERS_MAX: usize = 4;
/// After [`AHEAD_FILES`] useless prefetches in a row, this many reads start none.
const PAUSE_READS: u32 = 128;

#[derive(Clone, Copy)]
enum FileOrder {
    /// As `tar` and `grep -r` read.
    Listing,
    /// As `cp -r` reads.
    Inode,
    /// As `rsync` and `cat *` read.
    Name,
}

const ORDERS: [FileOrder; 3] = [FileOrder::Listing, FileOrder::Inode, FileOrder::Name];

#[derive(Default)]
pub(super) struct ListedFiles {
    successors: BTreeMap<InodeId, [Option<InodeId>; ORDERS.len()]>,
    /// The directory that was listed last, and its files until the listing ends.
    directory: Option<InodeId>,
    files: Vec<(InodeId, Name)>,
    /// The files that were read last.
    recent: VecDeque<InodeId>,
    requested: VecDeque<InodeId>,
    useless_prefetches: usize,
    paused_reads: u32,
}

impl ListedFiles {
    /// Records the regular files of a listing after `cookie`.
    pub(super) fn list(
        &mut self,
        directory: InodeId,
        cookie: u64,
        files: impl Iterator<Item = (InodeId, Name)>,
        is_end: bool,
    ) {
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
        self.files.extend(files);
        self.link(FileOrder::Listing, last);
        if is_end {
            self.files.sort_unstable_by_key(|(inode, _)| inode.raw());
            self.link(FileOrder::Inode, 0);
            self.files.sort_unstable_by(|one, other| one.1.cmp(&other.1));
            self.link(FileOrder::Name, 0);
            self.files = Vec::new();
        }
    }

    fn link(&mut self, order: FileOrder, first: usize) {
        for pair in self.files[first..].windows(2) {
            self.successors.entry(pair[0].0).or_default()[order as usize] = Some(pair[1].0);
        }
    }

    /// Records a read at the start of a file. Returns the files to prefetch.
    pub(super) fn read(&mut self, file: InodeId) -> Vec<InodeId> {
        let next = |file: &InodeId, order: FileOrder| self.successors.get(file)?[order as usize];
        let found = self.recent.iter().enumerate().find_map(|(at, earlier)| {
            Some((at, ORDERS.into_iter().find(|order| next(earlier, *order) == Some(file))?))
        });
        self.recent.remove(found.map_or(READERS_MAX - 1, |(at, _)| at));
        self.recent.push_front(file);
        self.requested.retain(|requested| *requested != file);
        self.paused_reads = self.paused_reads.saturating_sub(1);
        let Some((_, order)) = found else { return Vec::new() };
        let depth = if self.paused_reads == 0 { AHEAD_FILES } else { 0 };
        let mut files = Vec::new();
        for later in std::iter::successors(next(&file, order), |file| next(file, order)).take(depth) {
            if !self.requested.contains(&later) {
                self.requested.push_front(later);
                files.push(later);
            }
        }
        self.requested.truncate(READERS_MAX * AHEAD_FILES);
        files
    }

    /// Records the end of a prefetch. For a large or inline file, it has only cost a query.
    pub(super) fn on_prefetched(&mut self, is_useful: bool) {
        self.useless_prefetches = if is_useful { 0 } else { self.useless_prefetches + 1 };
        self.paused_reads = if self.useless_prefetches >= AHEAD_FILES { PAUSE_READS } else { 0 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::{IdKind, Slot};

    fn file(number: u64) -> InodeId {
        InodeId::new(0, IdKind::File, Slot::default(), number).unwrap()
    }

    /// The even files come first, and the names descend.
    fn listed() -> ListedFiles {
        let page = |first: u64| {
            (first..500).step_by(2).map(|at| (file(at), Name::new((999 - at).to_string()).unwrap()))
        };
        let mut listed = ListedFiles::default();
        listed.list(InodeId::ROOT, 0, page(10), false);
        listed.list(InodeId::ROOT, 7, page(11), true);
        listed
    }

    #[test]
    fn only_reads_in_an_order_prefetch_and_each_file_once() {
        for step in [2, 1, -1] {
            let nth = |at: i64| file((100 + at * step) as u64);
            let mut listed = listed();
            for number in [30, 25, 999, 100] {
                assert!(listed.read(file(number)).is_empty());
            }
            assert_eq!(listed.read(nth(1)), Vec::from_iter((2..10).map(nth)));
            assert_eq!(listed.read(nth(2)), [nth(10)]);
        }
    }

    #[test]
    fn useless_prefetches_are_rare() {
        let mut listed = listed();
        let mut prefetches = 0;
        for number in 10..300 {
            for _ in listed.read(file(number)) {
                listed.on_prefetched(false);
                prefetches += 1;
            }
        }
        assert_eq!(prefetches, 3 * AHEAD_FILES);
    }
}
