//! The directory tree: current entries, durable entries, and the ordered unsynced changes between the two.
//! Files are opaque keys here.

use super::super::slab::{Slab, SlabKey};
use mooseng_core::env::DiskError;
use std::collections::{BTreeMap, BTreeSet};

/// The target of a directory entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum NameTarget {
    File(SlabKey),
    Directory(SlabKey),
}

type Names = BTreeMap<String, NameTarget>;

#[derive(Clone, Default)]
pub(crate) struct DirNode {
    live: Names,
    durable: Names,
}

/// A name in a directory.
type Location = (SlabKey, String);

/// An unsynced change. Its entries become durable atomically.
#[derive(Clone)]
struct UnsyncedChange(Vec<(Location, Option<NameTarget>)>);

impl UnsyncedChange {
    fn touches(&self, directory: SlabKey) -> bool {
        self.0.iter().any(|((of, _), _)| *of == directory)
    }
}

pub(crate) struct NameTree {
    directories: Slab<DirNode>,
    pub(super) root: SlabKey,
    pending: Vec<UnsyncedChange>,
}

/// A copy of the durable entries, for rollback.
#[derive(Clone)]
pub(crate) struct DurableNames(Vec<(SlabKey, Names)>);

pub(crate) fn not_found(path: &str) -> DiskError {
    DiskError::NotFound { path: path.into() }
}

pub(crate) fn io(path: &str, what: &str) -> DiskError {
    DiskError::Io { path: path.into(), what: what.into() }
}

impl Default for NameTree {
    fn default() -> Self {
        let mut directories = Slab::default();
        let root = directories.insert(DirNode::default());
        Self { directories, root, pending: Vec::new() }
    }
}

impl NameTree {
    fn directory(&self, key: SlabKey) -> &DirNode {
        self.directories.get(key).expect("a directory with an entry is never dropped")
    }

    fn directory_mut(&mut self, key: SlabKey) -> &mut DirNode {
        self.directories.get_mut(key).expect("a directory with an entry is never dropped")
    }

    pub(crate) fn find_directory(&self, path: &str) -> Result<SlabKey, DiskError> {
        let mut at = self.root;
        for name in components(path)? {
            at = match self.directory(at).live.get(name) {
                Some(NameTarget::Directory(key)) => *key,
                Some(NameTarget::File(_)) => return Err(io(path, "not a directory")),
                None => return Err(not_found(path)),
            };
        }
        Ok(at)
    }

    /// Splits a path into its parent directory and last component.
    fn location(&self, path: &str) -> Result<Location, DiskError> {
        check_path(path)?;
        let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
        let parent = self.find_directory(parent).map_err(|error| match error {
            DiskError::NotFound { .. } => not_found(path),
            other => other,
        })?;
        Ok((parent, name.to_string()))
    }

    fn get(&self, location: &Location) -> Option<NameTarget> {
        self.directory(location.0).live.get(&location.1).copied()
    }

    pub(crate) fn find(&self, path: &str) -> Result<Option<NameTarget>, DiskError> {
        Ok(self.get(&self.location(path)?))
    }

    fn change(&mut self, change: Vec<(Location, Option<NameTarget>)>) {
        for ((directory, name), entry) in &change {
            let live = &mut self.directory_mut(*directory).live;
            match entry {
                Some(entry) => drop(live.insert(name.clone(), *entry)),
                None => drop(live.remove(name)),
            }
        }
        self.pending.push(UnsyncedChange(change));
    }

    pub(crate) fn add_file(&mut self, path: &str, file: SlabKey) -> Result<(), DiskError> {
        let location = self.location(path)?;
        assert!(self.get(&location).is_none(), "{path} already exists");
        self.change(vec![(location, Some(NameTarget::File(file)))]);
        Ok(())
    }

    /// Returns the unlinked file.
    pub(crate) fn remove(&mut self, path: &str) -> Result<SlabKey, DiskError> {
        let location = self.location(path)?;
        match self.get(&location) {
            Some(NameTarget::File(file)) => {
                self.change(vec![(location, None)]);
                Ok(file)
            }
            Some(NameTarget::Directory(_)) => Err(io(path, "it is a directory")),
            None => Err(not_found(path)),
        }
    }

