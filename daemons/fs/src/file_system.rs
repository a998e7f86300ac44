//! Names and attributes, by path.

use crate::walk::{Entry, retrying};
use crate::{Connection, io_error, process};
use mooseng_client::mount::Mount;
use mooseng_core::namespace::{Attr, AttrChange, Caller, FileKind, Op, RenameMode, Target};
use rustix::io::Errno;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// What new files and directories lack, unless their directory has a default ACL.
pub(crate) const UMASK: u16 = 0o022;

/// The files that a credential can reach. The methods do what their namesakes in `std::fs` do.
///
/// Every path starts at the root of the credential's export, with or without a leading slash. Clones share the session.
#[derive(Clone)]
pub struct FileSystem {
    pub(crate) mount: Arc<Mount>,
    pub(crate) caller: Caller,
    /// Keeps the credential renewed.
    pub(crate) _connection: Option<Connection>,
}

impl FileSystem {
    /// Acts for the user and the groups of this process.
    pub fn new(mount: Arc<Mount>) -> Self {
        Self { mount, caller: process::own_caller(), _connection: None }
    }

    /// The same session, for another user. The export's squashing still applies.
    pub fn acting_for(&self, caller: Caller) -> Self {
        Self { caller, ..self.clone() }
    }

    /// For what has no method here, such as locks, extended attributes and quotas.
    pub fn mount(&self) -> &Arc<Mount> {
        &self.mount
    }

    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Commits all writes, and ends the session of all clones. Also reports the losses of files that were dropped.
    pub async fn close(self) -> io::Result<()> {
        let synced = self.mount.sync().await.and(self.mount.report_loss()).map_err(io_error);
        let closed = self.mount.close().await.map_err(io_error);
        synced.and(closed)
    }

    pub async fn metadata(&self, path: impl AsRef<Path>) -> io::Result<Attr> {
        let path = path.as_ref();
        retrying(|| self.find(path, true)).await
    }

    pub async fn symlink_metadata(&self, path: impl AsRef<Path>) -> io::Result<Attr> {
        let path = path.as_ref();
        retrying(|| self.find(path, false)).await
    }

    pub async fn set_permissions(&self, path: impl AsRef<Path>, mode: u16) -> io::Result<()> {
        self.set_attributes(path, AttrChange { mode: Some(mode), ..AttrChange::default() }).await
    }

    /// Sets the mode, the owner, the size or the times.
    pub async fn set_attributes(&self, path: impl AsRef<Path>, change: AttrChange) -> io::Result<()> {
        let path = path.as_ref();
        retrying(|| async {
            let inode = self.find(path, true).await?.inode;
            self.change(Op::SetAttr { inode, change }).await
        })
        .await
    }

    pub async fn create_dir(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let path = path.as_ref();
        let Caller { uid, gid, .. } = self.caller;
        retrying(|| async {
            let Entry { parent, name } = self.entry(path, Errno::EXIST).await?;
            self.change(Op::Mkdir { parent, name, mode: 0o777 & !UMASK, umasked: UMASK, uid, gid }).await
        })
        .await
    }

    /// Succeeds if another client creates the same directories meanwhile.
    pub async fn create_dir_all(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let mut missing = Vec::new();
        for directory in path.as_ref().ancestors() {
            if directory.as_os_str().is_empty() || self.is_directory(directory).await {
                break;
            }
            match self.ensure_directory(directory).await {
                Ok(()) => break,
                Err(error) if error.kind() == io::ErrorKind::NotFound => missing.push(directory),
                Err(error) => return Err(error),
            }
        }
        while let Some(directory) = missing.pop() {
            self.ensure_directory(directory).await?;
        }
        Ok(())
    }

    async fn ensure_directory(&self, path: &Path) -> io::Result<()> {
        match self.create_dir(path).await {
            Err(error) if !self.is_directory(path).await => Err(error),
            _ => Ok(()),
        }
    }

    async fn is_directory(&self, path: &Path) -> bool {
        self.metadata(path).await.is_ok_and(|found| found.kind == FileKind::Directory)
    }

    pub async fn remove_file(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let path = path.as_ref();
        retrying(|| async { self.unlink(self.entry(path, Errno::ISDIR).await?).await }).await
    }

    pub async fn remove_dir(&self, path: impl AsRef<Path>) -> io::Result<()> {
        let path = path.as_ref();
        retrying(|| async { self.rmdir(self.entry(path, Errno::INVAL).await?).await }).await
    }

    /// Replaces the target atomically.
    pub async fn rename(&self, source: impl AsRef<Path>, target: impl AsRef<Path>) -> io::Result<()> {
        let source = source.as_ref();
        let target = target.as_ref();
        retrying(|| async {
            let source = self.entry(source, Errno::BUSY).await?;
            let target = self.entry(target, Errno::BUSY).await?;
            let op = Op::Rename {
                source_parent: source.parent,
                source_name: source.name,
                target_parent: target.parent,
                target_name: target.name,
                mode: RenameMode::Replace,
                expected: None,
            };
            self.change(op).await
        })
        .await
    }

    pub async fn hard_link(&self, original: impl AsRef<Path>, link: impl AsRef<Path>) -> io::Result<()> {
        let original = original.as_ref();
        let link = link.as_ref();
        retrying(|| async {
            let inode = self.find(original, false).await?.inode;
            let Entry { parent, name } = self.entry(link, Errno::EXIST).await?;
            self.change(Op::Link { inode, parent, name }).await
        })
        .await
    }

    pub async fn symlink(&self, target: impl AsRef<Path>, link: impl AsRef<Path>) -> io::Result<()> {
        let target = Target::new(target.as_ref().as_os_str().as_bytes().to_vec()).map_err(io_error)?;
        let link = link.as_ref();
        let Caller { uid, gid, .. } = self.caller;
        retrying(|| async {
            let Entry { parent, name } = self.entry(link, Errno::EXIST).await?;
            self.change(Op::Symlink { parent, name, target: target.clone(), uid, gid }).await
        })
        .await
    }

    pub async fn read_link(&self, path: impl AsRef<Path>) -> io::Result<PathBuf> {
        let path = path.as_ref();
        let read = retrying(|| async {
            let inode = self.find(path, false).await?.inode;
            self.mount.readlink(&self.caller, inode).await.map_err(io_error)
        });
        Ok(OsStr::from_bytes(read.await?.as_bytes()).into())
    }

    pub(crate) async fn unlink(&self, Entry { parent, name }: Entry) -> io::Result<()> {
        self.change(Op::Unlink { parent, name, expected: None }).await
    }

    pub(crate) async fn rmdir(&self, Entry { parent, name }: Entry) -> io::Result<()> {
        self.change(Op::Rmdir { parent, name }).await
    }

    async fn change(&self, op: Op) -> io::Result<()> {
        self.mount.change(&self.caller, &op).await.map(drop).map_err(io_error)
    }
}
