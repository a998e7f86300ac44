//! The copier's calls on a [`Mount`] without a kernel, as in the simulator.

use super::{Attribute, Entry, Files, Found, NewInode, Status};
use crate::mount::{
    AccessMode, FsError, HandleId, Mount, Reserve, RestoreSpace, Seek, ViewFile, WriteMode, attr,
    seek_by_maps, unexpected_reply,
};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use mooseng_core::history::View;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    Access, Answer, Attr, AttrChange, Caller, FileKind, Name, NewTime, Op, Query, Refusal, RenameMode,
    Target, XattrMode, XattrName,
};
use mooseng_core::time::WallTime;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const PAGE_ENTRIES: u32 = 256;
const RANGE_BYTES: u64 = 16 << 20;

pub struct MountFiles<'a> {
    mount: &'a Mount,
    caller: Caller,
    calls: AtomicU64,
    calls_max: u64,
    sets_classes: bool,
}

#[derive(Clone, Copy)]
pub struct MountNode {
    view: View,
    inode: InodeId,
}

enum Source {
    Live(HandleId),
    Past(Box<ViewFile>),
}

fn found(view: View, attr: &Attr) -> Found<MountNode> {
    Found { node: MountNode { view, inode: attr.inode }, status: Status::of(view, attr) }
}

impl<'a> MountFiles<'a> {
    pub fn new(mount: &'a Mount, caller: Caller) -> Self {
        Self { mount, caller, calls: AtomicU64::new(0), calls_max: u64::MAX, sets_classes: true }
    }

    /// Each copy keeps the class that it inherits. The data of a source with another class are then written anew.
    pub fn inheriting_classes(self) -> Self {
        Self { sets_classes: false, ..self }
    }

    /// All further calls fail, as if the process had died.
    pub fn killed_after(self, calls_max: u64) -> Self {
        Self { calls_max, ..self }
    }

    /// Where a copy starts. This counts as no call.
    pub async fn at(&self, view: View, inode: InodeId) -> Result<Found<MountNode>, FsError> {
        Ok(found(view, &self.mount.view_attr(&self.caller, view, &Query::GetAttr { inode }).await?))
    }

    fn call(&self) -> Result<&Mount, FsError> {
        if self.calls.fetch_add(1, Relaxed) < self.calls_max {
            Ok(self.mount)
        } else {
            Err(FsError::SessionLost)
        }
    }

    fn query(&self, view: View, query: Query) -> BoxFuture<'_, Result<Answer, FsError>> {
        async move { self.call()?.query_view(&self.caller, view, &query).await }.boxed()
    }

    async fn query_found(&self, view: View, query: Query) -> Result<Found<MountNode>, FsError> {
        Ok(found(view, &attr(self.query(view, query).await?)?))
    }

    fn change(&self, op: Op) -> BoxFuture<'_, Result<(), FsError>> {
        async move { self.call()?.change(&self.caller, &op).await.map(drop) }.boxed()
    }

    async fn open(&self, file: &MountNode, write: bool) -> Result<HandleId, FsError> {
        let mode = AccessMode { read: !write, write, ..AccessMode::default() };
        Ok(self.call()?.open_file(&self.caller, file.inode, mode).boxed().await?.handle)
    }

    async fn seek(&self, source: &Source, from: u64, whence: Seek) -> Result<Option<u64>, FsError> {
        match source {
            Source::Live(handle) => self.mount.seek(*handle, from, whence).await,
            Source::Past(file) => file.seek(from, whence).await,
        }
    }

    /// Like the kernel, this reads and writes what the mount cannot share.
    async fn copy_range(
        &self,
        source: &Source,
        target: HandleId,
        at: u64,
        length: u64,
    ) -> Result<u64, FsError> {
        let mount = self.call()?;
        let source = match source {
            Source::Live(handle) => *handle,
            Source::Past(file) => {
                return mount.copy_from_view(&self.caller, (file, at), (target, at), length).await;
            }
        };
        match mount.copy_range(&self.caller, (source, at), (target, at), length).await {
            Err(FsError::Refused(Refusal::Unsupported)) => {
                let bytes = mount.read(source, at, length as usize).await?;
                self.call()?.write(target, at, &bytes, WriteMode::default()).await?;
                Ok(bytes.len() as u64)
            }
            copied => copied,
        }
    }

    /// A copy of bytes would fill the holes, so this skips them.
    async fn copy_sparse(&self, source: &Source, target: HandleId, size: u64) -> Result<(), FsError> {
        let mut at = 0;
        while at < size {
            let Some(start) = self.seek(source, at, Seek::Data).await? else {
                self.call()?.reserve(&self.caller, target, size - 1, 1, Reserve::Grow).await?;
                break;
            };
            let end = self.seek(source, start, Seek::Hole).await?.unwrap_or(start);
            match self.copy_range(source, target, start, RANGE_BYTES.min(end - start)).await? {
                0 => return Err(Refusal::Conflict.into()),
                copied => at = start + copied,
            }
        }
        self.call()?.flush(target).await
    }

    async fn copy_into(&self, source: &Found<MountNode>, target: HandleId) -> Result<(), FsError> {
        let MountNode { view, inode } = source.node;
        let open = match view {
            View::Live => Source::Live(self.open(&source.node, false).await?),
            _ => {
                Source::Past(Box::new(self.call()?.open_view(&self.caller, view, inode, Access::READ).await?))
            }
        };
        let copied = self.copy_sparse(&open, target, source.status.size).await;
        let Source::Live(handle) = open else { return copied };
        copied.and(self.mount.release(handle).await)
    }
}

