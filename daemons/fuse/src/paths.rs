//! Remembers the names under which the kernel has reached inodes, so that log lines can name paths. It asks no
//! server, so a path is the last one that this mount has seen.
//!
//! A request pays for one insertion. The files of a listing only join a queue, because few of them are ever written.
//! Finding a path scans the table, which only an error does.

use super::inodes::Entry;
use mooseng_core::id::InodeId;
use mooseng_core::sync::Mutex;
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Max names, apart from one queue of listed files. A full table keeps half of them.
const NAMES_MAX: usize = 1 << 15;
/// Max listed files in the queue. A full queue keeps half of them.
const LISTED_MAX: usize = 1 << 14;
/// Max names in a path. Renames on other mounts can leave a cycle in the table.
const DEPTH_MAX: usize = 64;

pub(super) struct Paths {
    point: PathBuf,
    /// The mounted directory.
    root: InodeId,
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    /// The inode of each entry, and the number of the insertion that recorded it.
    entries: HashMap<Entry, (InodeId, u64)>,
    /// Listed files that are not in `entries` yet, oldest first.
    listed: Vec<(Entry, (InodeId, u64))>,
    insertions: u64,
}

impl Paths {
    pub(super) fn new(point: PathBuf, root: InodeId) -> Self {
        Self { point, root, table: Mutex::default() }
    }

    pub(super) fn mount_point(&self) -> &Path {
        &self.point
    }

    /// Records a name. If the table is full, `open_files` lists the files whose paths stay.
    pub(super) fn record(&self, entry: &Entry, inode: InodeId, open_files: impl FnOnce() -> Vec<InodeId>) {
        let mut table = self.table.lock();
        if table.entries.len() >= NAMES_MAX {
            table.prune(open_files());
        }
        table.insert(entry.clone(), inode);
    }

    /// Like [`Self::record`], but cheaper. The kernel may open a listed file without a lookup. Not for directories:
    /// a full queue drops names that other paths would need.
    pub(super) fn record_listed(
        &self,
        entry: Entry,
        file: InodeId,
        open_files: impl FnOnce() -> Vec<InodeId>,
    ) {
        let mut table = self.table.lock();
        if table.entries.len() >= NAMES_MAX {
            table.prune(open_files());
        } else if table.listed.len() >= LISTED_MAX {
            table.prune_listed(open_files());
        }
        table.insertions += 1;
        let insertion = table.insertions;
        table.listed.push((entry, (file, insertion)));
    }

    /// Records a rename or an exchange that has succeeded.
    pub(super) fn rename(&self, source: Entry, target: Entry, exchanges: bool) {
        let mut table = self.table.lock();
        table.insert_listed();
        let (moved, replaced) = (table.entries.remove(&source), table.entries.remove(&target));
        if let Some((inode, _)) = replaced.filter(|_| exchanges) {
            table.insert(source, inode);
        }
        if let Some((inode, _)) = moved {
            table.insert(target, inode);
        }
    }

    /// The newest path of an inode, beginning with the mount point.
    pub(super) fn find(&self, mut inode: InodeId) -> Option<PathBuf> {
        let (mut table, mut names) = (self.table.lock(), Vec::new());
        table.insert_listed();
        while inode != self.root {
            if names.len() == DEPTH_MAX {
                return None;
            }
            let entries = table.entries.iter().filter(|(_, (named, _))| *named == inode);
            let ((parent, name), _) = entries.max_by_key(|(_, (_, insertion))| *insertion)?;
            names.push(OsStr::from_bytes(name.as_bytes()));
            inode = *parent;
        }
        let mut path = self.point.clone();
        path.extend(names.into_iter().rev());
        Some(path)
    }
}

impl Table {
    fn insert(&mut self, entry: Entry, inode: InodeId) {
        self.insertions += 1;
        self.entries.insert(entry, (inode, self.insertions));
    }

    /// Empties the queue into `entries`. A name that was recorded again since keeps its newer inode.
    fn insert_listed(&mut self) {
        for (entry, listed) in self.listed.drain(..) {
            let known = self.entries.entry(entry).or_insert(listed);
            if known.1 < listed.1 {
                *known = listed;
            }
        }
    }

    /// Drops the closed files of the queue's older half. If that frees little, empties the queue.
    fn prune_listed(&mut self, mut open_files: Vec<InodeId>) {
        open_files.sort_unstable();
        let (_, (_, middle)) = self.listed[LISTED_MAX / 2];
        self.listed
            .retain(|(_, (file, insertion))| *insertion >= middle || open_files.binary_search(file).is_ok());
        if self.listed.len() > LISTED_MAX * 3 / 4 {
            self.insert_listed();
        }
    }

