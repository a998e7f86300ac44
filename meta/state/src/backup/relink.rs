//! Makes one tree of slots that are of different age. It removes names, but never an inode. Pure.
//!
//! | contradiction | result |
//! |---|---|
//! | A name has no inode. | The name is dropped. |
//! | A directory has several names. | It keeps one, if possible that in its recorded parent. |
//! | An inode has no name, or a directory is its own ancestor. | It goes to `/lost+found`. |
//! | A file in the trash has a name. | It leaves the trash. |
//! | A link count differs from the names. | The names count. |
//!
//! The caller must count the totals again.

use crate::check::directories_on_cycles;
use crate::volumes::is_unplaced;
use crate::{EntryKey, EntryLookup, EntryRecord, Inode, State};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{FileKind, Name};
use mooseng_core::probe;
use mooseng_core::time::WallTime;
use std::collections::BTreeMap;

const LOST_AND_FOUND: &str = "lost+found";
/// Max names in one such directory. Its link count must have space for as many subdirectories.
const FOUND_MAX: usize = 60_000;

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Relinked {
    pub dropped_names: u64,
    /// The inodes whose link count or parent has changed.
    pub corrected_inodes: u64,
    /// The new directories below the root, each with the number of inodes that it has received.
    pub found: Vec<(String, usize)>,
}

struct Namespace<'a> {
    /// The groups from 1 on, with the same slot table.
    states: &'a mut [State],
    /// The name of each directory.
    directories: BTreeMap<InodeId, EntryKey>,
    /// Each other inode, once for each of its names. Sorted between the steps.
    files: Vec<InodeId>,
    report: Relinked,
}

pub(super) fn relink(states: &mut [State], now: WallTime) -> Result<Relinked, String> {
    let mut namespace =
        Namespace { states, directories: BTreeMap::new(), files: Vec::new(), report: Relinked::default() };
    if namespace.inode(InodeId::ROOT).is_none() {
        // Its permissions are unknown, and may have protected all below it.
        let root = Inode::directory(InodeId::ROOT, 0o700, 0, 0, now);
        namespace.owner(InodeId::ROOT).namespace.insert_inode(InodeId::ROOT, root);
    }
    namespace.collect_names();
    namespace.break_cycles();
    for batch in namespace.nameless().chunks(FOUND_MAX) {
        namespace.add_lost_and_found(batch, now)?;
    }
    namespace.files.sort_unstable();
    namespace.correct_inodes();
    Ok(namespace.report)
}