    /// Returns the moved file and the file that it replaced, if any.
    pub(crate) fn rename(
        &mut self,
        source: &str,
        target: &str,
    ) -> Result<(SlabKey, Option<SlabKey>), DiskError> {
        let (from, to) = (self.location(source)?, self.location(target)?);
        let moved = match self.get(&from) {
            Some(NameTarget::File(file)) => file,
            Some(NameTarget::Directory(_)) => return Err(io(source, "it is a directory")),
            None => return Err(not_found(source)),
        };
        let replaced = match self.get(&to) {
            Some(NameTarget::Directory(_)) => return Err(io(target, "it is a directory")),
            Some(NameTarget::File(file)) => Some(file),
            None => None,
        };
        if from == to {
            return Ok((moved, None));
        }
        self.change(vec![(from, None), (to, Some(NameTarget::File(moved)))]);
        Ok((moved, replaced))
    }

    pub(crate) fn create_directories(&mut self, path: &str) -> Result<(), DiskError> {
        let mut at = self.root;
        for name in components(path)? {
            at = match self.directory(at).live.get(name) {
                Some(NameTarget::Directory(key)) => *key,
                Some(NameTarget::File(_)) => return Err(io(path, "not a directory")),
                None => {
                    let key = self.directories.insert(DirNode::default());
                    self.change(vec![((at, name.to_string()), Some(NameTarget::Directory(key)))]);
                    key
                }
            };
        }
        Ok(())
    }

    pub(crate) fn list(&self, path: &str) -> Result<Vec<String>, DiskError> {
        Ok(self.directory(self.find_directory(path)?).live.keys().cloned().collect())
    }

    /// Makes the changes that touch a directory durable, along with the earlier changes that they depend on.
    pub(crate) fn sync(&mut self, directory: SlabKey) {
        for change in self.take_pending(directory) {
            self.make_durable(change);
        }
    }

    /// Like [`NameTree::sync`], but only the changes that `keeps` selects become durable. The others never will.
    pub(crate) fn fail_sync(&mut self, directory: SlabKey, mut keeps: impl FnMut() -> bool) {
        for change in self.take_pending(directory) {
            if keeps() {
                self.make_durable(change);
            }
        }
    }

    fn take_pending(&mut self, directory: SlabKey) -> Vec<UnsyncedChange> {
        let mut needed: BTreeSet<Location> = BTreeSet::new();
        let mut keep = vec![false; self.pending.len()];
        for (index, change) in self.pending.iter().enumerate().rev() {
            if change.touches(directory) || change.0.iter().any(|(location, _)| needed.contains(location)) {
                keep[index] = true;
                needed.extend(change.0.iter().map(|(location, _)| location.clone()));
            }
        }
        let (mut taken, mut kept) = (Vec::new(), keep.into_iter());
        for change in std::mem::take(&mut self.pending) {
            if kept.next() == Some(true) { taken.push(change) } else { self.pending.push(change) }
        }
        taken
    }

    fn make_durable(&mut self, change: UnsyncedChange) {
        for ((directory, name), entry) in change.0 {
            let durable = &mut self.directory_mut(directory).durable;
            match entry {
                Some(entry) => drop(durable.insert(name, entry)),
                None => drop(durable.remove(&name)),
            }
        }
    }

    /// Simulates a power cut. An unsynced change survives if `keeps` selects it and it depends on no lost
    /// change. The tree then reverts to its durable state.
    pub(crate) fn crash(&mut self, mut keeps: impl FnMut() -> bool) {
        let mut lost: BTreeSet<Location> = BTreeSet::new();
        for change in std::mem::take(&mut self.pending) {
            let keep = keeps() && !change.0.iter().any(|(location, _)| lost.contains(location));
            if keep {
                self.make_durable(change);
            } else {
                lost.extend(change.0.into_iter().map(|(location, _)| location));
            }
        }
        self.revert();
    }

    fn revert(&mut self) {
        let reachable = self.reachable(|directory| &directory.durable).1;
        for key in self.directories.keys() {
            if !reachable.contains(&key) {
                self.directories.remove(key);
            }
        }
        for (_, directory) in self.directories.iter_mut() {
            directory.live = directory.durable.clone();
        }
    }

    /// The files and directories reachable through the entries that `names` selects.
    fn reachable(&self, names: impl Fn(&DirNode) -> &Names) -> (BTreeSet<SlabKey>, BTreeSet<SlabKey>) {
        let (mut files, mut directories) = (BTreeSet::new(), BTreeSet::from([self.root]));
        let mut left = vec![self.root];
        while let Some(key) = left.pop() {
            for entry in names(self.directory(key)).values() {
                match entry {
                    NameTarget::File(file) => drop(files.insert(*file)),
                    NameTarget::Directory(directory) => {
                        if directories.insert(*directory) {
                            left.push(*directory);
                        }
                    }
                }
            }
        }
        (files, directories)
    }

