//! PUT, copies and parts.
//!
//! ```text
//! create .s3-ID -> write -> flush -> set user.s3 -> close -> rename -> commit -> reply
//! ```
//!
//! If the export denies the rename, or the removal of a refused file, the file begins without a name and gets a link.
//! That is slower, and replaces nothing.

use crate::pruning::Removal;
use crate::record::RECORD_XATTR;
use crate::request::{CALLER, Request, TRIES_MAX, outcome};
use crate::tree::{NewMode, error_of_change};
use crate::{Condition, Error, Etag, Location, Metadata, ObjectInfo, ObjectRecord, Reader, Reply, Result};
use futures::FutureExt;
use futures::future::BoxFuture;
use mooseng_client::mount::{AccessMode, HandleId, NewFile, WriteMode};
use mooseng_core::class::FileClass;
use mooseng_core::export::Operation;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{AttrChange, ExpectedEntry, FileKind, Name, NewTime, Op, Refusal, RenameMode};

/// Max bytes of one copy by reference. After a refusal, this many are read and written.
const COPY_BYTES: u64 = 64 << 20;
const MAY_NOT_REPLACE: Error = Error::Forbidden("the name exists, and the export denies its replacement");

/// An object or a part that no reader sees yet. Dropping it discards it.
pub struct Writer {
    request: Request,
    temporary: Temporary,
    size: u64,
    needs_cleanup: bool,
}

#[derive(Clone)]
pub(crate) enum Target {
    Object(Location),
    /// A name beside the temporary file.
    Part(Name),
}

#[derive(Clone)]
struct Temporary {
    parent: InodeId,
    name: Option<Name>,
    inode: InodeId,
    class: FileClass,
    handle: HandleId,
    /// Its rename may have begun, so the inode may be an object.
    is_closed: bool,
    target: Target,
}

impl Request {
    pub(crate) async fn put(&self, location: &Location) -> Result<Writer> {
        self.create_beside(location, |parent| self.create(parent, Target::Object(location.clone())).boxed())
            .await
    }

    /// `None` if the directory is gone.
    pub(crate) async fn create(&self, parent: InodeId, target: Target) -> Result<Option<Writer>> {
        let NewMode { mode: permissions, umasked } = NewMode::FILE;
        let mode = AccessMode { write: true, ..AccessMode::default() };
        let mut name = None;
        let created = if self.may(Operation::Rename) && self.may(Operation::Unlink) {
            let name = name.insert(self.shared.new_id().temporary_name()).clone();
            // The name is unique. An exclusive create would count as a lock file, whose late commit can fence all writers.
            let new = NewFile { parent, name, permissions, umasked, exclusive: false, owner: None };
            self.mount().create(&CALLER, new, mode).boxed().await
        } else {
            let op =
                Op::CreateUnnamed { parent, mode: permissions, umasked, uid: CALLER.uid, gid: CALLER.gid };
            self.mount().create_unnamed(&CALLER, &op, mode).boxed().await
        };
        let (file, handle) = match outcome(created)? {
            Err(Refusal::Stale | Refusal::NotFound) => return Ok(None),
            created => created?,
        };
        let temporary = Temporary {
            parent,
            name,
            inode: file.inode,
            class: file.class,
            handle,
            is_closed: false,
            target,
        };
        Ok(Some(Writer { request: self.continued(), temporary, size: 0, needs_cleanup: true }))
    }
}

impl Writer {
    pub fn size(&self) -> u64 {
        self.size
    }

    pub fn write<'a>(&'a mut self, bytes: &'a [u8]) -> Reply<'a, ()> {
        Box::pin(async move {
            let mount = self.request.mount();
            let handle = self.temporary.handle;
            if !bytes.is_empty() && !mount.write_at_once(handle, self.size, bytes, WriteMode::default()) {
                mount.write(handle, self.size, bytes, WriteMode::default()).boxed().await?;
            }
            self.size += bytes.len() as u64;
            Ok(())
        })
    }

