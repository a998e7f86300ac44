//! Open files: their handles, and what is asked of them by handle.

use super::locks::Lockers;
use super::service::Service;
use super::sharing::LeaseRequest;
use super::{FsError, Handle, Mount, attr};
use crate::Hold;
use crate::file::{FileError, OpenFile};
use bytes::Bytes;
use mooseng_core::env::{Clock, Env};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    Access, Attr, AttrChange, Caller, FileKind, Name, Op, Query, Refusal, without_set_id,
};
use mooseng_core::time::WallTime;
use mooseng_core::{plant, probe};
use std::sync::{Mutex, PoisonError};

/// How often making a file that others make and remove is tried.
const CREATE_TRIES: usize = 16;

/// How often a shared file is read again because another leader leads.
pub(super) const READ_TRIES: u32 = 8;

/// What a file is opened for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct OpenMode {
    pub read: bool,
    pub write: bool,
    pub execute: bool,
    /// Reads leave the access time as it is (O_NOATIME).
    pub keeps_atime: bool,
}

impl OpenMode {
    fn access(self) -> Access {
        let wants = [(self.read, Access::READ), (self.write, Access::WRITE), (self.execute, Access::EXECUTE)];
        let wanted = wants.into_iter().filter(|(wanted, _)| *wanted);
        wanted.fold(Access::default(), |all, (_, access)| all.and(access))
    }
}

/// A file that was opened.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Opened {
    pub handle: Handle,
    /// What the caller has of its bytes is what is there.
    pub keeps_bytes: bool,
    /// Another client may write to the file, so cached pages would not last.
    pub has_other_writer: bool,
}

/// How bytes are written.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WriteMode {
    /// Behind the end of the file, whatever offset is given.
    pub append: bool,
    /// The writer may not keep a set-id bit.
    pub drops_privileges: bool,
    /// The write is committed before it returns (O_SYNC, O_DSYNC).
    pub sync: bool,
}

pub(super) struct File<E: Env> {
    pub(super) mode: OpenMode,
    pub(super) open: OpenFile<E, Service<E>>,
    /// What the leader said of it last when it was opened, or asked whether the contents may be kept.
    pub(super) told: Mutex<Attr>,
    pub(super) asked: Mutex<LeaseRequest>,
    /// As long as it is here, so is the file, with a name or without. Taken out once.
    hold: Mutex<Option<Hold<E>>>,
    pub(super) lockers: Lockers,
}

impl<E: Env> Mount<E> {
    pub async fn open_file(
        &self,
        caller: &Caller,
        inode: InodeId,
        mode: OpenMode,
    ) -> Result<Opened, FsError> {
        let (asked, at) = (self.lease_request(), self.env.clock().wall());
        let (attr, hold) = self.hold(caller, inode, mode).await?;
        let has_other_writer = hold.has_other_writer;
        let handle = self.add_file(&attr, mode, hold, asked)?;
        let keeps_bytes = self.sessions.pages().opened(inode, attr.version);
        // Who has the bytes reads them without asking for them.
        if keeps_bytes && (mode.read || mode.execute) && !mode.keeps_atime {
            self.was_read(attr, at);
        }
        Ok(Opened { handle, keeps_bytes, has_other_writer })
    }

    pub(super) async fn hold(
        &self,
        caller: &Caller,
        inode: InodeId,
        mode: OpenMode,
    ) -> Result<(Attr, Hold<E>), FsError> {
        let learn = |attr: &Attr| self.open_files.learn(attr);
        let (answer, hold) = self.sessions.hold(caller, inode, (mode.access(), mode.write), learn).await?;
        let told = attr(answer)?;
        // Open files take in what the service said, never what is shown here.
        let told = plant!("open-learns-what-is-shown-here", told, {
            let size = self.open_files.size(inode).map_or(told.size, |here| here.max(told.size));
            Attr { size, ..told }
        });
        Ok((told, hold))
    }

