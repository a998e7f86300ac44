//! A dump of a replica's final state, and its comparison with the model.

use crate::{Model, NodeKey, ROOT};
use mooseng_core::id::{InodeId, SessionId, SliceId, Slot};
use mooseng_core::namespace::{Attr, FileExtent, FileKind, Name};
use std::collections::{BTreeMap, BTreeSet};

/// A name in a directory.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TreeEntry {
    pub parent: InodeId,
    pub name: Name,
    pub inode: InodeId,
}

/// The inodes, entries, extents, slices and sessions of a state, in any order.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct TreeDump {
    pub inodes: Vec<Attr>,
    pub entries: Vec<TreeEntry>,
    pub extents: Vec<(InodeId, FileExtent)>,
    pub live: Vec<SliceId>,
    /// Slices of hidden extents that await deletion.
    pub hidden: Vec<(SliceId, u32)>,
    /// The length of each slice that stays live for the files of another slot.
    pub loans: BTreeMap<(SliceId, Slot), u32>,
    pub pending: Vec<(SliceId, SessionId)>,
    pub garbage: Vec<SliceId>,
    pub sessions: Vec<SessionId>,
    pub trash_records: u64,
    /// The files that only the trash shows. They are not in `inodes`.
    pub hidden_files: Vec<Attr>,
}

impl TreeDump {
    /// Adds the state of another group.
    pub fn extend(&mut self, other: Self) {
        let Self {
            inodes,
            entries,
            extents,
            live,
            hidden,
            loans,
            pending,
            garbage,
            sessions,
            trash_records,
            hidden_files,
        } = other;
        self.inodes.extend(inodes);
        self.entries.extend(entries);
        self.extents.extend(extents);
        self.live.extend(live);
        self.hidden.extend(hidden);
        self.loans.extend(loans);
        self.pending.extend(pending);
        self.garbage.extend(garbage);
        self.sessions.extend(sessions);
        self.trash_records += trash_records;
        self.hidden_files.extend(hidden_files);
    }

    /// A loan whose borrower has no visible extent of the slice.
    pub fn unused_loan(&self) -> Option<(SliceId, Slot)> {
        let used = self.extents.iter().map(|(inode, extent)| (extent.slice, inode.slot()));
        let used: BTreeSet<_> = used.filter(|loan| self.loans.contains_key(loan)).collect();
        self.loans.keys().copied().find(|loan| !used.contains(loan))
    }

    /// Inodes without links, kept because a client may have them open, or for the trash.
    pub fn orphans(&self) -> impl Iterator<Item = InodeId> + '_ {
        let orphans = self.inodes.iter().filter(|attr| attr.links == 0 && attr.kind != FileKind::Directory);
        orphans.chain(&self.hidden_files).map(|attr| attr.inode)
    }
}

impl Model {
    /// Checks that the tree equals the model, and learns any ids not yet observed. The error describes what
    /// the model expects.
    pub fn compare(&mut self, tree: &TreeDump) -> Result<(), String> {
        let inodes: BTreeMap<InodeId, &Attr> = tree.inodes.iter().map(|attr| (attr.inode, attr)).collect();
        let mut names: BTreeMap<InodeId, Vec<&TreeEntry>> = BTreeMap::new();
        for entry in &tree.entries {
            names.entry(entry.parent).or_default().push(entry);
        }
        let mut left: Vec<(NodeKey, InodeId)> = vec![(ROOT, InodeId::ROOT)];
        let mut visited = BTreeMap::new();
        while let Some((key, id)) = left.pop() {
            match visited.insert(key, id) {
                None => {}
                // Another hard link to the same file.
                Some(before) if before == id => continue,
                Some(before) => return Err(format!("all hard links to point to {before:?}, not {id:?}")),
            }
            // Compare names first: an extra or missing name is a clearer error than a wrong link count.
            left.extend(self.compare_names(key, names.get(&id).map_or(&[], Vec::as_slice))?);
            self.compare_inode(key, id, &inodes)?;
        }
        let named: Vec<InodeId> = visited.values().copied().collect();
        for attr in inodes.values().filter(|attr| !named.contains(&attr.inode)) {
            let Some(orphan) = self.compare_orphan(attr) else {
                return Err(format!("no inode {:?}", attr.inode));
            };
            visited.insert(orphan, attr.inode);
        }
        // Orphans may have been deleted.
        self.nodes.retain(|key, _| visited.contains_key(key));
        self.compare_data(tree)
    }

    fn compare_inode(
        &mut self,
        key: NodeKey,
        id: InodeId,
        inodes: &BTreeMap<InodeId, &Attr>,
    ) -> Result<(), String> {
        let Some(attr) = inodes.get(&id) else {
            return Err(format!("that inode {id:?} exists"));
        };
        self.observe(key, attr).map_err(|expected| format!("of inode {id:?}, {expected}"))
    }

    /// Compares a directory's entries and returns the children to visit.
    fn compare_names(&self, key: NodeKey, names: &[&TreeEntry]) -> Result<Vec<(NodeKey, InodeId)>, String> {
        let held = &self.nodes[&key].entries;
        let of = self.nodes[&key].id;
        if let Some(missing) = held.keys().find(|name| !names.iter().any(|entry| entry.name == **name)) {
            return Err(format!("the name {missing:?} in {of:?}"));
        }
        let mut children = Vec::new();
        for entry in names {
            let Some(child) = held.get(&entry.name) else {
                return Err(format!("no name {:?} in {of:?}", entry.name));
            };
            children.push((child.child, entry.inode));
        }
        if names.len() != held.len() {
            return Err(format!("each name in {of:?} once"));
        }
        Ok(children)
    }
}
