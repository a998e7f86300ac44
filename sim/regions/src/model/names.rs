//! M2 and M7: which claim gets the plain name, and which directories are one. It works from the root downwards.

use super::{Claim, Directories, Files, History, RegionNames, Tree, is_directory};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::Name;
use mooseng_volume::Place;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct Names {
    pub(super) tree: Tree,
    /// The inodes with a conflict name.
    pub(super) displaced: BTreeSet<InodeId>,
    /// For each present directory, the one that shows its entries.
    pub(super) hosts: BTreeMap<InodeId, InodeId>,
}

/// The claims behind one entry, oldest first. The first has its inode.
type Entry<'a> = Vec<&'a Claim>;

struct Rules<'a> {
    history: &'a History<'a>,
    files: &'a Files<'a>,
    directories: &'a Directories,
    regions: &'a RegionNames,
    /// Oldest first.
    claims: Vec<Claim>,
}

impl Names {
    pub(super) fn of(
        root: InodeId,
        history: &History<'_>,
        files: &Files<'_>,
        directories: &Directories,
        regions: &RegionNames,
    ) -> Self {
        let mut claims = [files.claims.clone(), directories.claims(&files.claims)].concat();
        claims.sort_by_key(|claim| claim.added);
        let mut names = Self::default();
        Rules { history, files, directories, regions, claims }.list(root, vec![root], &mut names);
        names
    }
}

impl Rules<'_> {
    fn list(&self, directory: InodeId, united: Vec<InodeId>, names: &mut Names) {
        names.hosts.extend(united.iter().map(|one| (*one, directory)));
        let mut by_name = BTreeMap::<Name, Vec<&Claim>>::new();
        for claim in self.claims.iter().filter(|claim| united.contains(&claim.place.directory)) {
            by_name.entry(claim.place.name.clone()).or_default().push(claim);
        }
        for (name, rivals) in &by_name {
            for entry in self.entries(rivals) {
                let inode = entry[0].inode;
                let mut place = Place { directory, name: name.clone() };
                if self.is_displaced(&entry, rivals) {
                    names.displaced.insert(inode);
                    for attempt in 0.. {
                        place.name = self.conflict_name(name, inode, attempt);
                        let is_taken =
                            by_name.get(&place.name).is_some_and(|others| self.is_taken(&entry, others));
                        if !is_taken && !names.tree.contains_key(&place) {
                            break;
                        }
                    }
                }
                assert!(names.tree.insert(place, inode).is_none(), "a name has one inode");
                if is_directory(inode) {
                    let united = entry.iter().flat_map(|claim| self.directories.union_of(claim.inode));
                    self.list(inode, united.collect(), names);
                }
            }
        }
    }

    /// Groups the claims of one name that still stand.
    fn entries<'c>(&self, rivals: &[&'c Claim]) -> Vec<Entry<'c>> {
        let mut entries = Vec::<Entry<'c>>::new();
        for claim in rivals.iter().copied().filter(|claim| claim.removed.is_empty()) {
            let index = entries.iter().position(|entry| {
                if is_directory(claim.inode) {
                    self.directories.are_equal(entry[0].inode, claim.inode)
                        && entry.iter().all(|older| !self.history.knew(claim.added, older.added))
                } else {
                    entry[0].inode == claim.inode
                        && self.is_displaced(&entry[..1], rivals) == self.is_displaced(&[claim], rivals)
                }
            });
            match index {
                Some(index) => entries[index].push(claim),
                None => entries.push(vec![claim]),
            }
        }
        entries
    }

    /// A later claim displaces an entry while it stands, or if all who removed it knew the entry.
    fn is_displaced(&self, entry: &[&Claim], rivals: &[&Claim]) -> bool {
        let latest = entry[entry.len() - 1];
        let displaces = |other: &&Claim| {
            let was_removed_as_one = is_directory(other.inode)
                && other
                    .removed
                    .iter()
                    .any(|turn| entry.iter().any(|own| self.directories.removes(*turn, own.inode)));
            other.added > latest.added
                && entry.iter().all(|own| own.inode != other.inode)
                && !self.files.begins_copy(other)
                && !was_removed_as_one
                && self.history.all_knew(&other.removed, latest.added)
        };
        self.files.begins_copy(latest) || rivals.iter().any(displaces)
    }

    /// Does another claim stand under a conflict name? Or did those who knew the entry remove one there?
    fn is_taken(&self, entry: &[&Claim], others: &[&Claim]) -> bool {
        others.iter().any(|other| {
            self.history.all_knew(&other.removed, entry[entry.len() - 1].added)
                && !self.files.begins_copy(other)
        })
    }

    fn conflict_name(&self, name: &Name, inode: InodeId, attempt: u32) -> Name {
        let region = self.regions.iter().find(|(region, _)| region.get() == inode.region());
        let (_, region) = region.expect("a member knows the regions of its inodes");
        let mut suffix = format!(".conflict-{region}-{}", inode.counter());
        if attempt > 0 {
            suffix += &format!(".{attempt}");
        }
        let mut stem = str::from_utf8(name.as_bytes()).expect("simulated names are text");
        if let Some((start, extension)) = stem.rsplit_once('.')
            && !is_directory(inode)
            && !start.is_empty()
            && extension.len() < 16
            && extension.chars().all(|letter| letter.is_ascii_alphanumeric())
            && extension.contains(char::is_alphabetic)
        {
            stem = start;
            suffix += &format!(".{extension}");
        }
        crate::name(&format!("{}{suffix}", &stem[..stem.len().min(255 - suffix.len())]))
    }
}
