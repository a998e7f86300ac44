//! Finds the paths of files by the health of their slices. It walks the tree depth first, in bounded steps, and the
//! caller keeps the position.
//!
//! A group passes the inodes of other groups, and leaves them in the position. Each of those groups then visits all its
//! inodes in one call. If a directory is renamed meanwhile, its old path is reported. Slices that a file has borrowed
//! from other groups stay in the position in the same way, because only their lenders know their health.

use mooseng_core::id::{IdKind, InodeId, SliceId};
use mooseng_core::limit;
use mooseng_core::namespace::{FileKind, Name, SliceInfo};
use mooseng_meta_state::{State, fields};
use std::collections::BTreeSet;

/// The walk skips directories with longer paths.
pub(super) const PATH_BYTES_MAX: usize = 32 << 10;
/// One call ends when its paths have this many bytes.
const FOUND_BYTES_MAX: usize = 256 << 10;
/// Only one path can make a position larger than this.
const POSITION_BYTES_MAX: usize = 256 << 10;
/// The size of a visit without its name.
const VISIT_BYTES: usize = 27;
/// Max borrowed slices of one visit. If a position has more than [`BORROWED_MAX`], only its last visit adds any.
const VISIT_BORROWED_MAX: usize = 512;
const BORROWED_MAX: usize = 8_192;
/// The cursor of a file that has only borrowed slices left.
const FILE_END: u64 = u64::MAX;

/// Where a walk resumes: the unfinished inodes with their ancestors, parents first. The default is the start.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TreePosition(Vec<Visit>);

#[derive(Clone, PartialEq, Eq, Debug)]
struct Visit {
    inode: InodeId,
    /// The index of the parent, and the name in it.
    entry: Option<(u32, Name)>,
    /// The last visited cookie of a directory, or the next offset of a file. `None` once it is finished.
    cursor: Option<u64>,
    /// The slices before the cursor that other groups have yet to examine.
    borrowed: BTreeSet<SliceId>,
}

fields!(closed struct TreePosition { 0 });
fields!(closed struct Visit { inode, entry, cursor, borrowed });

impl Default for TreePosition {
    fn default() -> Self {
        Self(vec![Visit::new(InodeId::ROOT, None)])
    }
}

impl TreePosition {
    /// The inode whose group continues the walk.
    pub fn inode(&self) -> InodeId {
        self.0.last().map_or(InodeId::ROOT, |visit| {
            visit.borrowed.first().map_or(visit.inode, |slice| InodeId::unused_in(slice.slot()))
        })
    }
}

impl Visit {
    fn new(inode: InodeId, entry: Option<(u32, Name)>) -> Self {
        Self { inode, entry, cursor: Some(0), borrowed: BTreeSet::new() }
    }

    fn bytes(&self) -> usize {
        VISIT_BYTES + self.entry.as_ref().map_or(0, |(_, name)| name.as_bytes().len())
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct FoundFiles {
    pub paths: Vec<Vec<u8>>,
    /// `None` if the walk is complete.
    pub next: Option<TreePosition>,
    /// Directories whose paths are too long.
    pub skipped: u64,
}

/// A visit with what follows from the earlier ones.
struct Node {
    visit: Visit,
    parent: Option<usize>,
    path_bytes: usize,
    /// The size of the position up to here.
    position_bytes: usize,
}

struct TreeWalk<'a> {
    state: &'a State,
    wanted: &'a dyn Fn(&SliceInfo) -> bool,
    nodes: Vec<Node>,
    steps_left: usize,
    found: FoundFiles,
    found_bytes: usize,
    /// The borrowed slices in all visits.
    borrowed: usize,
}

/// Lists files with a `wanted` slice. It visits at most `steps_max` entries and extents, and one more extent.
pub fn find_files(
    state: &State,
    wanted: impl Fn(&SliceInfo) -> bool,
    from: &TreePosition,
    steps_max: usize,
) -> FoundFiles {
    assert!(steps_max > 0, "a call must make progress");
    let found = FoundFiles::default();
    let mut walk = TreeWalk {
        state,
        wanted: &wanted,
        nodes: Vec::new(),
        steps_left: steps_max,
        found,
        found_bytes: 0,
        borrowed: 0,
    };
    from.0.iter().for_each(|visit| walk.push(visit.clone()));
    for index in (0..walk.nodes.len()).rev() {
        let Visit { inode, cursor, .. } = walk.nodes[index].visit;
        if cursor.is_some() && walk.may_go_on() {
            match inode.kind() {
                IdKind::Directory if state.layout.owns(inode) => walk.list(index),
                IdKind::Directory => {}
                IdKind::File => walk.search(index, index + 1 == from.0.len()),
            }
        }
    }
    FoundFiles { next: position(walk.nodes), ..walk.found }
}

/// Leaves out what is finished.
fn position(nodes: Vec<Node>) -> Option<TreePosition> {
    let mut is_needed = Vec::from_iter(nodes.iter().map(|node| node.visit.cursor.is_some()));
    for (index, node) in nodes.iter().enumerate().rev() {
        if let (Some(parent), true) = (node.parent, is_needed[index]) {
            is_needed[parent] = true;
        }
    }
    let mut new_indexes = Vec::new();
    let mut visits = Vec::new();
    for (Node { visit, parent, .. }, is_needed) in nodes.into_iter().zip(is_needed) {
        new_indexes.push(visits.len() as u32);
        let entry = parent.zip(visit.entry).map(|(parent, (_, name))| (new_indexes[parent], name));
        visits.extend(is_needed.then_some(Visit { entry, ..visit }));
    }
    (!visits.is_empty()).then_some(TreePosition(visits))
}

impl TreeWalk<'_> {
    fn may_go_on(&self) -> bool {
        self.steps_left > 0 && self.found_bytes < FOUND_BYTES_MAX
    }