    /// Adds the selected range of an object. The two share their slices where that is possible.
    pub fn append(&mut self, mut source: Reader) -> Reply<'_, ()> {
        Box::pin(async move {
            source.passed = None;
            while !source.range.is_empty() {
                let start = source.range.start;
                let length = (source.range.end - start).min(COPY_BYTES);
                let target = (self.temporary.handle, self.size);
                let copy = self.request.mount().copy_range(&CALLER, (source.handle(), start), target, length);
                match outcome(copy.boxed().await)? {
                    Ok(copied) => {
                        source.advance(copied).await?;
                        self.size += copied;
                    }
                    Err(Refusal::Unsupported | Refusal::CrossesVolumes | Refusal::Stale) => {
                        while let Some(piece) = source.next_before(start + length).await? {
                            self.write(&piece).await?;
                        }
                    }
                    Err(refusal) => return Err(refusal.into()),
                }
            }
            Ok(())
        })
    }

    /// Gives the file its name. If that succeeds, it is durable. Without an ETag, it gets that of any other file.
    pub fn finish(
        mut self,
        etag: Option<Etag>,
        metadata: Metadata,
        condition: &Condition,
    ) -> Reply<'static, ObjectInfo> {
        let condition = condition.clone();
        Box::pin(async move {
            let published = self.publish(etag, metadata, &condition).await;
            let published = self.request.conclude(published).await;
            match &published {
                Ok(_) => self.skip_cleanup(),
                // The reply does not wait for a cluster that has just failed to answer.
                Err(error) if error.is_uncertain() => {}
                Err(_) => self.abort().await,
            }
            published
        })
    }

    /// Like dropping it, but waits for the cleanup.
    pub fn abort(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.temporary.discard(&self.request).await;
            self.skip_cleanup();
        })
    }

    fn skip_cleanup(&mut self) {
        self.needs_cleanup = false;
    }

    async fn publish(
        &mut self,
        etag: Option<Etag>,
        metadata: Metadata,
        condition: &Condition,
    ) -> Result<ObjectInfo> {
        let info = self.close(etag, metadata).await?;
        match &self.temporary.target {
            Target::Object(location) => self.rename_object(location, condition).await?,
            Target::Part(name) => match self.rename(self.temporary.parent, name, None).await? {
                Ok(()) => {}
                Err(Refusal::NotFound | Refusal::Stale) => return Err(Error::NoSuchUpload),
                Err(Refusal::Exists) => return Err(MAY_NOT_REPLACE),
                Err(refusal) => return Err(refusal.into()),
            },
        }
        if self.temporary.name.is_none() {
            // The data are flushed, and the link has taken effect.
            let _ = self.request.mount().release(self.temporary.handle).boxed().await;
        }
        Ok(info)
    }

    async fn close(&mut self, etag: Option<Etag>, metadata: Metadata) -> Result<ObjectInfo> {
        let request = &self.request;
        let Temporary { inode, handle, .. } = self.temporary;
        request.mount().flush(handle).boxed().await?;
        let file = request.attributes(inode).await?.filter(|file| file.size == self.size);
        let file =
            file.ok_or_else(|| Error::Internal("the temporary file was changed or removed".to_owned()))?;
        if file.size == 0 {
            // The leader may correct the predicted time of a create, but not one that is set.
            let change = AttrChange { mtime: Some(NewTime::At(file.mtime)), ..AttrChange::default() };
            let _ = request.change(Op::SetAttr { inode, change }).await?;
        }
        let etag = etag.unwrap_or_else(|| Etag::of_file(&file));
        let is_encrypted = request.is_encrypted(file.class).await?;
        let record =
            ObjectRecord(ObjectInfo { size: file.size, modified: file.mtime, etag, metadata, is_encrypted });
        request.set_xattr(inode, RECORD_XATTR, record.encode()?).await??;
        self.temporary.is_closed = true;
        // Only its handle keeps a file without a name.
        if self.temporary.name.is_some() {
            request.mount().release(handle).boxed().await?;
        }
        Ok(record.0)
    }

    /// Walks the path again, because a mount may have moved a directory during the upload.
    async fn rename_object(&self, location: &Location, condition: &Condition) -> Result<()> {
        let request = &self.request;
        let name = &location.name;
        for _ in 0..TRIES_MAX {
            let Some(parent) = request.make_parent(location).await? else { continue };
            if parent.class != self.temporary.class {
                // The client's next attempt gets the class that the directory has now.
                return Err(Error::Contended);
            }
            let current = request.find(parent.inode, name).await?;
            if let Some(other) = current.filter(|current| current.kind != FileKind::Regular) {
                // A crash can leave an implicit directory without keys.
                if other.kind == FileKind::Directory
                    && request.prune_one(&parent, name, &other, Removal::Unused).await?
                {
                    continue;
                }
                return Err(Error::PathConflict);
            }
            let Ok(expected) = request.expectation(condition, current.as_ref()).await? else { continue };
            if self.temporary.name.is_none() && current.is_some() {
                return Err(MAY_NOT_REPLACE);
            }
            match self.rename(parent.inode, name, expected).await? {
                Ok(()) => return Ok(()),
                // The condition may hold for what has the name now.
                Err(
                    Refusal::Conflict
                    | Refusal::Exists
                    | Refusal::IsDirectory
                    | Refusal::NotFound
                    | Refusal::Stale,
                ) => {}
                Err(refusal) => return Err(error_of_change(refusal, condition)),
            }
        }
        Err(Error::Contended)
    }

    async fn rename(
        &self,
        parent: InodeId,
        name: &Name,
        expected: Option<ExpectedEntry>,
    ) -> Result<Result<(), Refusal>> {
        let op = match self.temporary.name.clone() {
            Some(source_name) => Op::Rename {
                source_parent: self.temporary.parent,
                source_name,
                target_parent: parent,
                target_name: name.clone(),
                mode: RenameMode::Replace,
                expected,
            },
            // In a convergent volume, two links of one name could both succeed.
            None if expected.is_some() && parent.volume().is_some() => {
                return Err(Error::NotImplemented(
                    "in a volume, a condition needs an export that allows rename and unlink",
                ));
            }
            None => Op::Link { inode: self.temporary.inode, parent, name: name.clone() },
        };
        Ok(self.request.change(op).await?.map(drop))
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if self.needs_cleanup {
            let request = self.request.continued();
            let temporary = self.temporary.clone();
            self.request.shared.clean_up(Box::pin(async move { temporary.discard(&request).await }));
        }
    }
}

impl Temporary {
    /// If a step fails, a listing removes the file later.
    async fn discard(&self, request: &Request) {
        let mount = request.mount();
        if !self.is_closed && request.may(Operation::Truncate) {
            // This drops the buffered bytes, and keeps the stored ones out of the trash.
            let empty = AttrChange { size: Some(0), ..AttrChange::default() };
            let _ = mount.setattr(&CALLER, self.inode, Some(self.handle), empty).boxed().await;
        }
        let _ = mount.release(self.handle).boxed().await;
        if let Some(name) = &self.name {
            let _ = request.remove_file(self.parent, name.clone()).await;
        }
        if let Target::Object(location) = &self.target {
            let _ = request.prune(&location.directories, Removal::Unused).await;
        }
    }
}
