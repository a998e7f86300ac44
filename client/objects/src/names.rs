//! The names of directories in the order of keys, and their cache. Pure.
//!
//! A directory sorts as `name/`, so `a.txt` precedes `a/b`. The object `dir/` is the empty name in `dir`.

use crate::UniqueId;
use crate::location::{DIRECTORY_OBJECT, is_reserved};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{DirEntry, FileKind};
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The memory of a name beyond its bytes, and of a directory beyond its names.
const NAME_OVERHEAD_BYTES: usize = 32;
const DIRECTORY_OVERHEAD_BYTES: usize = 1_536;
/// Max temporary files and uploads that are remembered for a directory.
const TEMPORARY_MAX: usize = 64;

/// The visible names of a directory. If they exceed the memory limit, only one range of them.
#[derive(Default)]
pub(crate) struct Names {
    sorted: Vec<Box<str>>,
    /// Earlier names were dropped.
    start: String,
    /// Later names were dropped.
    end: Option<Box<str>>,
    bytes: usize,
    /// The oldest ones.
    pub(crate) temporary: Vec<UniqueId>,
}

/// Collects entries that come in any order.
pub(crate) struct NameSorter {
    names: Names,
    /// The first name that the caller needs.
    from: String,
    bytes_max: usize,
}

impl Names {
    /// Does it have the first name at or after `from`, if there is one?
    fn covers(&self, from: &str) -> bool {
        self.start.as_str() <= from && self.end.as_deref().is_none_or(|end| from <= end)
    }

    pub(crate) fn starting_at(&self, from: &str) -> &[Box<str>] {
        &self.sorted[self.sorted.partition_point(|name| &**name < from)..]
    }
}

impl NameSorter {
    pub(crate) fn new(from: &str, bytes_max: usize) -> Self {
        Self { names: Names::default(), from: from.to_owned(), bytes_max }
    }

    pub(crate) fn add(&mut self, entry: &DirEntry) {
        let Ok(text) = str::from_utf8(entry.name.as_bytes()) else { return };
        let name = match entry.kind {
            FileKind::Regular if text == DIRECTORY_OBJECT => String::new(),
            _ if is_reserved(text) => {
                let temporary = &mut self.names.temporary;
                temporary.extend(UniqueId::of_temporary(&entry.name));
                temporary.sort_unstable();
                temporary.truncate(TEMPORARY_MAX);
                return;
            }
            FileKind::Regular => text.to_owned(),
            FileKind::Directory => format!("{text}/"),
            _ => return,
        };
        if self.names.covers(&name) {
            self.names.bytes += name.len() + NAME_OVERHEAD_BYTES;
            self.names.sorted.push(name.into());
        }
        if self.names.bytes > self.bytes_max {
            self.shrink();
        }
    }

    /// Keeps the names from `from` on that fill half of the limit, and at least one.
    fn shrink(&mut self) {
        let names = &mut self.names;
        names.start.clone_from(&self.from);
        names.sorted.retain(|name| **name >= *self.from);
        names.sorted.sort_unstable();
        names.bytes = 0;
        let mut kept = 0;
        while kept < names.sorted.len() && names.bytes <= self.bytes_max / 2 {
            names.bytes += names.sorted[kept].len() + NAME_OVERHEAD_BYTES;
            kept += 1;
        }
        if kept < names.sorted.len() {
            names.sorted.truncate(kept);
            names.end = names.sorted.last().cloned();
        }
    }

    pub(crate) fn finish(mut self) -> Names {
        self.names.sorted.sort_unstable();
        // A name that is removed and made again during the read may come twice.
        self.names.sorted.dedup();
        self.names
    }
}

/// Drops the directories that were used least recently.
pub(crate) struct NameCache {
    directories: BTreeMap<InodeId, Cached>,
    by_use: BTreeMap<u64, InodeId>,
    uses: u64,
    bytes: usize,
    bytes_max: usize,
}

struct Cached {
    names: Arc<Names>,
    /// That of the directory before its names were read.
    version: u64,
    /// After a late change, a version that the mount had predicted may come again with other names.
    late_changes: u64,
    last_use: u64,
}

impl NameCache {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { directories: BTreeMap::new(), by_use: BTreeMap::new(), uses: 0, bytes: 0, bytes_max }
    }

    pub(crate) fn get(
        &mut self,
        directory: InodeId,
        versions: &RangeInclusive<u64>,
        late_changes: u64,
        from: &str,
    ) -> Option<Arc<Names>> {
        let cached = self.directories.get_mut(&directory)?;
        let is_outdated = !versions.contains(&cached.version) || cached.late_changes != late_changes;
        if is_outdated || !cached.names.covers(from) {
            return None;
        }
        self.uses += 1;
        self.by_use.remove(&cached.last_use);
        self.by_use.insert(self.uses, directory);
        cached.last_use = self.uses;
        Some(cached.names.clone())
    }

    pub(crate) fn insert(&mut self, directory: InodeId, version: u64, late_changes: u64, names: Arc<Names>) {
        self.remove(directory);
        self.bytes += names.bytes + DIRECTORY_OVERHEAD_BYTES;
        while self.bytes > self.bytes_max
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.remove(oldest);
        }
        self.uses += 1;
        self.by_use.insert(self.uses, directory);
        self.directories.insert(directory, Cached { names, version, late_changes, last_use: self.uses });
    }

    fn remove(&mut self, directory: InodeId) {
        if let Some(cached) = self.directories.remove(&directory) {
            self.by_use.remove(&cached.last_use);
            self.bytes -= cached.names.bytes + DIRECTORY_OVERHEAD_BYTES;
        }
    }
}
