//! One member's tree in memory. It checks the precondition of each edit.

use crate::model::{Tree, apply_write, is_directory};
use crate::{Checked, ensure, name};
use bytes::Bytes;
use mooseng_core::id::{IdKind, InodeId, RegionId, VolumeId};
use mooseng_core::namespace::{FileKind, Name};
use mooseng_core::time::WallTime;
use mooseng_volume::{
    Attribute, FileWrite, Node, Place, Records, RecordsMut, TreeEdit, Version, VolumeStore,
};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::discriminant;

#[derive(Clone)]
pub(crate) struct Inode {
    pub(crate) node: Node,
    /// The directory of each of its names.
    pub(crate) parents: Vec<InodeId>,
    /// They make up its contents.
    pub(crate) writes: Vec<FileWrite>,
    /// The directory whose alias it is.
    pub(crate) host: Option<InodeId>,
}

impl Inode {
    fn new(node: Node) -> Self {
        Self { node, parents: Vec::new(), writes: Vec::new(), host: None }
    }

    pub(crate) fn bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.writes.iter().for_each(|write| apply_write(&mut bytes, write));
        bytes
    }

    /// The current value of the register that `value` is for.
    pub(crate) fn register(&self, value: &Attribute) -> Option<&Attribute> {
        self.node.attributes.iter().find(|old| is_same_register(old, value))
    }

    fn set(&mut self, value: &Attribute) {
        let attributes = &mut self.node.attributes;
        match attributes.iter().position(|old| is_same_register(old, value)) {
            Some(index) => attributes[index] = value.clone(),
            None => attributes.push(value.clone()),
        }
        attributes.retain(|value| !matches!(value, Attribute::Xattr { value: None, .. }));
    }
}

fn is_same_register(one: &Attribute, other: &Attribute) -> bool {
    match (one, other) {
        (Attribute::Xattr { name, .. }, Attribute::Xattr { name: other, .. }) => name == other,
        _ => discriminant(one) == discriminant(other),
    }
}

pub(crate) fn permissions(mode: u16) -> Attribute {
    Attribute::Permissions { uid: 0, gid: 0, mode, access_acl: Bytes::new(), default_acl: Bytes::new() }
}

pub(crate) fn new_node(kind: FileKind, mode: u16, time: WallTime) -> Node {
    Node {
        kind,
        rdev: 0,
        target: None,
        attributes: vec![permissions(mode), Attribute::Mtime(time), Attribute::Ctime(time)],
    }
}

#[derive(Clone)]
pub(crate) struct Store {
    pub(crate) volume: VolumeId,
    pub(crate) region: RegionId,
    pub(crate) counter: u64,
    pub(crate) records: BTreeMap<Bytes, Bytes>,
    pub(crate) tree: Tree,
    pub(crate) inodes: BTreeMap<InodeId, Inode>,
    /// The versions whose payload and replaced bytes are not freed yet.
    pub(crate) held: BTreeSet<Version>,
}

impl Store {
    pub(crate) fn new(volume: VolumeId, region: RegionId) -> Self {
        let root = Inode::new(new_node(FileKind::Directory, 0o755, WallTime(0)));
        let inodes = BTreeMap::from([(volume.root(), root)]);
        Self {
            volume,
            region,
            counter: 1,
            records: BTreeMap::new(),
            tree: Tree::new(),
            inodes,
            held: BTreeSet::new(),
        }
    }

    pub(crate) fn new_id(&mut self, kind: IdKind) -> InodeId {
        self.counter += 1;
        InodeId::new(self.region.get(), kind, self.volume.slot(), self.counter).expect("the counter is small")
    }

    /// Is `inode` this directory, or below it?
    pub(crate) fn is_within(&self, inode: InodeId, directory: InodeId) -> bool {
        let parent = |below: &InodeId| self.inodes.get(below)?.parents.first().copied();
        std::iter::successors(Some(inode), parent).any(|above| above == directory)
    }

    pub(crate) fn has_entries(&self, directory: InodeId) -> bool {
        !self.entries(directory, 1).is_empty()
    }

    fn inode(&mut self, inode: InodeId) -> Checked<&mut Inode> {
        self.inodes.get_mut(&inode).ok_or_else(|| format!("{inode:?} does not exist"))
    }

