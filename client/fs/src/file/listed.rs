//! Notices a program that reads files in the order of their listing, as `tar` and `grep -r` do. Pure.

use mooseng_core::id::InodeId;
use std::collections::{BTreeMap, VecDeque};

/// Max listed files that are remembered.
const FILES_MAX: usize = 65_536;
const AHEAD_FILES: usize = 8;
/// Max programs that are followed at once.
const READERS_MAX: usize = 4;

#[derive(Default)]
pub(super) struct ListedFiles {
    successors: BTreeMap<InodeId, InodeId>,
    /// The directory and the file that were listed last.
    last: Option<(InodeId, InodeId)>,
    /// The successors of the files that were read last.
    expected: VecDeque<InodeId>,
    requested: VecDeque<InodeId>,
}

impl ListedFiles {
    /// Records the regular files of a listing after `cookie`.
    pub(super) fn list(&mut self, directory: InodeId, cookie: u64, files: impl Iterator<Item = InodeId>) {
        self.last.take_if(|(listed, _)| *listed != directory || cookie == 0);
        if self.successors.len() >= FILES_MAX {
            self.successors.clear();
        }
        for file in files {
            if let Some((_, previous)) = self.last.replace((directory, file)) {
                self.successors.insert(previous, file);
            }
        }
    }

    /// Records a read at the start of a file. Returns the files to prefetch.
    pub(super) fn read(&mut self, file: InodeId) -> Vec<InodeId> {
        let is_in_order = self.expected.contains(&file);
        self.expected.retain(|expected| *expected != file);
        self.requested.retain(|requested| *requested != file);
        let Some(next) = self.successors.get(&file) else { return Vec::new() };
        self.expected.push_front(*next);
        self.expected.truncate(READERS_MAX);
        let depth = if is_in_order { AHEAD_FILES } else { 0 };
        let mut files = Vec::new();
        for later in std::iter::successors(Some(next), |file| self.successors.get(*file)).take(depth) {
            if !self.requested.contains(later) {
                self.requested.push_front(*later);
                files.push(*later);
            }
        }
        self.requested.truncate(READERS_MAX * AHEAD_FILES);
        files
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::id::{IdKind, Slot};

    fn file(number: u64) -> InodeId {
        InodeId::new(0, IdKind::File, Slot::default(), number).unwrap()
    }

    #[test]
    fn only_reads_in_order_prefetch_and_each_file_once() {
        let mut listed = ListedFiles::default();
        listed.list(InodeId::ROOT, 0, (10..15).map(file));
        listed.list(InodeId::ROOT, 7, (15..40).map(file));
        for number in [30, 25, 99, 10] {
            assert!(listed.read(file(number)).is_empty());
        }
        assert_eq!(listed.read(file(11)), Vec::from_iter((12..20).map(file)));
        assert_eq!(listed.read(file(12)), [file(20)]);
    }
}
