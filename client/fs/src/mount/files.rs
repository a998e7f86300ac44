//! Opening files, and operations on file handles.

use super::locks::Lockers;
use super::sharing::LeaseRequest;
use super::sync_pattern::SyncPattern;
use super::{FsError, HandleId, Mount, attr, unexpected_reply};
use crate::Hold;
use crate::file::{FileError, FileService, OpenFile, WriteMode};
use crate::write_behind::Opens;
use bytes::Bytes;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Access, Attr, Caller, FileKind, InodeFlags, Name, Op, Query, Refusal};
use mooseng_core::sync::Mutex;
use mooseng_core::time::WallTime;
use mooseng_core::{plant, probe};

/// Max attempts to create a file that other clients keep creating and removing.
const CREATE_TRIES: usize = 16;

/// Max attempts to read a shared file across leader changes.
pub(super) const READ_TRIES: u32 = 8;

/// The access mode of an open file.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct AccessMode {
    pub read: bool,
    pub write: bool,
    pub execute: bool,
    /// The program opened it with O_APPEND.
    pub append: bool,
    /// Reads leave the access time as it is (O_NOATIME).
    pub keeps_atime: bool,
}

impl AccessMode {
    /// The kernel does not know the flags, so it lets a program clear O_APPEND or map an append-only file.
    pub(super) fn flags_against_overwrite(self) -> InodeFlags {
        if self.append { InodeFlags::APPEND_ONLY } else { InodeFlags::NONE }
    }

    fn access(self) -> Access {
        let wants = [(self.read, Access::READ), (self.write, Access::WRITE), (self.execute, Access::EXECUTE)];
        let wanted = wants.into_iter().filter(|(wanted, _)| *wanted);
        wanted.fold(Access::default(), |all, (_, access)| all.and(access))
    }
}

/// A file that [`Mount::create`] creates.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewFile {
    pub parent: InodeId,
    pub name: Name,
    pub permissions: u16,
    /// See [`Op`].
    pub umasked: u16,
    /// Fail if the name exists (O_EXCL).
    pub exclusive: bool,
    /// `None`: the caller.
    pub owner: Option<NewOwner>,
}

/// The user and group of a new inode.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NewOwner {
    pub uid: u32,
    pub gid: u32,
}

impl NewFile {
    /// A file with the mode 0644, which may exist already.
    pub fn plain(parent: InodeId, name: Name) -> Self {
        Self { parent, name, permissions: 0o644, umasked: 0, exclusive: false, owner: None }
    }
}

/// The result of opening a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OpenResult {
    pub handle: HandleId,
    /// The caller's cached pages of the file are still valid.
    pub keep_cache: bool,
    /// Another client may write to the file, so cached pages would not last.
    pub has_other_writer: bool,
}

pub(super) struct MountFile {
    pub(super) mode: AccessMode,
    pub(super) open: OpenFile,
    /// The leader's attributes as of the open or the last lease request.
    pub(super) committed: Mutex<Attr>,
    pub(super) last_request: Mutex<LeaseRequest>,
    /// Keeps the file alive even if it is unlinked. Taken on release.
    hold: Mutex<Option<Hold>>,
    pub(super) lockers: Lockers,
    sync_pattern: Mutex<SyncPattern>,
}

impl Mount {
    pub async fn open_file(
        &self,
        caller: &Caller,
        inode: InodeId,
        mode: AccessMode,
    ) -> Result<OpenResult, FsError> {
        self.open_files.wait_for_open_ahead(inode).await;
        let (last_request, at) = (self.lease_request(inode), self.env.clock().wall());
        let (attr, hold) = self.hold(caller, inode, (mode.access(), mode.write)).await?;
        if mode.write && !mode.append && attr.flags.contains(InodeFlags::APPEND_ONLY) {
            self.sessions.release(hold).await;
            return Err(FsError::Refused(Refusal::NotPermitted));
        }
        let has_other_writer = hold.has_other_writer || self.sessions.is_forwarding(inode);
        let handle = self.add_file(&attr, mode, hold, last_request)?;
        let keep_cache = self.sessions.pages().opened(inode, attr.version);
        // Reads from the page cache never reach the mount, so count the open as a read.
        if keep_cache && (mode.read || mode.execute) && !mode.keeps_atime {
            self.record_read(attr, at);
        }
        Ok(OpenResult { handle, keep_cache, has_other_writer })
    }

