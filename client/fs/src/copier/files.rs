//! What the copier needs of a file system. No call takes a path or follows a symbolic link, so another user cannot
//! redirect it.

use crate::mount::{FsError, RestoreSpace};
use bytes::Bytes;
use futures::future::BoxFuture;
use mooseng_core::class::FileClass;
use mooseng_core::history::View;
use mooseng_core::id::{GroupId, VolumeId};
use mooseng_core::namespace::{AclSummary, Attr, FileKind, InodeFlags, Name, Target, XattrName};
use mooseng_core::time::WallTime;

/// The future of a call.
pub trait Call<T>: Future<Output = Result<T, FsError>> + Send {}

impl<T, F: Future<Output = Result<T, FsError>> + Send> Call<T> for F {}

pub trait Files: Sync {
    /// Refers to one inode, whatever happens to its names.
    type Node: Send + Sync;
    const WORKERS: usize;

    fn join<'a>(&'a self, workers: Vec<BoxFuture<'a, ()>>) -> BoxFuture<'a, ()>;
    fn user(&self) -> u32;
    /// Has the user asked to stop? Calls still work, so that the copier can remove what is unfinished.
    fn is_interrupted(&self) -> bool;

    /// Finds a real entry, so never the way to the views.
    fn find(&self, directory: &Found<Self::Node>, name: &Name) -> impl Call<Found<Self::Node>>;
    fn trash(&self, directory: &Found<Self::Node>) -> impl Call<Found<Self::Node>>;
    /// Asks the cluster of a live inode.
    fn last_early_purge(&self, live: &Self::Node) -> impl Call<Option<WallTime>>;
    fn restore_space(&self, directory: &Self::Node) -> impl Call<RestoreSpace>;
    fn status(&self, node: &Self::Node) -> impl Call<Status>;
    fn list(&self, directory: &Self::Node) -> impl Call<Vec<Entry>>;
    fn read_link(&self, link: &Self::Node) -> impl Call<Target>;
    /// Includes the ACLs.
    fn xattrs(&self, node: &Self::Node) -> impl Call<Vec<(XattrName, Bytes)>>;
    fn xattr(&self, node: &Self::Node, name: &XattrName) -> impl Call<Bytes>;
    /// The first offset from `offset` on that is in no hole.
    fn next_data(&self, file: &Self::Node, offset: u64) -> impl Call<Option<u64>>;
    fn read(&self, file: &Self::Node, offset: u64, length: usize) -> impl Call<Bytes>;

    /// Fails if the name exists. Except for a regular file, the result is whatever has the name just afterwards.
    fn create(
        &self,
        directory: &Found<Self::Node>,
        name: &Name,
        new: &NewInode,
    ) -> impl Call<Found<Self::Node>>;
    /// Gives a new file the data, the holes and the size of `source`.
    fn copy_data(&self, source: &Found<Self::Node>, target: &Self::Node) -> impl Call<()>;
    fn set(&self, node: &Self::Node, attribute: Attribute) -> impl Call<()>;
    /// Fails if data of a new file were lost.
    fn close(&self, node: Self::Node) -> impl Call<()>;
    fn link(&self, file: &Self::Node, directory: &Self::Node, name: &Name) -> impl Call<()>;
    fn rename(&self, directory: &Self::Node, from: &Name, to: &Name, replaces: bool) -> impl Call<()>;
    fn remove(&self, directory: &Self::Node, name: &Name, is_directory: bool) -> impl Call<()>;
    /// Makes the changes in a directory durable.
    fn sync(&self, directory: &Self::Node) -> impl Call<()>;
}

/// An inode, with its attributes as of the lookup.
#[derive(Clone)]
pub struct Found<Node> {
    pub node: Node,
    pub status: Status,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Status {
    pub view: View,
    /// The same in all views.
    pub inode: u64,
    pub version: u64,
    pub volume: Option<VolumeId>,
    /// Only a hint for the order of the work.
    pub group: Option<GroupId>,
    pub kind: FileKind,
    pub mode: u16,
    pub links: u32,
    pub uid: u32,
    pub gid: u32,
    pub size: u64,
    pub blocks: u64,
    pub rdev: u32,
    pub atime: WallTime,
    pub mtime: WallTime,
    pub ctime: WallTime,
    /// `None` in another kind of file system.
    pub class: Option<FileClass>,
    pub flags: InodeFlags,
    /// ACLs count, too.
    pub may_have_xattrs: bool,
}

impl Status {
    pub fn of(view: View, attr: &Attr) -> Self {
        Self {
            view,
            inode: attr.inode.raw(),
            version: attr.version,
            volume: attr.inode.volume(),
            group: None,
            kind: attr.kind,
            mode: attr.mode,
            links: attr.links,
            uid: attr.uid,
            gid: attr.gid,
            size: attr.size,
            blocks: attr.blocks,
            rdev: attr.rdev,
            atime: attr.atime,
            mtime: attr.mtime,
            ctime: attr.ctime,
            class: Some(attr.class),
            flags: attr.flags,
            may_have_xattrs: attr.may_have_xattrs || attr.acls != AclSummary::NONE,
        }
    }

    pub fn is_directory(&self) -> bool {
        self.kind == FileKind::Directory
    }

    /// Is it the same inode, without a change in between? Buffered writes raise no version.
    pub(super) fn is_unchanged(&self, other: &Self) -> bool {
        (self.inode, self.version, self.ctime) == (other.inode, other.version, other.ctime)
            && self.resembles(other)
    }

    /// Could one be a copy of the other?
    pub(super) fn resembles(&self, other: &Self) -> bool {
        let key = |status: &Self| (status.kind, status.mode, status.size, status.rdev, status.mtime);
        key(self) == key(other)
    }
}

#[derive(Clone, Debug)]
pub struct Entry {
    pub name: Name,
    /// Hard links in one view share it. For a live file, it is [`Status::inode`].
    pub number: u64,
    pub is_directory: bool,
}

pub enum NewInode {
    Directory {
        mode: u16,
    },
    File {
        mode: u16,
    },
    Symlink(Target),
    /// A FIFO, socket or device, with the mode 0.
    Special {
        kind: FileKind,
        rdev: u32,
    },
}

pub enum Attribute {
    Owner {
        uid: Option<u32>,
        gid: Option<u32>,
    },
    Mode(u16),
    Times {
        atime: WallTime,
        mtime: WallTime,
    },
    Class(FileClass),
    Flags(InodeFlags),
    /// `None` removes it.
    Xattr(XattrName, Option<Bytes>),
}
