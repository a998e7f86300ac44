//! A user's operations on a few names, and their steps on the tree.

use crate::model::{Tree, is_directory};
use crate::store::{Store, new_node, permissions};
use bytes::Bytes;
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::{FileKind, Name, XattrName};
use mooseng_core::random::Rng;
use mooseng_core::time::WallTime;
use mooseng_volume::{Attribute, ByteRange, FileWrite, Place, TreeEdit, VolumeStore};
use std::collections::BTreeSet;

/// The weights of the variants of [`Operation`], in their order. `Keep` shares that of `Link`.
pub(crate) type Mix = [u32; 9];

pub(crate) const MIXES: &[Mix] = &[
    [2, 2, 3, 1, 2, 3, 0, 1, 1],
    [1, 3, 0, 0, 2, 4, 0, 0, 0],
    [1, 1, 3, 1, 1, 1, 0, 1, 0],
    [0, 2, 0, 0, 1, 4, 1, 0, 0],
    [1, 1, 1, 0, 2, 1, 2, 1, 0],
    [2, 1, 2, 1, 1, 1, 0, 0, 4],
    [2, 5, 1, 0, 4, 0, 0, 0, 0],
    [2, 9, 1, 0, 7, 1, 0, 0, 1],
    [1, 1, 5, 0, 1, 3, 0, 1, 3],
];

pub fn name(text: &str) -> Name {
    Name::new(text.to_owned()).expect("a valid name")
}

pub fn any_entry(rng: &mut impl Rng, tree: &Tree) -> Option<(Place, InodeId)> {
    let (place, inode) = tree.iter().nth(rng.below(tree.len().max(1) as u64) as usize)?;
    Some((place.clone(), *inode))
}

/// One of `names` names, in any directory.
pub fn any_place(rng: &mut impl Rng, root: InodeId, tree: &Tree, names: u64) -> Place {
    let directories =
        Vec::from_iter(tree.values().copied().filter(|inode| is_directory(*inode)).chain([root]));
    let directory = *rng.pick(&directories);
    let number = rng.below(names);
    let extension = if number.is_multiple_of(2) { ".txt" } else { "" };
    Place { directory, name: name(&format!("n{number}{extension}")) }
}

#[derive(Clone, Debug)]
pub(crate) enum Operation {
    Create(Place),
    Mkdir(Place, u16),
    Write(Place, ByteRange),
    Truncate(Place, u64),
    Remove(Place),
    Rename(Place, Place),
    Exchange(Place, Place),
    Link(Place, Place),
    Set(Place, Attribute),
    /// What a gateway does to a file whose duplicate it removes.
    Keep(Place),
}

impl Operation {
    pub(crate) fn draw(rng: &mut impl Rng, store: &Store, mix: &Mix, names: u64) -> Self {
        let new = any_place(rng, store.volume.root(), &store.tree, names);
        let [old, other] =
            [(); 2].map(|()| any_entry(rng, &store.tree).map_or(new.clone(), |(place, _)| place));
        match rng.weighted(mix) {
            0 => Self::Create(new),
            1 => Self::Mkdir(new, *rng.pick(&[0o755, 0o755, 0o755, 0o700])),
            2 => Self::Write(old, ByteRange { offset: rng.below(40), length: rng.between(1, 40) }),
            3 => Self::Truncate(old, rng.below(60)),
            4 => Self::Remove(old),
            5 => Self::Rename(old, new),
            6 => Self::Exchange(old, other),
            7 if rng.chance(300_000) => Self::Keep(old),
            7 => Self::Link(old, new),
            _ if rng.chance(600_000) => Self::Set(old, permissions(rng.below(0o10000) as u16)),
            _ => {
                let name = XattrName::new("user.colour").expect("a valid name");
                let value = rng.chance(700_000).then(|| Bytes::from(rng.below(100).to_string()));
                Self::Set(old, Attribute::Xattr { name, value })
            }
        }
    }