    /// Opens an inode. It exists as long as both the hold and the session do.
    pub(super) async fn hold(
        &self,
        caller: &Caller,
        inode: InodeId,
        (access, writes): (Access, bool),
    ) -> Result<(Attr, Hold), FsError> {
        let on_attr = |attr: &Attr| self.open_files.update(attr);
        if writes && let Some((attr, hold)) = self.sessions.open_locally(caller, inode, access).await? {
            on_attr(&attr);
            return Ok((attr, hold));
        }
        let (answered, hold) = self.sessions.open_inode(caller, inode, (access, writes), on_attr).await?;
        let answer = answered.outcome?;
        let hold = hold.ok_or_else(|| unexpected_reply(&answer))?;
        // Open files must get the service's attributes, never the locally adjusted ones.
        Ok((attr(answer)?, hold))
    }

    /// `last_request` must be taken before the open is sent to the leader.
    fn add_file(
        &self,
        attr: &Attr,
        mode: AccessMode,
        hold: Hold,
        mut last_request: LeaseRequest,
    ) -> Result<HandleId, FsError> {
        if attr.kind == FileKind::Directory {
            return Err(FsError::Refused(Refusal::IsDirectory));
        }
        let open = self.open_files.open(attr.inode, attr.class, attr.into());
        self.open_files.update_flags(attr);
        last_request.met_other_writer = hold.has_other_writer;
        let (committed, last_request, hold) =
            (Mutex::new(*attr), Mutex::new(last_request), Mutex::new(Some(hold)));
        let (lockers, sync_pattern) = (Lockers::default(), Mutex::default());
        self.files.add(MountFile { mode, open, committed, last_request, hold, lockers, sync_pattern })
    }

