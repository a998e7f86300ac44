//! Namespace and attribute operations through a mount.

use super::super::client::StepError;
use super::MountClient;
use mooseng_client::mount::{AccessMode, FsError, NewFile};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, AttrChange, Name, Op, Query, XattrName};
use mooseng_sim_plan::{Action, Base, StepPath, paths_of, with_inodes};

pub(super) const READ_AND_WRITE: AccessMode =
    AccessMode { read: true, write: true, execute: false, append: false, keeps_atime: false };

impl MountClient {
    pub(super) async fn find(&self, path: &StepPath) -> Result<InodeId, StepError> {
        let mut inode = match path.base {
            Base::Root => InodeId::ROOT,
            Base::Inode(inode) => inode,
            Base::Label(label) => {
                self.mounts.monitor.record.labelled_inode(label).ok_or(StepError::Absent)?
            }
        };
        for name in &path.names {
            inode = self.lookup(inode, name.clone()).await?;
        }
        Ok(inode)
    }

    pub(super) async fn lookup(&self, parent: InodeId, name: Name) -> Result<InodeId, StepError> {
        let query = Query::Lookup { parent, name: name.clone() };
        Ok(self.query_attr(query, self.mount.lookup(&self.caller(), parent, name)).await?.inode)
    }

    pub(super) async fn getattr(&self, inode: InodeId) -> Result<u64, StepError> {
        let attr =
            self.query_attr(Query::GetAttr { inode }, self.mount.getattr(&self.caller(), inode)).await?;
        Ok(attr.size)
    }

    pub(super) async fn act(&self, action: &Action, label: Option<u32>) -> Result<(), StepError> {
        match action {
            Action::Change(op) => {
                let mut inodes = Vec::new();
                for path in paths_of(op) {
                    inodes.push(self.find(&path).await?);
                }
                self.act_on_change(with_inodes(op, inodes), label).await
            }
            Action::Query(query) => {
                let inode = self.find(&query.inode()).await?;
                self.act_on_query(query.clone().map(|_| inode)).await
            }
            Action::ReadDir { directory, page } => {
                self.list_all(self.find(directory).await?, *page as usize).await.map(|_| ())
            }
            Action::ListOn { directory, lines } => {
                self.list_next(self.find(directory).await?, *lines as usize).await
            }
            other => self.act_on_file(other).await,
        }
    }

    async fn act_on_change(&self, mut op: Op, label: Option<u32>) -> Result<(), StepError> {
        let caller = self.caller();
        if let Op::Mkdir { uid, gid, .. }
        | Op::CreateUnnamed { uid, gid, .. }
        | Op::Symlink { uid, gid, .. }
        | Op::Mknod { uid, gid, .. } = &mut op
        {
            (*uid, *gid) = (caller.uid, caller.gid);
        }
        match op {
            Op::Create { parent, name, mode, umasked, .. } => {
                self.create(parent, name, (mode, umasked)).await
            }
            Op::CreateUnnamed { .. } => {
                let call = self.mount.create_unnamed(&caller, &op, READ_AND_WRITE);
                let (attr, handle) = self.change(op.clone(), call, |(attr, _)| Answer::Attr(*attr)).await?;
                self.keep_open(attr.inode, handle);
                label.into_iter().for_each(|label| self.mounts.monitor.record.created(label, attr.inode));
                Ok(())
            }
            Op::SetAttr { inode, change } => self.setattr(inode, change).await,
            Op::Unlock { inode, range, .. } => self.unlock_file(inode, range).await,
            Op::Punch { inode, offset, length } => self.punch(inode, offset, length).await,
            Op::CopyRange { source, source_offset, inode, offset, length, .. } => {
                self.copy((source, source_offset), (inode, offset), length).await
            }
            _ => {
                let answer = self.change(op.clone(), self.mount.change(&caller, &op), Answer::clone).await?;
                if let (Some(label), Answer::Attr(attr)) = (label, answer) {
                    self.mounts.monitor.record.created(label, attr.inode);
                }
                Ok(())
            }
        }
    }

    async fn act_on_query(&self, query: Query) -> Result<(), StepError> {
        let (mount, caller) = (&self.mount, &self.caller());
        if let Query::Access { inode, access } = query {
            return self.check_open(inode, access, &mount.access(caller, inode, access).await);
        }
        let call = async {
            Ok(match query.clone() {
                Query::Lookup { parent, name } => Answer::Attr(mount.lookup(caller, parent, name).await?),
                Query::GetAttr { inode } => Answer::Attr(mount.getattr(caller, inode).await?),
                Query::Parent { directory } => {
                    Answer::Parent(mount.lookup_parent(caller, directory).await?.inode)
                }
                Query::ReadLink { inode } => {
                    self.record_read(inode);
                    Answer::Target(mount.readlink(caller, inode).await?)
                }
                Query::GetXattr { inode, name } => Answer::Value(mount.getxattr(caller, inode, name).await?),
                Query::ListXattr { inode } => {
                    let listed = mount.listxattr(caller, inode).await?;
                    let names = listed.split(|byte| *byte == 0).filter(|name| !name.is_empty());
                    Answer::XattrNames(
                        names.map(|name| XattrName::new(name.to_vec())).collect::<Result<_, _>>()?,
                    )
                }
                _ => return Err(FsError::Unsupported),
            })
        };
        self.query(query.clone(), call).await.map(|_| ())
    }

    /// Creates a file and leaves it open.
    async fn create(
        &self,
        parent: InodeId,
        name: Name,
        (mode, umasked): (u16, u16),
    ) -> Result<(), StepError> {
        let caller = self.caller();
        let op = Op::Create { parent, name: name.clone(), mode, umasked, uid: caller.uid, gid: caller.gid };
        let call = self.mount.create(
            &caller,
            NewFile { parent, name, permissions: mode, umasked, exclusive: true, owner: None },
            READ_AND_WRITE,
        );
        let (attr, handle) = self.change(op, call, |(attr, _)| Answer::Attr(*attr)).await?;
        self.keep_open(attr.inode, handle);
        Ok(())
    }

    /// Sets attributes through the open handle if `by_handle` is set and there is one, else by inode.
    pub(super) async fn setattr(&self, inode: InodeId, change: AttrChange) -> Result<(), StepError> {
        let open = self.open_of(inode).filter(|_| change.by_handle);
        let change = AttrChange { by_handle: open.is_some(), ..change };
        let op = Op::SetAttr { inode, change };
        let truncation = change.size.map(|size| self.begin_truncate(inode, size));
        let caller = self.caller();
        let call = self.mount.setattr(&caller, inode, open.map(|open| open.handle), change);
        self.change(op, call, |attr| Answer::Attr(*attr)).await?;
        if let Some(id) = truncation {
            self.finish_resize(inode, id);
        }
        Ok(())
    }
}
