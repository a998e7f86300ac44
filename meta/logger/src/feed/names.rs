//! The index from inodes to their names, in the order of the feed. Pure.

use super::round::PATH_BYTES_MAX;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{FileKind, NAME_BYTES_MAX};
use mooseng_core::sync::Mutex;
use mooseng_meta_state::State;
use mooseng_meta_state::volumes::is_root;
use mooseng_volume::Place;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A directory, and a name in it.
pub(super) type Link = (InodeId, Box<[u8]>);

struct Named {
    /// The least of its names, so that the choice does not depend on the history.
    first: Link,
    kind: FileKind,
    links: u32,
}

#[derive(Default)]
pub(super) struct Names {
    inodes: BTreeMap<InodeId, Named>,
    further: BTreeSet<(InodeId, Link)>,
    /// The cut paths of directories that lie too deep. Without them, each event there would visit all its ancestors.
    cut_paths: Mutex<BTreeMap<InodeId, Arc<[u8]>>>,
}

fn link_of(place: &Place) -> Link {
    (place.directory, place.name.as_bytes().into())
}

impl Names {
    /// The names of a backup. A transaction counts from its decision, as in the feed.
    pub(super) fn of(states: &[State]) -> Self {
        let mut names = Self::default();
        for state in states {
            let state =
                state.with_names_of(states.iter().flat_map(|state| state.transactions.commit_records()));
            for (key, entry) in state.namespace.entries().iter() {
                names.insert(entry.inode(), entry.kind(), (key.directory, entry.name().into()));
            }
        }
        names
    }

    pub(super) fn move_name(
        &mut self,
        inode: InodeId,
        kind: FileKind,
        source: Option<&Place>,
        target: Option<&Place>,
    ) {
        if let Some(source) = source {
            self.remove(inode, source);
        }
        if let Some(target) = target {
            self.insert(inode, kind, link_of(target));
        }
        // The root of a volume has entries before it gets a name, and after it has lost that.
        if kind == FileKind::Directory && ((source.is_some() && target.is_some()) || is_root(inode)) {
            self.cut_paths.lock().clear();
        }
        self.cut_paths.lock().remove(&inode);
    }

    fn insert(&mut self, inode: InodeId, kind: FileKind, mut link: Link) {
        let named = match self.inodes.entry(inode) {
            Entry::Vacant(vacant) => {
                vacant.insert(Named { first: link, kind, links: 1 });
                return;
            }
            Entry::Occupied(occupied) => occupied.into_mut(),
        };
        if link < named.first {
            std::mem::swap(&mut link, &mut named.first);
        }
        named.links += u32::from(link != named.first && self.further.insert((inode, link)));
    }

    fn remove(&mut self, inode: InodeId, place: &Place) {
        let Some(named) = self.inodes.get_mut(&inode) else { return };
        let link = link_of(place);
        if link != named.first {
            named.links -= u32::from(self.further.remove(&(inode, link)));
            return;
        }
        let next = self.further.range((inode, link)..).next().filter(|(other, _)| *other == inode).cloned();
        let Some(next) = next else {
            self.inodes.remove(&inode);
            return;
        };
        self.further.remove(&next);
        named.first = next.1;
        named.links -= 1;
    }

    pub(super) fn links(&self, inode: InodeId) -> u32 {
        self.inodes.get(&inode).map_or(0, |named| named.links)
    }

    pub(super) fn kind(&self, inode: InodeId) -> Option<FileKind> {
        let named = self.inodes.get(&inode).map(|named| named.kind);
        named.or((inode == InodeId::ROOT).then_some(FileKind::Directory))
    }

    /// `None` for an inode without a name, and in a volume that is not attached. A path that is too long for a line
    /// is cut, but stays too long.
    pub(super) fn path(&self, inode: InodeId) -> Option<Vec<u8>> {
        let mut cut_paths = self.cut_paths.lock();
        let mut links = Vec::new();
        let mut cut = None;
        for link in self.ascent(inode) {
            links.push(link);
            cut = cut_paths.get(&link.0).cloned();
            if cut.is_some() {
                break;
            }
        }
        if cut.is_none() && links.last().map_or(inode, |link| link.0) != InodeId::ROOT {
            return None;
        }
        let mut path = Vec::new();
        for (directory, name) in links.into_iter().rev() {
            if cut.is_some() || path.len() > PATH_BYTES_MAX {
                cut_paths.insert(*directory, cut.get_or_insert_with(|| path.as_slice().into()).clone());
            } else {
                path.push(b'/');
                path.extend_from_slice(name);
            }
        }
        Some(cut.map_or_else(|| if path.is_empty() { b"/".to_vec() } else { path }, |cut| cut.to_vec()))
    }

    /// The names of a file besides that of [`Self::path`], each with its directory.
    pub(super) fn further(&self, inode: InodeId) -> impl Iterator<Item = &Link> {
        let first = self.inodes.get(&inode).map(|named| (inode, named.first.clone()));
        let after = first.into_iter().flat_map(|first| self.further.range(first..));
        after.take_while(move |(other, _)| *other == inode).map(|(_, link)| link)
    }

    pub(super) fn path_in(&self, directory: InodeId, name: &[u8]) -> Option<Vec<u8>> {
        let mut path = self.path(directory)?;
        if directory != InodeId::ROOT {
            path.push(b'/');
        }
        path.extend_from_slice(name);
        Some(path)
    }

    pub(super) fn is_at_or_below(&self, directory: InodeId, top: InodeId) -> bool {
        directory == top || self.ascent(directory).any(|link| link.0 == top)
    }

    /// The lowest directory that holds a file's further names in `first` and in all later directories. It visits each
    /// of those directories once, however many names it has, and none after the result has become the root.
    pub(super) fn common_ancestor_from(&self, inode: InodeId, first: InodeId) -> InodeId {
        let upwards = |start| [start].into_iter().chain(self.ascent(start).map(|link| link.0));
        let heights: BTreeMap<InodeId, usize> = upwards(first).zip(0..).collect();
        let mut top = (0, first);
        let mut directory = first;
        while top.1 != InodeId::ROOT
            && let Some(next) = self.next_directory(inode, directory)
        {
            let common = upwards(next).find_map(|above| Some((*heights.get(&above)?, above)));
            top = top.max(common.unwrap_or((usize::MAX, InodeId::ROOT)));
            directory = next;
        }
        top.1
    }

    /// The next directory with a further name of the file.
    fn next_directory(&self, inode: InodeId, directory: InodeId) -> Option<InodeId> {
        let after_all_names: Link = (directory, Box::new([u8::MAX; NAME_BYTES_MAX + 1]));
        let (other, link) = self.further.range((inode, after_all_names)..).next()?;
        (*other == inode).then_some(link.0)
    }

    /// The names from an inode upwards. It ends even in a cycle.
    fn ascent(&self, inode: InodeId) -> impl Iterator<Item = &Link> {
        let first = |inode| self.inodes.get(&inode).map(|named| &named.first);
        std::iter::successors(first(inode), move |link| first(link.0)).take(self.inodes.len())
    }
}