impl Files for MountFiles<'_> {
    type Node = MountNode;
    const WORKERS: usize = 4;

    fn join<'a>(&'a self, workers: Vec<BoxFuture<'a, ()>>) -> BoxFuture<'a, ()> {
        join_all(workers).map(drop).boxed()
    }

    fn user(&self) -> u32 {
        self.caller.uid
    }

    fn is_interrupted(&self) -> bool {
        false
    }

    async fn find(&self, directory: &Found<MountNode>, name: &Name) -> Result<Found<MountNode>, FsError> {
        let MountNode { view, inode } = directory.node;
        self.query_found(view, Query::Lookup { parent: inode, name: name.clone() }).await
    }

    async fn trash(&self, directory: &Found<MountNode>) -> Result<Found<MountNode>, FsError> {
        self.query_found(View::Trash, Query::GetAttr { inode: directory.node.inode }).await
    }

    async fn last_early_purge(&self, _: &MountNode) -> Result<Option<WallTime>, FsError> {
        self.call()?.last_early_purge().boxed().await
    }

    async fn restore_space(&self, directory: &MountNode) -> Result<RestoreSpace, FsError> {
        self.call()?.restore_space(directory.inode).boxed().await
    }

    async fn status(&self, node: &MountNode) -> Result<Status, FsError> {
        Ok(self.query_found(node.view, Query::GetAttr { inode: node.inode }).await?.status)
    }

    async fn list(&self, directory: &MountNode) -> Result<Vec<Entry>, FsError> {
        let mut all = Vec::new();
        let mut cookie = 0;
        loop {
            let query = Query::ReadDir { directory: directory.inode, cookie, limit: PAGE_ENTRIES };
            let (entries, end) = match self.query(directory.view, query).await? {
                Answer::Entries { entries, end } => (entries, end),
                other => return Err(unexpected_reply(&other)),
            };
            for entry in entries.owned() {
                cookie = entry.cookie;
                let is_directory = entry.kind == FileKind::Directory;
                all.push(Entry { name: entry.name, number: entry.inode.raw(), is_directory });
            }
            if end {
                return Ok(all);
            }
        }
    }

    async fn read_link(&self, link: &MountNode) -> Result<Target, FsError> {
        match self.query(link.view, Query::ReadLink { inode: link.inode }).await? {
            Answer::Target(target) => Ok(target),
            other => Err(unexpected_reply(&other)),
        }
    }

    async fn xattrs(&self, node: &MountNode) -> Result<Vec<(XattrName, Bytes)>, FsError> {
        let MountNode { view, inode } = *node;
        let names = match self.query(view, Query::ListXattr { inode }).await? {
            Answer::XattrNames(names) => names,
            other => return Err(unexpected_reply(&other)),
        };
        let mut all = Vec::new();
        for name in names {
            let value = self.xattr(node, &name).await?;
            all.push((name, value));
        }
        Ok(all)
    }

    async fn xattr(&self, node: &MountNode, name: &XattrName) -> Result<Bytes, FsError> {
        match self.query(node.view, Query::GetXattr { inode: node.inode, name: name.clone() }).await? {
            Answer::Value(value) => Ok(value),
            other => Err(unexpected_reply(&other)),
        }
    }

    async fn next_data(&self, file: &MountNode, offset: u64) -> Result<Option<u64>, FsError> {
        let map = |query| self.query(file.view, query);
        seek_by_maps(file.inode, offset, Seek::Data, map).boxed().await
    }

    async fn read(&self, file: &MountNode, offset: u64, length: usize) -> Result<Bytes, FsError> {
        if file.view == View::Live {
            let handle = self.open(file, false).await?;
            let bytes = self.mount.read(handle, offset, length).boxed().await;
            return self.mount.release(handle).boxed().await.and(bytes);
        }
        let open = self.call()?.open_view(&self.caller, file.view, file.inode, Access::READ).boxed().await?;
        open.read(offset, length).boxed().await
    }

    async fn create(
        &self,
        directory: &Found<MountNode>,
        name: &Name,
        new: &NewInode,
    ) -> Result<Found<MountNode>, FsError> {
        let parent = directory.node.inode;
        let name = name.clone();
        let Caller { uid, gid, .. } = self.caller;
        let op = match *new {
            NewInode::Directory { mode } => Op::Mkdir { parent, name, mode, umasked: 0, uid, gid },
            NewInode::File { mode } => Op::Create { parent, name, mode, umasked: 0, uid, gid },
            NewInode::Symlink(ref target) => Op::Symlink { parent, name, target: target.clone(), uid, gid },
            NewInode::Special { kind, rdev } => {
                Op::Mknod { parent, name, kind, mode: 0, umasked: 0, rdev, uid, gid }
            }
        };
        Ok(found(View::Live, &self.call()?.change_inode(&self.caller, &op).boxed().await?))
    }

    async fn copy_data(&self, source: &Found<MountNode>, target: &MountNode) -> Result<(), FsError> {
        let handle = self.open(target, true).await?;
        let copied = self.copy_into(source, handle).boxed().await;
        copied.and(self.mount.release(handle).boxed().await)
    }

    async fn set(&self, node: &MountNode, attribute: Attribute) -> Result<(), FsError> {
        let inode = node.inode;
        let none = AttrChange::default();
        let op = match attribute {
            Attribute::Owner { uid, gid } => Op::SetAttr { inode, change: AttrChange { uid, gid, ..none } },
            Attribute::Mode(mode) => Op::SetAttr { inode, change: AttrChange { mode: Some(mode), ..none } },
            Attribute::Times { atime, mtime } => {
                let [atime, mtime] = [atime, mtime].map(|time| Some(NewTime::At(time)));
                Op::SetAttr { inode, change: AttrChange { atime, mtime, ..none } }
            }
            Attribute::Class(_) if !self.sets_classes => return Ok(()),
            Attribute::Class(class) => Op::SetClass { inode, class },
            Attribute::Flags(flags) => Op::SetFlags { inode, flags },
            Attribute::Xattr(name, Some(value)) => Op::SetXattr { inode, name, value, mode: XattrMode::Set },
            Attribute::Xattr(name, None) => Op::RemoveXattr { inode, name },
        };
        self.change(op).await
    }

    async fn close(&self, node: MountNode) -> Result<(), FsError> {
        self.call()?.report_inode_loss(node.inode)
    }

    async fn link(&self, file: &MountNode, directory: &MountNode, name: &Name) -> Result<(), FsError> {
        self.change(Op::Link { inode: file.inode, parent: directory.inode, name: name.clone() }).await
    }

    async fn rename(
        &self,
        directory: &MountNode,
        from: &Name,
        to: &Name,
        replaces: bool,
    ) -> Result<(), FsError> {
        let op = Op::Rename {
            source_parent: directory.inode,
            source_name: from.clone(),
            target_parent: directory.inode,
            target_name: to.clone(),
            mode: if replaces { RenameMode::Replace } else { RenameMode::Keep },
            expected: None,
        };
        self.change(op).await
    }

    async fn remove(&self, directory: &MountNode, name: &Name, is_directory: bool) -> Result<(), FsError> {
        let parent = directory.inode;
        let name = name.clone();
        self.change(if is_directory {
            Op::Rmdir { parent, name }
        } else {
            Op::Unlink { parent, name, expected: None }
        })
        .await
    }

    async fn sync(&self, directory: &MountNode) -> Result<(), FsError> {
        self.call()?.sync_directory(directory.inode).boxed().await
    }
}