    /// Keeps the newest path of each open file, and then those of the most recent inodes.
    fn prune(&mut self, open_files: Vec<InodeId>) {
        self.insert_listed();
        let mut recent: Vec<(u64, InodeId, InodeId)> = self
            .entries
            .iter()
            .map(|((parent, _), (inode, insertion))| (*insertion, *inode, *parent))
            .collect();
        recent.sort_unstable_by_key(|(insertion, ..)| Reverse(*insertion));
        let mut newest = HashMap::with_capacity(recent.len());
        for (insertion, inode, parent) in &recent {
            newest.entry(*inode).or_insert((*insertion, *parent));
        }
        let mut kept = HashSet::with_capacity(NAMES_MAX / 2);
        for mut inode in open_files.into_iter().chain(recent.iter().map(|(_, inode, _)| *inode)) {
            while kept.len() < NAMES_MAX / 2
                && let Some((insertion, parent)) = newest.remove(&inode)
            {
                kept.insert(insertion);
                inode = parent;
            }
        }
        self.entries.retain(|_, (_, insertion)| kept.contains(&*insertion));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::namespace::Name;

    fn inode(raw: u64) -> InodeId {
        InodeId::from_raw(raw).unwrap()
    }

    fn entry(parent: u64, name: &str) -> Entry {
        (inode(parent), Name::new(name.to_owned()).unwrap())
    }

    /// Inode 1 is mounted at /mnt.
    fn paths_of(entries: &[(u64, &str, u64)]) -> Paths {
        let paths = Paths::new("/mnt".into(), inode(1));
        for (parent, name, raw) in entries {
            paths.record(&entry(*parent, name), inode(*raw), Vec::new);
        }
        paths
    }

    #[test]
    fn paths_follow_renames() {
        let paths = paths_of(&[(1, "db", 2), (2, "draft", 3), (1, "other", 4)]);
        let found = || [3, 4].map(|raw| paths.find(inode(raw)));
        paths.rename(entry(1, "db"), entry(1, "base"), false);
        assert_eq!(found(), [Some("/mnt/base/draft".into()), Some("/mnt/other".into())]);
        paths.rename(entry(2, "draft"), entry(1, "other"), true);
        assert_eq!(found(), [Some("/mnt/other".into()), Some("/mnt/base/draft".into())]);
        paths.rename(entry(1, "other"), entry(2, "draft"), false);
        assert_eq!(found(), [Some("/mnt/base/draft".into()), None]);
    }

    #[test]
    fn the_newest_name_counts_and_a_cycle_has_no_path() {
        let paths = paths_of(&[(1, "old", 2), (1, "new", 2), (4, "a", 3), (3, "b", 4)]);
        assert_eq!([2, 3].map(|raw| paths.find(inode(raw))), [Some("/mnt/new".into()), None]);
    }

    #[test]
    fn a_full_table_keeps_open_and_recent_files_with_their_directories() {
        let paths = paths_of(&[(1, "db", 2), (2, "open", 3), (2, "closed", 4), (1, "many", 5)]);
        let last = 2 * NAMES_MAX as u64;
        for raw in 10..=last {
            paths.record(&entry(5, &raw.to_string()), inode(raw), || vec![inode(3)]);
            assert!(paths.table.lock().entries.len() <= NAMES_MAX);
        }
        let expected = [Some("/mnt/db/open".into()), None, Some(PathBuf::from(format!("/mnt/many/{last}")))];
        assert_eq!([3, 4, last].map(|raw| paths.find(inode(raw))), expected);
    }

    #[test]
    fn listed_files_follow_renames_and_newer_names() {
        let paths = paths_of(&[(1, "a", 9)]);
        for (name, raw) in [("a", 2), ("b", 3), ("c", 4)] {
            paths.record_listed(entry(1, name), inode(raw), Vec::new);
        }
        paths.record(&entry(1, "c"), inode(5), Vec::new);
        paths.rename(entry(1, "b"), entry(1, "d"), false);
        let expected = [Some("/mnt/a".into()), Some("/mnt/d".into()), None, Some("/mnt/c".into()), None];
        assert_eq!([2, 3, 4, 5, 9].map(|raw| paths.find(inode(raw))), expected);
    }

    #[test]
    fn a_long_listing_hashes_no_name_and_keeps_open_and_recent_files() {
        let (paths, last) = (paths_of(&[(1, "many", 2)]), 2 * LISTED_MAX as u64);
        for raw in 3..=last {
            paths.record_listed(entry(2, &raw.to_string()), inode(raw), || vec![inode(3)]);
            let table = paths.table.lock();
            assert!(table.entries.len() == 1 && table.listed.len() <= LISTED_MAX);
        }
        let expected = [Some("/mnt/many/3".into()), None, Some(PathBuf::from(format!("/mnt/many/{last}")))];
        assert_eq!([3, 4, last].map(|raw| paths.find(inode(raw))), expected);
    }
}