    fn position_bytes(&self) -> usize {
        self.nodes.last().map_or(0, |node| node.position_bytes)
    }

    fn push(&mut self, visit: Visit) {
        // The position is the caller's input.
        let entry = visit.entry.as_ref().filter(|(parent, _)| (*parent as usize) < self.nodes.len());
        let path_bytes = entry
            .map_or(0, |(parent, name)| self.nodes[*parent as usize].path_bytes + 1 + name.as_bytes().len());
        let parent = entry.map(|(parent, _)| *parent as usize);
        let position_bytes = self.position_bytes() + visit.bytes();
        self.borrowed += visit.borrowed.len();
        self.nodes.push(Node { visit, parent, path_bytes, position_bytes });
    }

    fn finish(&mut self, index: usize) {
        self.nodes[index].visit.cursor = None;
        if index + 1 == self.nodes.len() {
            self.nodes.pop();
        }
    }

    /// Walks below a directory. It uses a quarter of the space behind it, and leaves the rest to deeper levels.
    fn list(&mut self, top: usize) {
        let own_bytes = self.nodes[top].position_bytes;
        let bytes_max = own_bytes + limit!(POSITION_BYTES_MAX, 400).saturating_sub(own_bytes) / 4;
        let mut at = top;
        while self.may_go_on() && self.position_bytes() <= bytes_max {
            self.steps_left -= 1;
            let Node { visit: Visit { inode: directory, cursor, .. }, parent, path_bytes, .. } =
                self.nodes[at];
            let state = self.state;
            let Some((cookie, entry)) =
                cursor.and_then(|cookie| state.namespace.entries_after(directory, cookie).next())
            else {
                self.finish(at);
                let (Some(parent), false) = (parent, at == top) else { return };
                at = parent;
                continue;
            };
            self.nodes[at].visit.cursor = Some(cookie);
            let is_directory = entry.kind() == FileKind::Directory;
            if is_directory && path_bytes + 1 + entry.name().len() > PATH_BYTES_MAX {
                self.found.skipped += 1;
            } else if (is_directory || entry.kind() == FileKind::Regular)
                && let Ok(name) = Name::new(entry.name().to_vec())
            {
                self.push(Visit::new(entry.inode(), Some((at as u32, name))));
                match state.layout.owns(entry.inode()) {
                    true if is_directory => at = self.nodes.len() - 1,
                    true => self.search(self.nodes.len() - 1, false),
                    false => {}
                }
            }
        }
    }

    /// Reports a file if it has a wanted slice. It stays unfinished if the steps run out, or it needs another group.
    fn search(&mut self, index: usize, is_last: bool) {
        let state = self.state;
        let wanted = self.wanted;
        let is_wanted = |slice| {
            !state.is_remote(slice)
                && state.data.slice(state.data.stored_id(slice)).is_some_and(|info| wanted(&info))
        };
        let Visit { inode, cursor, borrowed, .. } = &mut self.nodes[index].visit;
        self.borrowed -= borrowed.len();
        let mut is_found =
            borrowed.extract_if(.., |slice| state.layout.owns_slot(slice.slot())).any(is_wanted);
        if state.layout.owns(*inode) && (is_last || self.borrowed < BORROWED_MAX) {
            for extent in state.extents_in(*inode, cursor.replace(FILE_END).unwrap_or(0), FILE_END) {
                if is_found || borrowed.len() >= limit!(VISIT_BORROWED_MAX, 1) {
                    *cursor = Some(extent.offset);
                    break;
                }
                self.steps_left = self.steps_left.saturating_sub(1);
                if state.layout.owns_slot(extent.slice.slot()) {
                    is_found = is_wanted(extent.slice);
                } else {
                    borrowed.insert(extent.slice);
                }
                if self.steps_left == 0 {
                    *cursor = Some(extent.end());
                    break;
                }
            }
        }
        if is_found {
            self.found_bytes += self.nodes[index].path_bytes;
            self.found.paths.push(self.path(index));
        } else if *cursor != Some(FILE_END) || !borrowed.is_empty() {
            self.borrowed += borrowed.len();
            return;
        }
        self.finish(index);
    }

    fn path(&self, index: usize) -> Vec<u8> {
        let upwards = std::iter::successors(Some(index), |at| self.nodes[*at].parent);
        let entries = Vec::from_iter(upwards.filter_map(|at| self.nodes[at].visit.entry.as_ref()));
        entries.into_iter().rev().flat_map(|(_, name)| b"/".iter().chain(name.as_bytes())).copied().collect()
    }
}
