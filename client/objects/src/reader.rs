//! HEAD, GET and tags.

use crate::objects::Shared;
use crate::record::RECORD_XATTR;
use crate::request::{CALLER, Request, TRIES_MAX, outcome};
use crate::{ByteRange, Condition, Crc, CrcKind, Error, Location, ObjectInfo, ObjectRecord, Reply, Result};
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
    /// Only for a file from a mount, which may be a log that grows.
    pub(crate) passed: Option<Passed>,
}

/// The bytes that a reader has returned.
pub(crate) struct Passed {
    length: u64,
    crc: Crc,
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

impl Passed {
    fn none_of(info: &ObjectInfo) -> Option<Self> {
        info.is_from_mount().then(|| Self { length: 0, crc: Crc::new(CrcKind::Crc64Nvme) })
    }
}

impl Reader {
    pub fn info(&self) -> &ObjectInfo {
        &self.info
    }

    /// Limits the following reads to a range, and returns it.
    pub fn select(&mut self, range: ByteRange) -> Result<Range<u64>> {
        self.range = range.resolve(self.info.size)?;
        self.passed = Passed::none_of(&self.info);
        Ok(self.range.clone())
    }

    /// The next piece. If a mount has done more than append to the file, [`Error::Changed`] takes the place of the last one.
    #[allow(clippy::should_implement_trait, reason = "it is asynchronous")]
    pub fn next(&mut self) -> Reply<'_, Option<Bytes>> {
        Box::pin(self.next_before(u64::MAX))
    }

    /// Like [`Self::next`], but the piece ends at `end` or earlier.
    pub(crate) async fn next_before(&mut self, end: u64) -> Result<Option<Bytes>> {
        let wanted = self.range.start..self.range.end.min(end);
        if wanted.is_empty() {
            return Ok(None);
        }
        let piece = self.read(wanted).await?;
        if let Some(passed) = &mut self.passed {
            passed.length += piece.len() as u64;
            passed.crc.update(&piece);
        }
        self.advance(piece.len() as u64).await?;
        Ok(Some(piece))
    }

    /// At least one byte.
    async fn read(&self, range: Range<u64>) -> Result<Bytes> {
        let Shared { mount, config, .. } = &*self.file.shared;
        let length = (range.end - range.start).min(config.read_bytes as u64) as usize;
        match outcome(mount.read(self.file.handle, range.start, length).boxed().await)? {
            Err(Refusal::Stale) => Err(Error::Changed),
            Ok(piece) if piece.is_empty() => Err(Error::Changed),
            read => Ok(read?),
        }
    }

    /// Reads the returned bytes again. No attribute tells an append from a rewrite to a greater size.
    async fn still_has_passed_bytes(&self) -> Result<bool> {
        let Some(passed) = &self.passed else { return Ok(false) };
        let mut range = self.range.end - passed.length..self.range.end;
        let mut crc = Crc::new(CrcKind::Crc64Nvme);
        while !range.is_empty() {
            let piece = self.read(range.clone()).await?;
            crc.update(&piece);
            range.start += piece.len() as u64;
        }
        Ok(crc.to_bytes() == passed.crc.to_bytes())
    }

    /// Passes bytes that were read or copied. Fails if there were none, or after the last ones if the file has changed.
    pub(crate) async fn advance(&mut self, length: u64) -> Result<()> {
        if length == 0 {
            return Err(Error::Changed);
        }
        if self.range.start + length >= self.range.end {
            let now = outcome(self.file.shared.mount.getattr(&CALLER, self.file.inode).boxed().await)?;
            let Ok(now) = now else { return Err(Error::Changed) };
            let is_whole = self.info.describes(&now)
                || (now.size > self.info.size && self.still_has_passed_bytes().await?);
            if !is_whole {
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
    pub(crate) async fn describe(&self, file: &Attr) -> Result<Option<ObjectInfo>> {
        self.note_inode(file.inode);
        let Ok(value) = self.xattr(file, RECORD_XATTR).await? else { return Ok(None) };
        Ok(Some(ObjectInfo::of_file(file, value.and_then(|value| ObjectRecord::decode(&value)))))
    }

    /// `None` if no regular file has the name.
    pub(crate) async fn describe_name(
        &self,
        parent: InodeId,
        name: Name,
    ) -> Result<Option<(Attr, ObjectInfo)>> {
        for _ in 0..TRIES_MAX {
            let Some(file) = self.find_kind(parent, &name, FileKind::Regular).await? else { return Ok(None) };
            if let Some(info) = self.describe(&file).await? {
                return Ok(Some((file, info)));
            }
        }
        Err(Error::Contended)
    }

    pub(crate) async fn head(&self, location: &Location) -> Result<ObjectInfo> {
        let parent = self.find_directory(&location.directories).await?.ok_or(Error::NoSuchKey)?;
        let (file, info) =
            self.describe_name(parent, location.name.clone()).await?.ok_or(Error::NoSuchKey)?;
        Ok(ObjectInfo { is_encrypted: self.is_encrypted(file.class).await?, ..info })
    }

    pub(crate) async fn get(&self, location: &Location) -> Result<Reader> {
        let parent = self.find_directory(&location.directories).await?.ok_or(Error::NoSuchKey)?;
        self.open(parent, &location.name).await?.ok_or(Error::NoSuchKey)
    }

    /// `None` if no regular file has the name.
    pub(crate) async fn open(&self, parent: InodeId, name: &Name) -> Result<Option<Reader>> {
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
            let Some(mut info) = self.describe(&now).await? else { continue };
            if info.describes(&found)
                || self.find(parent, name).await?.is_some_and(|again| again.inode == inode)
            {
                info.is_encrypted = self.is_encrypted(now.class).await?;
                return Ok(Some(Reader { file, range: 0..info.size, passed: Passed::none_of(&info), info }));
            }
        }
        Err(Error::Contended)
    }

    pub(crate) async fn set_tags(&self, location: &Location, tags: BTreeMap<String, String>) -> Result<()> {
        for _ in 0..TRIES_MAX {
            // Only a reader sees the record, whose other fields must stay.
            let Reader { file, mut info, .. } = self.get(location).await?;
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
    ) -> Result<Result<Option<ExpectedEntry>, Refusal>> {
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