    pub(crate) fn execute(&mut self, edits: &[TreeEdit]) -> Checked {
        edits.iter().try_for_each(|edit| self.edit(edit).map_err(|what| format!("{edit:?}: {what}")))
    }

    fn edit(&mut self, edit: &TreeEdit) -> Checked {
        match edit {
            TreeEdit::Create { inode, node } => {
                ensure!(self.inodes.insert(*inode, Inode::new(node.clone())).is_none(), "it exists");
            }
            TreeEdit::Link { inode, place } => self.link(*inode, place)?,
            TreeEdit::Unlink { inode, place } => {
                ensure!(self.tree.remove(place) == Some(*inode), "it is not there");
                let parents = &mut self.inode(*inode)?.parents;
                let index = parents.iter().position(|parent| *parent == place.directory);
                parents.remove(index.expect("each name has its parent"));
            }
            TreeEdit::RemoveDirectory { directory, .. } => {
                self.check_unused(*directory)?;
                self.inodes.remove(directory);
            }
            TreeEdit::Alias { directory, into } => {
                self.check_unused(*directory)?;
                self.inode(*directory)?.host = *into;
            }
            TreeEdit::Set { inode, value, .. } => self.inode(*inode)?.set(value),
            TreeEdit::Write(write) => {
                ensure!(self.held.contains(&write.version), "its payload is freed");
                self.inode(write.file)?.writes.push(write.clone());
            }
            TreeEdit::Undo { file, version, count } => {
                let last = self.inode(*file)?.writes.last().map(|write| write.version);
                ensure!(last == Some(*version), "the last write is {last:?}");
                for _ in 0..*count {
                    let write = self.inode(*file)?.writes.pop().ok_or("it has fewer writes")?;
                    ensure!(self.held.contains(&write.version), "the bytes that a write replaced are freed");
                }
            }
            TreeEdit::Fork { source, copy } => {
                let writes = self.inode(*source)?.writes.clone();
                ensure!(
                    std::mem::replace(&mut self.inode(*copy)?.writes, writes).is_empty(),
                    "the copy has contents"
                );
            }
        }
        Ok(())
    }

    fn link(&mut self, inode: InodeId, place: &Place) -> Checked {
        ensure!(self.inode(place.directory)?.host.is_none(), "the parent is an alias");
        ensure!(!self.is_within(place.directory, inode), "it would be inside itself");
        ensure!(self.tree.insert(place.clone(), inode).is_none(), "the place is taken");
        let own = self.inode(inode)?;
        ensure!(own.host.is_none(), "it is an alias");
        ensure!(own.parents.is_empty() || !is_directory(inode), "it has another place");
        own.parents.push(place.directory);
        Ok(())
    }

    fn check_unused(&mut self, directory: InodeId) -> Checked {
        ensure!(!self.has_entries(directory), "it has entries");
        ensure!(self.inode(directory)?.parents.is_empty(), "it has a place");
        Ok(())
    }

    pub(crate) fn check_reachable(&self) -> Checked {
        for (inode, own) in self.inodes.iter().filter(|(inode, _)| is_directory(**inode)) {
            ensure!(
                own.host.is_some() || self.is_within(*inode, self.volume.root()),
                "{inode:?} has no path"
            );
        }
        Ok(())
    }
}

impl Records for Store {
    fn record(&self, key: &[u8]) -> Option<Bytes> {
        self.records.record(key)
    }

    fn record_from(&self, key: &[u8]) -> Option<(Bytes, Bytes)> {
        self.records.record_from(key)
    }
}

impl RecordsMut for Store {
    fn set_record(&mut self, key: &[u8], value: Option<Bytes>) {
        self.records.set_record(key, value);
    }
}

impl VolumeStore for Store {
    fn lookup(&self, place: &Place) -> Option<InodeId> {
        self.tree.get(place).copied()
    }

    fn entries(&self, directory: InodeId, limit: usize) -> Vec<(Name, InodeId)> {
        let lowest = Place { directory, name: name("\x01") };
        let own = self.tree.range(lowest..).take_while(|(place, _)| place.directory == directory);
        own.take(limit).map(|(place, inode)| (place.name.clone(), *inode)).collect()
    }

    fn node(&self, inode: InodeId) -> Option<Node> {
        Some(self.inodes.get(&inode)?.node.clone())
    }

    fn allocate(&mut self) -> Option<InodeId> {
        Some(self.new_id(IdKind::File))
    }
}
