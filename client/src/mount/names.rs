//! Namespace operations: lookup, create, link, rename and remove.

use super::{FsError, Mount, unexpected_reply};
use mooseng_core::env::Env;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Attr, Caller, FileKind, Name, Op, Query, Refusal, RenameMode, Target};

/// How many moves of a directory are followed while its parent is looked up.
const MOVES_MAX: u32 = 8;

/// The inode that [`Mount::mknod`] creates.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NewInode {
    pub kind: FileKind,
    pub mode: u16,
    /// The device number, or 0.
    pub rdev: u32,
}

impl<E: Env> Mount<E> {
    pub async fn lookup(&self, caller: &Caller, parent: InodeId, name: Name) -> Result<Attr, FsError> {
        self.query_attr(caller, &Query::Lookup { parent, name }).await
    }

    /// Looks up an inode by number, for an exported file handle. An unlinked inode counts as stale: a kernel
    /// that has it open does not look it up.
    pub async fn lookup_inode(&self, caller: &Caller, inode: InodeId) -> Result<Attr, FsError> {
        match self.getattr(caller, inode).await? {
            Attr { links: 0, .. } => Err(FsError::Refused(Refusal::Stale)),
            attr => Ok(attr),
        }
    }

    /// Looks up `..` of a directory. The root is its own parent.
    pub async fn lookup_parent(&self, caller: &Caller, directory: InodeId) -> Result<Attr, FsError> {
        for _ in 0..MOVES_MAX {
            let parent = self.parent_of(caller, directory).await?;
            match self.getattr(caller, parent).await {
                // The directory was moved, and its old parent removed.
                Err(FsError::Refused(Refusal::Stale)) => {}
                found => return found,
            }
        }
        Err(FsError::Refused(Refusal::Stale))
    }

    /// The number of a directory's parent.
    pub(super) async fn parent_of(&self, caller: &Caller, directory: InodeId) -> Result<InodeId, FsError> {
        match self.sessions.query(caller, &Query::Parent { directory }).await? {
            Answer::Parent(parent) => Ok(parent),
            other => Err(unexpected_reply(&other)),
        }
    }

    pub async fn mkdir(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: Name,
        mode: u16,
    ) -> Result<Attr, FsError> {
        let Caller { uid, gid, .. } = *caller;
        self.change_attr(caller, &Op::Mkdir { parent, name, mode, uid, gid }).await
    }

    pub async fn mknod(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: Name,
        new: NewInode,
    ) -> Result<Attr, FsError> {
        let Caller { uid, gid, .. } = *caller;
        let NewInode { kind, mode, rdev } = new;
        self.change_attr(caller, &Op::Mknod { parent, name, kind, mode, rdev, uid, gid }).await
    }

    pub async fn symlink(
        &self,
        caller: &Caller,
        parent: InodeId,
        name: Name,
        target: Target,
    ) -> Result<Attr, FsError> {
        let Caller { uid, gid, .. } = *caller;
        self.change_attr(caller, &Op::Symlink { parent, name, target, uid, gid }).await
    }

    pub async fn link(
        &self,
        caller: &Caller,
        inode: InodeId,
        parent: InodeId,
        name: Name,
    ) -> Result<Attr, FsError> {
        self.open_files.flush(inode).await;
        self.change_attr(caller, &Op::Link { inode, parent, name }).await
    }

    pub async fn unlink(&self, caller: &Caller, parent: InodeId, name: Name) -> Result<(), FsError> {
        self.change_done(caller, &Op::Unlink { parent, name }).await
    }

    pub async fn rmdir(&self, caller: &Caller, parent: InodeId, name: Name) -> Result<(), FsError> {
        self.change_done(caller, &Op::Rmdir { parent, name }).await
    }

    pub async fn rename(
        &self,
        caller: &Caller,
        (source_parent, source_name): (InodeId, Name),
        (target_parent, target_name): (InodeId, Name),
        mode: RenameMode,
    ) -> Result<(), FsError> {
        let op = Op::Rename { source_parent, source_name, target_parent, target_name, mode };
        self.change_done(caller, &op).await
    }
}
