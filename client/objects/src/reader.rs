//! HEAD, GET and tags.

use crate::objects::Shared;
use crate::record::RECORD_XATTR;
use crate::request::{CALLER, Request, TRIES_MAX, outcome};
use crate::{ByteRange, Condition, Error, Location, ObjectInfo, ObjectRecord, Reply};
use bytes::Bytes;
use futures::FutureExt;
use mooseng_client::mount::{AccessMode, HandleId};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Attr, ExpectedEntry, FileKind, Name, Refusal};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

/// An open object. It keeps its contents if a PUT or a DELETE takes its name.
pub struct Reader {
    file: OpenFile,
    info: ObjectInfo,
    /// The bytes that are still to read.
    pub(crate) range: Range<u64>,
}

/// Releases its handle when it is dropped.
struct OpenFile {
    shared: Arc<Shared>,
    inode: InodeId,
    handle: HandleId,
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        let mount = self.shared.mount.clone();
        let handle = self.handle;
        self.shared.clean_up(Box::pin(async move { drop(mount.release(handle).await) }));
    }
}

impl Reader {
    pub fn info(&self) -> &ObjectInfo {
        &self.info
    }

    /// Limits the following reads to a range, and returns it.
    pub fn select(&mut self, range: ByteRange) -> Result<Range<u64>, Error> {
        self.range = range.resolve(self.info.size)?;
        Ok(self.range.clone())
    }

    /// The next piece. If a mount has written to the file, [`Error::Changed`] takes the place of the last one.
    #[allow(clippy::should_implement_trait, reason = "it is asynchronous")]
    pub fn next(&mut self) -> Reply<'_, Option<Bytes>> {
        Box::pin(self.next_before(u64::MAX))
    }

    /// Like [`Self::next`], but the piece ends at `end` or earlier.
    pub(crate) async fn next_before(&mut self, end: u64) -> Result<Option<Bytes>, Error> {
        let Shared { mount, config, .. } = &*self.file.shared;
        let length = self.range.end.min(end).saturating_sub(self.range.start).min(config.read_bytes as u64);
        if length == 0 {
            return Ok(None);
        }
        let piece =
            match outcome(mount.read(self.file.handle, self.range.start, length as usize).boxed().await)? {
                Err(Refusal::Stale) => return Err(Error::Changed),
                read => read?,
            };
        self.advance(piece.len() as u64).await?;
        Ok(Some(piece))
    }

    /// Passes bytes that were read or copied. Fails if there were none, or after the last ones if the file has changed.
    pub(crate) async fn advance(&mut self, length: u64) -> Result<(), Error> {
        if length == 0 {
            return Err(Error::Changed);
        }
        if self.range.start + length >= self.range.end {
            let now = outcome(self.file.shared.mount.getattr(&CALLER, self.file.inode).boxed().await)?;
            if !now.is_ok_and(|now| self.info.describes(&now)) {
                return Err(Error::Changed);
            }
        }
        self.range.start += length;
        Ok(())
    }

    pub(crate) fn handle(&self) -> HandleId {
        self.file.handle
    }
}

impl Request {
    /// `None` if the file is gone, so that its name may have another one.
    pub(crate) async fn describe(&self, file: &Attr) -> Result<Option<ObjectInfo>, Error> {
        self.note_inode(file.inode);
        let Ok(value) = self.xattr(file, RECORD_XATTR).await? else { return Ok(None) };
        Ok(Some(ObjectInfo::of_file(file, value.and_then(|value| ObjectRecord::decode(&value)))))
    }

    /// `None` if no regular file has the name.
    pub(crate) async fn describe_name(
        &self,
        parent: InodeId,
        name: Name,
    ) -> Result<Option<ObjectInfo>, Error> {
        for _ in 0..TRIES_MAX {
            let Some(file) = self.find_kind(parent, &name, FileKind::Regular).await? else { return Ok(None) };
            if let Some(info) = self.describe(&file).await? {
                return Ok(Some(info));
            }
        }
        Err(Error::Contended)
    }

    pub(crate) async fn head(&self, location: &Location) -> Result<ObjectInfo, Error> {
        let parent = self.find_directory(&location.directories).await?.ok_or(Error::NoSuchKey)?;
        self.describe_name(parent, location.name.clone()).await?.ok_or(Error::NoSuchKey)
    }

    pub(crate) async fn get(&self, location: &Location) -> Result<Reader, Error> {
        let parent = self.find_directory(&location.directories).await?.ok_or(Error::NoSuchKey)?;
        self.open(parent, &location.name).await?.ok_or(Error::NoSuchKey)
    }

    /// `None` if no regular file has the name.
    pub(crate) async fn open(&self, parent: InodeId, name: &Name) -> Result<Option<Reader>, Error> {
        let mode = AccessMode { read: true, ..AccessMode::default() };
        for _ in 0..TRIES_MAX {
            let Some(found) = self.find_kind(parent, name, FileKind::Regular).await? else { return Ok(None) };
            let inode = found.inode;
            let handle = match outcome(self.mount().open_file(&CALLER, inode, mode).boxed().await)? {
                Err(Refusal::Stale) => continue,
                opened => opened?.handle,
            };
            let file = OpenFile { shared: self.shared.clone(), inode, handle };
            // The open has made other mounts commit their writes. Those may have come after the file lost this name.
            let Some(now) = self.attributes(inode).await? else { continue };
            if let Some(info) = self.describe(&now).await?.filter(|info| info.describes(&found)) {
                return Ok(Some(Reader { file, range: 0..info.size, info }));
            }
        }
        Err(Error::Contended)
    }

    pub(crate) async fn set_tags(
        &self,
        location: &Location,
        tags: BTreeMap<String, String>,
    ) -> Result<(), Error> {
        for _ in 0..TRIES_MAX {
            let file = self.find_object(location).await?.ok_or(Error::NoSuchKey)?.file;
            let Some(mut info) = self.describe(&file).await? else { continue };
            info.metadata.tags = tags.clone();
            match self.set_xattr(file.inode, RECORD_XATTR, ObjectRecord(info).encode()?).await? {
                Ok(_) => return Ok(()),
                Err(Refusal::Stale) => {}
                Err(refusal) => return Err(refusal.into()),
            }
        }
        Err(Error::Contended)
    }

    /// Checks a condition against the file of a key, and returns what `apply` must still find there. After a refusal,
    /// the file is gone, and the caller looks again.
    pub(crate) async fn expectation(
        &self,
        condition: &Condition,
        current: Option<&Attr>,
    ) -> Result<Result<Option<ExpectedEntry>, Refusal>, Error> {
        match (condition, current) {
            (Condition::None, _) => Ok(Ok(None)),
            (Condition::Absent, None) => Ok(Ok(Some(ExpectedEntry::Free))),
            (Condition::Absent, Some(_)) => Err(Error::PreconditionFailed),
            (Condition::Matches(_), None) => Err(Error::NoSuchKey),
            (Condition::Matches(header), Some(file)) => match self.describe(file).await? {
                Some(info) if info.etag.is_in(header) => Ok(Ok(Some(ExpectedEntry::from(file)))),
                Some(_) => Err(Error::PreconditionFailed),
                None => Ok(Err(Refusal::Stale)),
            },
        }
    }
}