impl Namespace<'_> {
    fn position(&self, inode: InodeId) -> usize {
        self.states[0].layout.owner_of(inode).0 as usize - 1
    }

    fn owner(&mut self, inode: InodeId) -> &mut State {
        let position = self.position(inode);
        &mut self.states[position]
    }

    fn inode(&self, inode: InodeId) -> Option<&Inode> {
        self.states[self.position(inode)].namespace.inodes().get(&inode)
    }

    fn names_of_file(&self, inode: InodeId) -> usize {
        self.files.partition_point(|other| *other <= inode)
            - self.files.partition_point(|other| *other < inode)
    }

    fn drop_name(&mut self, key: EntryKey) {
        probe!("a recovery drops a name");
        self.owner(key.directory).namespace.remove_entry(&key);
        self.report.dropped_names += 1;
    }

    fn collect_names(&mut self) {
        for position in 0..self.states.len() {
            for (key, entry) in self.states[position].namespace.entries().clone().iter() {
                self.collect_name(*key, entry);
            }
        }
        self.files.sort_unstable();
    }

    fn collect_name(&mut self, key: EntryKey, entry: &EntryRecord) {
        let id = entry.inode();
        let Some(inode) = self.inode(id).filter(|inode| inode.kind == entry.kind()) else {
            return self.drop_name(key);
        };
        if !inode.is_directory() {
            self.files.push(id);
        } else if inode.parent() != key.directory && self.directories.contains_key(&id) {
            self.drop_name(key);
        } else if let Some(other) = self.directories.insert(id, key) {
            self.drop_name(other);
        }
    }

    fn break_cycles(&mut self) {
        let parents = self.directories.iter().map(|(directory, name)| (*directory, name.directory));
        for directory in directories_on_cycles(parents.collect()) {
            if let Some(name) = self.directories.remove(&directory) {
                self.drop_name(name);
            }
        }
    }

    /// Leaves out orphans and the trash: they were removed on purpose.
    fn nameless(&self) -> Vec<(InodeId, FileKind)> {
        let inodes = self.states.iter().flat_map(|state| state.namespace.inodes().iter());
        let nameless = inodes.filter(|(id, inode)| match inode.is_directory() {
            true => **id != InodeId::ROOT && !is_unplaced(**id, inode) && !self.directories.contains_key(id),
            false => inode.links > 0 && self.names_of_file(**id) == 0,
        });
        nameless.map(|(id, inode)| (*id, inode.kind)).collect()
    }

    /// Always creates a directory, because a user may own the one that exists.
    fn add_lost_and_found(&mut self, inodes: &[(InodeId, FileKind)], now: WallTime) -> Result<(), String> {
        probe!("a recovery finds inodes without a name");
        let root = self.owner(InodeId::ROOT);
        let directory = root.next_id(0, IdKind::Directory, InodeId::ROOT.slot());
        let directory = directory.ok_or("no inode number is left for lost+found")?;
        root.namespace.reserve_id(directory);
        let record = Inode::directory(InodeId::ROOT, 0o700, 0, 0, now);
        self.owner(directory).namespace.insert_inode(directory, record);
        let name = self.add_name(InodeId::ROOT, LOST_AND_FOUND, directory, FileKind::Directory);
        self.report.found.push((name, inodes.len()));
        for (inode, kind) in inodes {
            self.add_name(directory, &inode.raw().to_string(), *inode, *kind);
        }
        Ok(())
    }

    /// Appends a number to the name if it is taken. Returns the name.
    fn add_name(&mut self, directory: InodeId, wanted: &str, inode: InodeId, kind: FileKind) -> String {
        let state = self.owner(directory);
        let mut text = wanted.to_owned();
        for number in 1_u64.. {
            let name = Name::new(text.clone()).expect("a valid name");
            if let EntryLookup::Free(key) = state.lookup_entry(directory, &name) {
                state.namespace.insert_entry(key, EntryRecord::new(&name, inode, kind));
                match kind {
                    FileKind::Directory => _ = self.directories.insert(inode, key),
                    _ => self.files.push(inode),
                }
                break;
            }
            text = format!("{wanted}.{number}");
        }
        text
    }

    fn correct_inodes(&mut self) {
        let mut subdirectories: BTreeMap<InodeId, usize> = BTreeMap::new();
        self.directories.values().for_each(|name| *subdirectories.entry(name.directory).or_default() += 1);
        for position in 0..self.states.len() {
            for (id, inode) in self.states[position].namespace.inodes().clone().iter() {
                let links = match inode.is_directory() {
                    true => 2 + subdirectories.get(id).unwrap_or(&0),
                    false => self.names_of_file(*id),
                };
                let gained =
                    links as i32 - self.states[position].surplus_links(*id) as i32 - i32::from(inode.links);
                let parent = self.directories.get(id).map(|name| name.directory);
                if gained == 0 && parent.is_none_or(|parent| parent == inode.parent()) {
                    continue;
                }
                let state = &mut self.states[position];
                state.namespace.change_inode(id, |inode| {
                    inode.add_links(gained);
                    parent.into_iter().for_each(|parent| inode.set_parent(parent));
                });
                state.forget_orphan(*id);
                if inode.links == 0 {
                    state.take_out_of_trash(*id);
                }
                self.report.corrected_inodes += 1;
            }
        }
    }
}