    /// Makes a file that is open, mostly from the start. `None`: somebody has removed it before it was.
    async fn make_open(
        &self,
        caller: &Caller,
        op: &Op,
        writes: bool,
    ) -> Result<Option<(Attr, Hold<E>)>, FsError> {
        let (answer, hold) = self.sessions.make_open(caller, op).await?;
        let made = attr(answer)?;
        let held = match hold {
            Some(hold) => return Ok(Some((made, hold))),
            // Who makes a file may do with it what it was opened for, whatever its permissions say.
            None => {
                let mode = OpenMode { write: writes, ..OpenMode::default() };
                self.hold(&Caller::ROOT, made.inode, mode).await
            }
        };
        match held {
            Ok(held) => Ok(Some(held)),
            Err(FsError::Refused(Refusal::Stale)) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// `asked`: from before the leader was told that the file is open.
    fn add_file(
        &self,
        attr: &Attr,
        mode: OpenMode,
        hold: Hold<E>,
        mut asked: LeaseRequest,
    ) -> Result<Handle, FsError> {
        if attr.kind == FileKind::Directory {
            return Err(FsError::Refused(Refusal::IsDirectory));
        }
        let open = self.open_files.open(attr.inode, attr.class, attr.into());
        asked.met_other_writer = hold.has_other_writer;
        let (told, asked, hold) = (Mutex::new(*attr), Mutex::new(asked), Mutex::new(Some(hold)));
        self.files.add(File { mode, open, told, asked, hold, lockers: Lockers::default() })
    }

    /// Makes a file and opens it. `exclusive`: refused if the name is taken; else what has the name is
    /// opened, if its permissions allow that.
    pub async fn create(
        &self,
        caller: &Caller,
        (parent, name): (InodeId, Name),
        permissions: u16,
        mode: OpenMode,
        exclusive: bool,
    ) -> Result<(Attr, Handle), FsError> {
        let Caller { uid, gid, .. } = *caller;
        for _ in 0..CREATE_TRIES {
            let asked = self.lease_request();
            let op = Op::Create { parent, name: name.clone(), mode: permissions, uid, gid };
            match self.make_open(caller, &op, mode.write).await {
                Ok(Some((attr, hold))) => {
                    self.sessions.pages().opened(attr.inode, attr.version);
                    let handle = self.add_file(&attr, mode, hold, asked)?;
                    return Ok((self.as_here(attr), handle));
                }
                Ok(None) => continue,
                // What is gone is the directory: it does not come back.
                Err(FsError::Refused(Refusal::Stale))
                    if plant!("gone-directory-tried-again", false, true) =>
                {
                    continue;
                }
                Err(FsError::Refused(Refusal::Exists)) if !exclusive => {}
                Err(error) => return Err(error),
            }
            match self.lookup(caller, parent, name.clone()).await {
                Ok(attr) => match self.open_file(caller, attr.inode, mode).await {
                    Err(FsError::Refused(Refusal::Stale)) => continue,
                    opened => return Ok((attr, opened?.handle)),
                },
                Err(FsError::Refused(Refusal::NotFound)) => {}
                Err(error) => return Err(error),
            }
        }
        Err(FsError::Io { what: format!("{name:?} was made and removed again and again") })
    }

    /// Up to `length` bytes; fewer only where the file ends.
    pub async fn read(&self, handle: Handle, offset: u64, length: usize) -> Result<Bytes, FsError> {
        let (file, at) = (self.files.get(handle)?, self.env.clock().wall());
        let bytes = self.read_file(&file, offset, length).await?;
        // The read may have waited for longer than its lock lasted.
        self.check_locks(file.open.inode(), &file.lockers)?;
        self.file_was_read(&file, at);
        Ok(bytes)
    }

    /// An open file was read at this time.
    pub(super) fn file_was_read(&self, file: &File<E>, at: WallTime) {
        if !file.mode.keeps_atime {
            let told = *file.told.lock().unwrap_or_else(PoisonError::into_inner);
            self.was_read(told, at);
        }
    }

    async fn read_file(&self, file: &File<E>, offset: u64, length: usize) -> Result<Bytes, FsError> {
        let inode = file.open.inode();
        self.check_locks(inode, &file.lockers)?;
        self.sessions.pages().read_begins(inode);
        let _reading = Reading { mount: self, inode };
        for _ in 1..READ_TRIES {
            if file.open.is_delegated() {
                return Ok(file.open.read(offset, length).await?);
            }
            self.prepare_access(file).await?;
            let standing = self.sessions.standing();
            let read = file.open.read(offset, length).await;
            // A leader that did not know that the file is open here may have delegated it to another client, whose
            // data it does not have.
            if self.sessions.standing() == standing {
                return Ok(read?);
            }
            probe!("a shared file is read again after a change of leader");
        }
        Ok(file.open.read(offset, length).await?)
    }

    /// Takes bytes in. Returns where they are in the file.
    pub async fn write(
        &self,
        handle: Handle,
        offset: u64,
        bytes: &[u8],
        mode: WriteMode,
    ) -> Result<u64, FsError> {
        let file = self.files.get(handle)?;
        if !file.mode.write {
            return Err(FsError::BadHandle);
        }
        self.prepare_access(&file).await?;
        self.check_locks(file.open.inode(), &file.lockers)?;
        let offset = match mode.append {
            true => file.open.append(bytes, mode.drops_privileges).await?,
            false => file.open.write_as(offset, bytes, mode.drops_privileges).await.map(|()| offset)?,
        };
        if mode.sync {
            self.kept(&file, file.open.fsync().await)?;
        }
        Ok(offset)
    }

    /// Set-id bits fall when anybody but root has changed the contents.
    pub(super) async fn drop_privileges(&self, inode: InodeId) -> Result<(), FsError> {
        let held = self.ask_attr(&Caller::ROOT, &Query::GetAttr { inode }).await?.mode;
        let kept = without_set_id(held);
        if kept != held {
            let change = AttrChange { mode: Some(kept), ..AttrChange::default() };
            self.change_attr(&Caller::ROOT, &Op::SetAttr { inode, change }).await?;
        }
        Ok(())
    }

    /// Waits until what was written is on its servers; as close(2) wants it.
    pub async fn flush(&self, handle: Handle) -> Result<(), FsError> {
        let file = self.files.get(handle)?;
        // Nobody waits at close for what others write.
        if file.mode.write { self.kept(&file, file.open.flush().await) } else { Ok(()) }
    }

    /// What was to be kept was, or what is cached of it elsewhere is not what is there.
    fn kept(&self, file: &File<E>, kept: Result<(), FileError>) -> Result<(), FsError> {
        if kept.is_err() {
            self.sessions.pages().doubt(file.open.inode());
        }
        Ok(kept?)
    }

    pub async fn fsync(&self, handle: Handle) -> Result<(), FsError> {
        let file = self.files.get(handle)?;
        let synced = file.open.fsync().await;
        self.kept(&file, file.open.report_loss().and(synced))
    }

    /// Forgets the handle. What was written through a mapping after the last close goes on its way; nobody
    /// is left to be told how that went.
    pub async fn release(&self, handle: Handle) -> Result<(), FsError> {
        let file = self.files.remove(handle)?;
        let flushed = if file.mode.write { file.open.flush().await } else { Ok(()) };
        let flushed = self.kept(&file, flushed);
        plant!("lock-outlives-its-handle", self.unlock_all(file.open.inode(), &file.lockers).await, ());
        let hold = file.hold.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(hold) = hold {
            self.sessions.let_go(hold).await;
        }
        flushed
    }

    /// Sets the size of a file that is open here, by its name.
    pub(super) async fn resize(&self, caller: &Caller, inode: InodeId, to: u64) -> Result<(), FsError> {
        let attr = attr(self.sessions.ask(caller, &Query::Access { inode, access: Access::WRITE }).await?)?;
        Ok(self.open_files.open(inode, attr.class, (&attr).into()).truncate(to).await?)
    }
}

/// A read on its way.
struct Reading<'a, E: Env> {
    mount: &'a Mount<E>,
    inode: InodeId,
}

impl<E: Env> Drop for Reading<'_, E> {
    fn drop(&mut self) {
        self.mount.sessions.pages().read_ends(self.inode);
    }
}
