//! Tracks which file version the kernel's page cache holds. An open keeps the pages only if that version is
//! current. Pure.
//!
//! Reads after an open return its version or a later one. An earlier read may deliver older data after the
//! open, so the cached version is unknown if one is in flight. A local change advances the cached version.

use mooseng_core::id::InodeId;
use mooseng_core::plant;
use std::collections::BTreeMap;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct CachedFile {
    /// The cached pages are at least this version; `None` if unknown.
    version: Option<u64>,
    /// Number of reads in flight.
    reads: u32,
}

#[derive(Debug)]
pub(super) struct PageVersions {
    files: BTreeMap<InodeId, CachedFile>,
    files_max: usize,
}

impl PageVersions {
    pub(super) fn new(files_max: usize) -> Self {
        Self { files: BTreeMap::new(), files_max }
    }

    /// Handles an open at `version`. Returns whether the cached pages are valid; if not, the caller must drop
    /// them.
    pub(super) fn opened(&mut self, inode: InodeId, version: u64) -> bool {
        let Some(cached) = self.cached(inode) else { return false };
        let keep = cached.version == Some(version);
        if !keep {
            cached.version = (cached.reads == 0).then_some(version);
        }
        keep
    }

    fn cached(&mut self, inode: InodeId) -> Option<&mut CachedFile> {
        if self.files.len() >= self.files_max && !self.files.contains_key(&inode) {
            let unused = self.files.iter().find(|(_, cached)| cached.reads == 0).map(|(inode, _)| *inode);
            self.files.remove(&unused?);
        }
        Some(self.files.entry(inode).or_insert(CachedFile { version: None, reads: 0 }))
    }

    pub(super) fn read_begins(&mut self, inode: InodeId) {
        if let Some(cached) = self.files.get_mut(&inode) {
            cached.reads += 1;
        }
    }

    pub(super) fn read_ends(&mut self, inode: InodeId) {
        if let Some(cached) = self.files.get_mut(&inode) {
            cached.reads = cached.reads.saturating_sub(1);
        }
    }

    /// Records the version that a local change created.
    pub(super) fn changed(&mut self, inode: InodeId, version: u64) {
        if let Some(cached) = self.files.get_mut(&inode)
            && cached.version.is_some_and(|before| {
                plant!("own-change-skips-foreign-version", before + 1 == version, before < version)
            })
        {
            cached.version = Some(version);
        }
    }

    pub(super) fn count(&self) -> usize {
        self.files.len()
    }

    pub(super) fn inodes(&self) -> Vec<InodeId> {
        self.files.keys().copied().collect()
    }

    /// Forgets a closed file. Its next open drops its pages.
    pub(super) fn forget(&mut self, inode: InodeId) {
        if self.files.get(&inode).is_some_and(|cached| cached.reads == 0) {
            self.files.remove(&inode);
        }
    }

    /// Records that the cached pages may not match the file.
    pub(super) fn invalidate(&mut self, inode: InodeId) {
        if let Some(cached) = self.files.get_mut(&inode) {
            cached.version = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cache::tests::file;

    #[test]
    fn pages_are_valid_until_another_client_changes_the_file() {
        let (mut pages, inode) = (PageVersions::new(9), file(1));
        assert!(!pages.opened(inode, 5), "first open");
        assert!(pages.opened(inode, 5));
        pages.changed(inode, 6);
        assert!(pages.opened(inode, 6), "it was changed here");
        pages.changed(inode, 8);
        assert!(!pages.opened(inode, 8), "another client created version 7");
        assert!(pages.opened(inode, 8));
        pages.invalidate(inode);
        assert!(!pages.opened(inode, 8), "the pages were invalidated");
    }

    #[test]
    fn pages_of_an_older_version_are_dropped() {
        let mut pages = PageVersions::new(9);
        pages.opened(file(1), 5);
        assert!(!pages.opened(file(1), 6));
    }

    #[test]
    fn a_read_in_flight_makes_the_cached_version_unknown() {
        let (mut pages, inode) = (PageVersions::new(9), file(1));
        pages.opened(inode, 5);
        pages.read_begins(inode);
        assert!(pages.opened(inode, 5), "the read returns this version or a later one");
        assert!(!pages.opened(inode, 6));
        pages.read_ends(inode);
        assert!(!pages.opened(inode, 6), "the read may have cached old data");
        assert!(pages.opened(inode, 6));
    }

    #[test]
    fn the_number_of_tracked_files_is_bounded() {
        let mut pages = PageVersions::new(2);
        (1..9).for_each(|raw| assert!(!pages.opened(file(raw), 1)));
        assert!(pages.opened(file(8), 1));
        assert_eq!(pages.files.len(), 2);
    }
}