    /// `None` if any file system would refuse it.
    pub(crate) fn steps(&self, store: &mut Store, time: WallTime) -> Option<Vec<TreeEdit>> {
        let mut steps = match self {
            Self::Create(place) | Self::Mkdir(place, _) | Self::Link(_, place)
                if store.tree.contains_key(place) =>
            {
                return None;
            }
            Self::Create(place) => {
                let inode = store.new_id(IdKind::File);
                vec![
                    TreeEdit::Create { inode, node: new_node(FileKind::Regular, 0o644, time) },
                    link(inode, place),
                ]
            }
            Self::Mkdir(place, mode) => {
                let inode = store.new_id(IdKind::Directory);
                vec![
                    TreeEdit::Create { inode, node: new_node(FileKind::Directory, *mode, time) },
                    link(inode, place),
                ]
            }
            Self::Write(place, range) => {
                let empty = empty_write(store, place)?;
                let size = empty.size.max(range.offset + range.length);
                vec![TreeEdit::Write(FileWrite { ranges: vec![*range], size, ..empty })]
            }
            Self::Truncate(place, size) => {
                vec![TreeEdit::Write(FileWrite { size: *size, ..empty_write(store, place)? })]
            }
            Self::Keep(place) => file_at(store, place).map(|_| Vec::new())?,
            Self::Remove(place) => remove(store, place)?,
            Self::Rename(source, target) => rename(store, source, target)?,
            Self::Exchange(one, other) => {
                let first = movable(store, one, other)?;
                let second = movable(store, other, one)?;
                vec![unlink(first, one), unlink(second, other), link(first, other), link(second, one)]
            }
            Self::Link(source, target) => vec![link(file_at(store, source)?, target)],
            Self::Set(place, value) => {
                let inode = store.lookup(place)?;
                let before = match (store.inodes[&inode].register(value), value) {
                    (None, Attribute::Xattr { name, .. }) => {
                        Attribute::Xattr { name: name.clone(), value: None }
                    }
                    (before, _) => before?.clone(),
                };
                vec![TreeEdit::Set { inode, value: value.clone(), before: Some(Box::new(before)) }]
            }
        };
        let modified = BTreeSet::from_iter(steps.iter().filter_map(|step| match step {
            TreeEdit::Link { place, .. } | TreeEdit::Unlink { place, .. } => Some(place.directory),
            TreeEdit::Write(write) => Some(write.file),
            _ => None,
        }));
        steps.extend(modified.into_iter().map(|inode| TreeEdit::Set {
            inode,
            value: Attribute::Mtime(time),
            before: None,
        }));
        Some(steps)
    }
}

fn link(inode: InodeId, place: &Place) -> TreeEdit {
    TreeEdit::Link { inode, place: place.clone() }
}

fn unlink(inode: InodeId, place: &Place) -> TreeEdit {
    TreeEdit::Unlink { inode, place: place.clone() }
}

fn file_at(store: &Store, place: &Place) -> Option<InodeId> {
    store.lookup(place).filter(|inode| !is_directory(*inode))
}

fn empty_write(store: &mut Store, place: &Place) -> Option<FileWrite> {
    let file = file_at(store, place)?;
    let size = store.inodes[&file].writes.last().map_or(0, |write| write.size);
    Some(FileWrite { file, version: store.allocate()?, hole: None, ranges: Vec::new(), size })
}

fn remove(store: &Store, place: &Place) -> Option<Vec<TreeEdit>> {
    let inode = store.lookup(place).filter(|inode| !store.has_entries(*inode))?;
    let mut steps = vec![unlink(inode, place)];
    if is_directory(inode) {
        steps.push(TreeEdit::RemoveDirectory { directory: inode, node: store.node(inode)? });
    }
    Some(steps)
}

fn movable(store: &Store, source: &Place, target: &Place) -> Option<InodeId> {
    store
        .lookup(source)
        .filter(|inode| store.lookup(target) != Some(*inode) && !store.is_within(target.directory, *inode))
}

fn rename(store: &Store, source: &Place, target: &Place) -> Option<Vec<TreeEdit>> {
    let inode = movable(store, source, target)?;
    let mut steps = vec![unlink(inode, source)];
    match store.lookup(target) {
        Some(replaced) if replaced.kind() != inode.kind() => return None,
        Some(_) => steps.extend(remove(store, target)?),
        None => {}
    }
    steps.push(link(inode, target));
    Some(steps)
}