    /// Every file that a live entry, a durable entry or an unsynced change refers to.
    pub(crate) fn files_needed(&self) -> BTreeSet<SlabKey> {
        let mut files = BTreeSet::new();
        let mut add = |entry: &NameTarget| {
            if let NameTarget::File(file) = entry {
                files.insert(*file);
            }
        };
        for (_, directory) in self.directories.iter() {
            directory.live.values().for_each(&mut add);
            directory.durable.values().for_each(&mut add);
        }
        let pending = self.pending.iter().flat_map(|change| &change.0);
        pending.filter_map(|(_, entry)| entry.as_ref()).for_each(&mut add);
        files
    }

    pub(crate) fn durable(&self) -> DurableNames {
        DurableNames(
            self.directories.iter().map(|(key, directory)| (key, directory.durable.clone())).collect(),
        )
    }
}

impl DurableNames {
    /// Rebuilds the tree. `file` maps old file keys to new ones.
    pub(crate) fn restore(&self, root: SlabKey, mut file: impl FnMut(SlabKey) -> SlabKey) -> NameTree {
        let mut tree = NameTree::default();
        let mut keys: BTreeMap<SlabKey, SlabKey> = BTreeMap::from([(root, tree.root)]);
        for (key, _) in self.0.iter().filter(|(key, _)| *key != root) {
            keys.insert(*key, tree.directories.insert(DirNode::default()));
        }
        for (key, names) in &self.0 {
            let durable: Names = names
                .iter()
                .filter_map(|(name, entry)| {
                    let entry = match entry {
                        NameTarget::File(key) => NameTarget::File(file(*key)),
                        NameTarget::Directory(key) => NameTarget::Directory(*keys.get(key)?),
                    };
                    Some((name.clone(), entry))
                })
                .collect();
            tree.directory_mut(keys[key]).durable = durable;
        }
        tree.revert();
        tree
    }
}

/// The names in a directory's path. The root's path is empty.
fn components(path: &str) -> Result<impl Iterator<Item = &str>, DiskError> {
    if !path.is_empty() {
        check_path(path)?;
    }
    Ok(path.split_terminator('/'))
}

fn check_path(path: &str) -> Result<(), DiskError> {
    let bad = |name: &str| name.is_empty() || name == "." || name == ".." || name.contains('\0');
    if path.split('/').any(bad) {
        return Err(io(path, "invalid path: a component is empty, `.` or `..`, or contains a NUL"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(index: u32) -> SlabKey {
        SlabKey { index, generation: 0 }
    }

    /// Replaces a file twice by create and rename. Whichever changes survive the crash, the name refers to
    /// the old file or to a new one.
    #[test]
    fn a_change_never_survives_without_its_dependencies() {
        for choice in 0..16_u32 {
            let mut tree = NameTree::default();
            tree.add_file("final", key(1)).unwrap();
            tree.sync(tree.root);
            tree.add_file("new", key(2)).unwrap();
            tree.rename("new", "final").unwrap();
            tree.add_file("new", key(3)).unwrap();
            tree.rename("new", "final").unwrap();
            let mut bit = 0;
            tree.crash(|| {
                bit += 1;
                choice & (1 << (bit - 1)) != 0
            });
            let names = tree.list("").unwrap();
            assert!(names.contains(&"final".to_string()), "{choice:b}: {names:?}");
            // The name refers to the file of the last surviving rename.
            let Some(NameTarget::File(at)) = tree.find("final").unwrap() else { unreachable!() };
            let kept = (0..4).take_while(|bit| choice & (1 << bit) != 0).count();
            let expected = [1, 1, 2, 2, 3][kept];
            assert_eq!(at, key(expected), "{choice:b}");
        }
    }

    #[test]
    fn independent_names_are_lost_independently() {
        let mut tree = NameTree::default();
        tree.add_file("a", key(1)).unwrap();
        tree.add_file("b", key(2)).unwrap();
        let mut first = true;
        tree.crash(|| !std::mem::take(&mut first));
        assert_eq!(tree.list("").unwrap(), ["b"]);
    }

    #[test]
    fn losing_a_directory_loses_its_files() {
        let mut tree = NameTree::default();
        tree.create_directories("x/y").unwrap();
        tree.add_file("x/y/f", key(1)).unwrap();
        let inner = tree.find_directory("x/y").unwrap();
        tree.sync(inner);
        tree.crash(|| false);
        assert_eq!(tree.list("").unwrap(), Vec::<String>::new());
        assert!(matches!(tree.list("x"), Err(DiskError::NotFound { .. })));
    }

    #[test]
    fn invalid_paths_are_refused() {
        let mut tree = NameTree::default();
        for bad in ["", "/a", "a//b", "..", "a/./b", "a/"] {
            assert!(tree.add_file(bad, key(1)).is_err(), "{bad}");
        }
    }
}
