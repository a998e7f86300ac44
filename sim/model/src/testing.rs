//! Short forms of inodes and operations, for workloads, and for the tests of the model and the oracles.

#![allow(clippy::unwrap_used, reason = "only tests call this")]

use crate::{TreeDump, TreeEntry};
use mooseng_core::class::FileClass;
use mooseng_core::id::{IdKind, InodeId, Slot};
use mooseng_core::namespace::{Answer, Attr, FileKind, Name, Op, Outcome, RenameMode};
use mooseng_core::time::WallTime;

pub fn name(name: &str) -> Name {
    Name::new(name.as_bytes().to_vec()).unwrap()
}

pub fn directory(counter: u64) -> InodeId {
    InodeId::new(0, IdKind::Directory, Slot::default(), counter).unwrap()
}

pub fn file(counter: u64) -> InodeId {
    InodeId::new(0, IdKind::File, Slot::default(), counter).unwrap()
}

/// Attributes with a mode of 0o755 and times that are all 0.
pub fn attr(inode: InodeId, links: u32, version: u64) -> Attr {
    let kind = if inode.kind() == IdKind::Directory { FileKind::Directory } else { FileKind::Regular };
    let (mode, uid, gid, size, rdev, time) = (0o755, 0, 0, 0, 0, WallTime(0));
    let (class, blocks) = (FileClass::default(), 0);
    Attr {
        inode,
        kind,
        mode,
        links,
        uid,
        gid,
        size,
        atime: time,
        mtime: time,
        ctime: time,
        version,
        class,
        blocks,
        rdev,
        flags: Default::default(),
        acls: Default::default(),
        may_have_xattrs: false,
        replacements: 0,
    }
}

pub fn entry(parent: InodeId, child: &str, inode: InodeId) -> TreeEntry {
    TreeEntry { parent, name: name(child), inode }
}

pub fn root_tree() -> TreeDump {
    TreeDump { inodes: vec![attr(InodeId::ROOT, 2, 1)], ..TreeDump::default() }
}

pub fn rename(source: (InodeId, &str), target: (InodeId, &str), mode: RenameMode) -> Op {
    let (source_name, target_name) = (name(source.1), name(target.1));
    Op::Rename {
        source_parent: source.0,
        source_name,
        target_parent: target.0,
        target_name,
        mode,
        expected: None,
    }
}

pub fn replace(source: (InodeId, &str), target: (InodeId, &str)) -> Op {
    rename(source, target, RenameMode::Replace)
}

pub fn unlink(parent: InodeId, child: &str) -> Op {
    Op::Unlink { parent, name: name(child), expected: None }
}

pub fn mkdir_in(parent: InodeId, child: &str) -> Op {
    Op::Mkdir { parent, name: name(child), mode: 0o755, umasked: 0, uid: 0, gid: 0 }
}

pub fn create_in(parent: InodeId, child: &str) -> Op {
    Op::Create { parent, name: name(child), mode: 0o755, umasked: 0, uid: 0, gid: 0 }
}

pub fn attr_reply(inode: InodeId, links: u32, version: u64) -> Outcome {
    Ok(Answer::Attr(attr(inode, links, version)))
}