    /// Creates and opens a file. If the name exists and may do so, opens that file subject to its permissions.
    pub async fn create(
        &self,
        caller: &Caller,
        file: NewFile,
        mode: AccessMode,
    ) -> Result<(Attr, HandleId), FsError> {
        let NewFile { parent, name, permissions, umasked, exclusive, owner } = file;
        let NewOwner { uid, gid } = owner.unwrap_or(NewOwner { uid: caller.uid, gid: caller.gid });
        for _ in 0..CREATE_TRIES {
            let op = Op::Create { parent, name: name.clone(), mode: permissions, umasked, uid, gid };
            let opens = if exclusive { Opens::New } else { Opens::Any };
            match self.create_handle(caller, &op, opens, mode).await {
                Ok(Some(created)) => return Ok(created),
                Ok(None) => continue,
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
        Err(FsError::Io {
            what: format!("cannot create {name:?}: other clients keep creating and removing it"),
        })
    }

    /// Executes an [`Op::CreateUnnamed`], and opens the file. If a reply is lost, the leader may collect the file first.
    pub async fn create_unnamed(
        &self,
        caller: &Caller,
        op: &Op,
        mode: AccessMode,
    ) -> Result<(Attr, HandleId), FsError> {
        for _ in 0..CREATE_TRIES {
            if let Some(created) = self.create_handle(caller, op, Opens::New, mode).await? {
                return Ok(created);
            }
        }
        Err(FsError::Io {
            what: "cannot create an unnamed file: the leader's replies keep getting lost".to_owned(),
        })
    }

    /// Creates and opens a file, usually in one request. `None`: it was removed before it could be opened.
    async fn create_handle(
        &self,
        caller: &Caller,
        op: &Op,
        opens: Opens,
        mode: AccessMode,
    ) -> Result<Option<(Attr, HandleId)>, FsError> {
        let last_request = self.lease_request(op.inodes()[0].ok_or(Refusal::Invalid)?);
        let (outcome, hold) = self.sessions.mutate(caller, op, &[], opens).await?;
        let created = attr(outcome?)?;
        let (attr, hold) = if let Some(hold) = hold {
            (created, hold)
        } else {
            // The creator gets the requested access regardless of the file's permissions.
            // Root passes every check but that of the flags, unless it is squashed.
            let is_root = !self.sessions.is_squashed();
            let access = if mode.write && is_root { Access::WRITE } else { Access::default() };
            match self.hold(&Caller::ROOT, created.inode, (access, mode.write)).await {
                Err(FsError::Refused(Refusal::Stale)) => return Ok(None),
                held => held?,
            }
        };
        self.sessions.pages().opened(attr.inode, attr.version);
        let handle = self.add_file(&attr, mode, hold, last_request)?;
        Ok(Some((self.local_attr(attr), handle)))
    }

    /// Keeps an inode other than a directory beyond its last name, until [`Self::release_inode`]. Needs no permission.
    pub async fn hold_inode(&self, inode: InodeId) -> Result<Hold, FsError> {
        Ok(Box::pin(self.hold(&Caller::ROOT, inode, Default::default())).await?.1)
    }

    /// Does the mount have a lease on an inode that the removal of a name in `parent` leaves in force? The leader
    /// recalls it before it deletes the inode.
    pub fn keeps_lease(&self, parent: InodeId, inode: InodeId) -> bool {
        let cached = self.cache().and_then(|cache| cache.attr(inode));
        self.sessions.is_one_group(parent, inode) && cached.is_some_and(|attr| self.is_leased(&attr))
    }

    pub async fn release_inode(&self, hold: Hold) {
        self.sessions.release(hold).await;
    }

    /// Up to `length` bytes; fewer only where the file ends.
    pub async fn read(&self, handle: HandleId, offset: u64, length: usize) -> Result<Bytes, FsError> {
        let (file, at) = (self.files.get(handle)?, self.env.clock().wall());
        let bytes = self.read_file(&file, offset, length).await?;
        // The read may have waited for longer than its lock lasted.
        plant!("lock-loss-during-read-unnoticed", self.check_locks(file.open.inode(), &file.lockers)?, ());
        self.record_file_read(&file, at);
        Ok(bytes)
    }

    /// Updates the access time, unless the file was opened with O_NOATIME.
    pub(super) fn record_file_read(&self, file: &MountFile, at: WallTime) {
        if !file.mode.keeps_atime {
            let committed = *file.committed.lock();
            self.record_read(committed, at);
        }
    }

    async fn read_file(&self, file: &MountFile, offset: u64, length: usize) -> Result<Bytes, FsError> {
        let inode = file.open.inode();
        self.check_locks(inode, &file.lockers)?;
        let _reading = ReadGuard::new(self, inode);
        for _ in 1..READ_TRIES {
            if file.open.is_delegated() {
                return Ok(file.open.read(offset, length).await?);
            }
            self.prepare_access(file).await?;
            let sharing_epoch = self.sessions.sharing_epoch(inode);
            let read = file.open.read(offset, length).await;
            // A leader that did not know that the file is open here may have delegated it to another client, whose
            // data it does not have.
            if self.sessions.sharing_epoch(inode) == sharing_epoch {
                return Ok(read?);
            }
            probe!("a shared file is read again after a change of leader");
        }
        Ok(file.open.read(offset, length).await?)
    }

    /// Writes bytes and returns the offset at which they were written.
    pub async fn write(
        &self,
        handle: HandleId,
        offset: u64,
        bytes: &[u8],
        mode: WriteMode,
    ) -> Result<u64, FsError> {
        let file = self.files.get(handle)?;
        if !file.mode.write {
            return Err(FsError::BadHandle);
        }
        // A recall waits for mapped pages, and the next lease for that recall.
        if !mode.mapped {
            drop(file.open.pause_writes().await);
            self.prepare_access(&file).await?;
        }
        let forbidding = if mode.append { InodeFlags::NONE } else { file.mode.flags_against_overwrite() };
        self.check_flags(file.open.inode(), forbidding.and(InodeFlags::IMMUTABLE)).await?;
        self.check_locks(file.open.inode(), &file.lockers)?;
        if mode.sync {
            // An earlier loss must not fail a write that is committed.
            self.check_flush(&file, file.open.report_loss())?;
        }
        let accepted = plant!("failed-sync-write-stays-buffered", mode, WriteMode { sync: false, ..mode });
        let offset = match mode.append {
            true => file.open.append(bytes, accepted).await?,
            false => file.open.write_as(offset, bytes, accepted).await.map(|()| offset)?,
        };
        match mode.sync {
            true => plant!("failed-sync-write-stays-buffered", (), file.open.fsync().await?),
            false => self.expect_fsync(&file),
        }
        Ok(offset)
    }

    /// Buffers a write at `offset` under the delegation, if that needs no wait and cannot fail. Otherwise it does
    /// nothing and returns false.
    pub fn write_at_once(&self, handle: HandleId, offset: u64, bytes: &[u8], mode: WriteMode) -> bool {
        let Ok(file) = self.files.get(handle) else { return false };
        let is_written = file.mode.write
            && !(mode.append || mode.sync || mode.mapped || mode.keeps_data)
            && self.open_files.possible_flags(file.open.inode()) == InodeFlags::NONE
            && self.check_locks(file.open.inode(), &file.lockers).is_ok()
            && file.open.write_at_once(offset, bytes, mode);
        if is_written {
            self.expect_fsync(&file);
        }
        is_written
    }

    /// Starts the commit of a write if its handle has synced each of the last ones.
    fn expect_fsync(&self, file: &MountFile) {
        if file.sync_pattern.lock().write(self.sync_streak_min) {
            probe!("a commit starts before its fsync");
            file.open.commit_early();
        }
    }

    /// Refuses a change of an open file that has one of these flags, before the change is buffered or queued.
    pub(super) async fn check_flags(&self, inode: InodeId, forbidding: InodeFlags) -> Result<(), FsError> {
        if self.open_files.possible_flags(inode).refuse_if(forbidding).is_ok() {
            return Ok(());
        }
        // Another mount may have cleared the flags.
        let current = attr(self.sessions.query(&Caller::ROOT, &Query::GetAttr { inode }).await?)?;
        Ok(current.flags.refuse_if(forbidding)?)
    }

    /// Waits until written data are stored on the servers or queued as a local change, for close(2).
    pub async fn flush(&self, handle: HandleId) -> Result<(), FsError> {
        let file = self.files.get(handle)?;
        // Closing a read-only handle does not wait for other handles' writes.
        if file.mode.write { self.check_flush(&file, file.open.flush().await) } else { Ok(()) }
    }

    /// Invalidates the cached pages and size if a flush failed, because they no longer match the file.
    fn check_flush(&self, file: &MountFile, flushed: Result<(), FileError>) -> Result<(), FsError> {
        if flushed.is_err() {
            self.sessions.on_data_dropped(file.open.inode());
        }
        Ok(flushed?)
    }

    pub async fn fsync(&self, handle: HandleId) -> Result<(), FsError> {
        let file = self.files.get(handle)?;
        file.sync_pattern.lock().fsync();
        let synced = file.open.fsync().await;
        let committed = plant!(
            "fsync-skips-queue",
            self.sessions.sync_queue(file.open.inode()).await,
            Ok::<(), crate::ClientError>(())
        );
        file.open.note_fsync();
        self.check_flush(&file, file.open.report_loss().and(synced))?;
        Ok(committed?)
    }

    /// Releases the handle. Flushes data written through a mapping after the last close; no program can see
    /// errors from that.
    pub async fn release(&self, handle: HandleId) -> Result<(), FsError> {
        let file = self.files.remove(handle)?;
        let flushed = if file.mode.write { file.open.flush().await } else { Ok(()) };
        let flushed = self.check_flush(&file, flushed);
        self.unlock_all(file.open.inode(), &file.lockers).await;
        let hold = file.hold.lock().take();
        if let Some(hold) = hold {
            self.sessions.release(hold).await;
        }
        flushed
    }

    /// Truncates by path a file that is also open on this mount.
    pub(super) async fn resize(&self, caller: &Caller, inode: InodeId, to: u64) -> Result<(), FsError> {
        let access = plant!("open-file-truncated-by-all", Access::WRITE, Access::default());
        let attr = attr(self.sessions.query(caller, &Query::Access { inode, access }).await?)?;
        Ok(self.open_files.open(inode, attr.class, (&attr).into()).truncate(caller, to).await?)
    }
}

/// Tracks a read in flight.
pub(super) struct ReadGuard<'a> {
    mount: &'a Mount,
    inode: InodeId,
}

impl<'a> ReadGuard<'a> {
    pub(super) fn new(mount: &'a Mount, inode: InodeId) -> Self {
        mount.sessions.pages().read_begins(inode);
        Self { mount, inode }
    }
}

impl Drop for ReadGuard<'_> {
    fn drop(&mut self) {
        self.mount.sessions.pages().read_ends(self.inode);
    }
}
