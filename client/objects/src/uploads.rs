//! Multipart uploads. Each is a directory `.s3-ID` beside its target, with a file for each part. So the parts inherit the
//! target's class, and count for its quotas.
//!
//! An upload exists while its directory has a record. One change sets that, and one empties it.

use crate::listing::Cursor;
use crate::pruning::Removal;
use crate::record::RECORD_XATTR;
use crate::request::{CALLS_MAX, Request};
use crate::scan::{PAGE_ITEMS_MAX, successor};
use crate::tree::NewMode;
use crate::writer::Target;
use crate::{
    Condition, Error, Etag, Location, Metadata, ObjectInfo, Parts, Reply, Result, UniqueId, UploadRecord,
    Writer,
};
use futures::FutureExt;
use futures::future::join_all;
use mooseng_core::export::Operation;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Attr, AttrChange, DirEntry, FileKind, Name, Op, Refusal};
use std::collections::BTreeMap;

const PARTS_MAX: u16 = 10_000;
/// Only the owner of an upload may see or change its parts.
const PRIVATE: NewMode = NewMode { mode: 0o700, umasked: 0 };

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Completion {
    pub parts: Vec<(u16, Etag)>,
    /// The MD5 of the parts' digests.
    pub digest: [u8; 16],
    /// They are added to those of the upload.
    pub headers: BTreeMap<String, String>,
    pub condition: Condition,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PartPage {
    pub parts: Vec<(u16, ObjectInfo)>,
    pub is_truncated: bool,
}

pub(crate) struct Upload {
    id: UniqueId,
    directory: InodeId,
    pub(crate) record: UploadRecord,
}

/// These names sort like their numbers.
fn part_text(number: u16) -> String {
    format!("{number:05}")
}

fn part_name(number: u16) -> Name {
    Name::new(part_text(number)).expect("digits are a name")
}

impl Request {
    pub(crate) async fn create_upload(&self, location: &Location, metadata: Metadata) -> Result<String> {
        let may_free = self.may(Operation::Unlink) || self.may(Operation::Truncate);
        if !(self.may(Operation::Read) && self.may(Operation::Readdir) && may_free) {
            return Err(Error::Forbidden(
                "the export denies joining or freeing parts; send the object with one PUT",
            ));
        }
        let record = UploadRecord { key: location.key().to_owned(), metadata }.encode()?;
        self.create_beside(location, |parent| self.make_upload(parent, record.clone()).boxed()).await
    }

    /// `None` if a directory is gone.
    async fn make_upload(&self, parent: InodeId, record: Vec<u8>) -> Result<Option<String>> {
        let id = self.shared.new_id();
        let recorded = match self.change(PRIVATE.mkdir(parent, id.temporary_name())).await? {
            Ok(Answer::Attr(made)) => self.set_xattr(made.inode, RECORD_XATTR, record).await?,
            Ok(_) | Err(Refusal::Stale | Refusal::NotFound) => return Ok(None),
            Err(refusal) => return Err(refusal.into()),
        };
        match recorded {
            Ok(_) => Ok(Some(id.to_string())),
            Err(Refusal::Stale) => Ok(None),
            Err(refusal) => {
                self.remove_directory(parent, id.temporary_name()).await?;
                Err(refusal.into())
            }
        }
    }

    pub(crate) async fn upload_metadata(&self, location: &Location, id: &str) -> Result<Metadata> {
        Ok(self.upload(location, id).await?.record.metadata)
    }

    pub(crate) async fn put_part(&self, location: &Location, id: &str, number: u16) -> Result<Writer> {
        if !(1..=PARTS_MAX).contains(&number) {
            return Err(Error::InvalidArgument("the number of a part is between 1 and 10,000"));
        }
        let upload = self.upload(location, id).await?;
        self.create(upload.directory, Target::Part(part_name(number))).await?.ok_or(Error::NoSuchUpload)
    }

    pub(crate) async fn list_parts(
        &self,
        location: &Location,
        id: &str,
        after: u16,
        max: usize,
    ) -> Result<PartPage> {
        let directory = self.upload(location, id).await?.directory;
        let max = max.min(PAGE_ITEMS_MAX);
        let mut cursor = Cursor::new(directory, successor(&part_text(after)));
        let mut parts = Vec::new();
        while parts.len() <= max {
            let names = self.next_names(&mut cursor, CALLS_MAX).await?;
            if names.is_empty() {
                break;
            }
            let numbers: Vec<u16> = names.iter().filter_map(|name| name.parse().ok()).collect();
            let calls = numbers.iter().map(|number| self.describe_name(directory, part_name(*number)));
            let infos = join_all(Vec::from_iter(calls)).await;
            for (number, info) in numbers.into_iter().zip(infos) {
                parts.extend(info?.map(|(_, info)| (number, info)));
            }
        }
        let is_truncated = parts.len() > max;
        parts.truncate(max);
        Ok(PartPage { parts, is_truncated })
    }

    pub(crate) async fn complete_upload(
        &self,
        location: &Location,
        id: &str,
        completion: Completion,
    ) -> Result<ObjectInfo> {
        if !(1..=usize::from(PARTS_MAX)).contains(&completion.parts.len()) {
            return Err(Error::InvalidArgument("an upload has between 1 and 10,000 parts"));
        }
        let etag = Etag { digest: completion.digest, parts: completion.parts.len() as u16 };
        // The client may have missed the reply to an earlier attempt, which may even be in progress.
        let info = match self.find_completed(location, id, etag).await? {
            Some(info) => info,
            None => match self.assemble(location, id, completion, etag).boxed().await {
                Err(error) if !error.is_uncertain() => {
                    self.find_completed(location, id, etag).await?.ok_or(error)?
                }
                assembled => assembled?,
            },
        };
        match self.end_upload(location, id).await {
            // After a success, no repetition may write the object again.
            Err(error) if error.is_uncertain() => Err(error),
            _ => Ok(info),
        }
    }

    pub(crate) async fn find_completed(
        &self,
        location: &Location,
        id: &str,
        etag: Etag,
    ) -> Result<Option<ObjectInfo>> {
        let info = match self.head(location).await {
            Err(Error::NoSuchKey) => return Ok(None),
            info => info?,
        };
        let is_own =
            info.metadata.parts.as_ref().is_some_and(|parts| UniqueId::parse(id) == Some(parts.upload));
        Ok((is_own && info.etag == etag).then_some(info))
    }

    async fn assemble(
        &self,
        location: &Location,
        id: &str,
        completion: Completion,
        etag: Etag,
    ) -> Result<ObjectInfo> {
        let Completion { parts, headers, condition, .. } = completion;
        let Upload { id, directory, record } = self.upload(location, id).await?;
        if !parts.is_sorted_by(|first, second| first.0 < second.0) {
            return Err(Error::InvalidPartOrder);
        }
        let mut writer = self.put(location).await?;
        let sizes = match self.join(directory, &parts, &mut writer).await {
            Ok(sizes) => sizes,
            Err(error) => {
                if !error.is_uncertain() {
                    writer.abort().await;
                }
                return Err(error);
            }
        };
        let mut metadata = Metadata { parts: Some(Parts::new(id, &sizes)), ..record.metadata };
        metadata.headers.extend(headers);
        writer.finish(Some(etag), metadata, &condition).await
    }

    /// Returns the sizes of the parts.
    async fn join(&self, directory: InodeId, parts: &[(u16, Etag)], writer: &mut Writer) -> Result<Vec<u64>> {
        let mut sizes = Vec::new();
        for (index, (number, etag)) in parts.iter().enumerate() {
            let part = self.open(directory, &part_name(*number)).await?;
            let part = part.filter(|part| part.info().etag == *etag).ok_or(Error::InvalidPart)?;
            if index + 1 < parts.len() && part.info().size < self.shared.config.part_bytes_min {
                return Err(Error::PartTooSmall);
            }
            sizes.push(part.info().size);
            writer.append(part).await?;
            self.commit_if_long().await?;
        }
        Ok(sizes)
    }

    pub(crate) async fn abort_upload(&self, location: &Location, id: &str) -> Result<()> {
        self.upload(location, id).await?;
        self.end_upload(location, id).await?;
        let _ = self.prune(&location.directories, Removal::Unused).await;
        Ok(())
    }

    /// Where the upload with this ID would be.
    async fn place_of(&self, location: &Location, id: &str) -> Result<(InodeId, UniqueId)> {
        self.find_directory(&location.directories).await?.zip(UniqueId::parse(id)).ok_or(Error::NoSuchUpload)
    }

    async fn end_upload(&self, location: &Location, id: &str) -> Result<()> {
        let (parent, id) = self.place_of(location, id).await?;
        self.remove_upload(parent, id).await
    }

    /// The upload with this ID, if it is one of this key.
    async fn upload(&self, location: &Location, id: &str) -> Result<Upload> {
        let (parent, id) = self.place_of(location, id).await?;
        let upload = self.find_upload(parent, id).await?;
        upload.filter(|upload| upload.record.key == location.key()).ok_or(Error::NoSuchUpload)
    }

    pub(crate) async fn find_upload(&self, parent: InodeId, id: UniqueId) -> Result<Option<Upload>> {
        if self.has_upload_expired(id) {
            return Ok(None);
        }
        let Some(directory) = self.find_kind(parent, &id.temporary_name(), FileKind::Directory).await? else {
            return Ok(None);
        };
        self.note_inode(directory.inode);
        let Ok(Some(value)) = self.xattr(&directory, RECORD_XATTR).await? else { return Ok(None) };
        Ok(UploadRecord::decode(&value).map(|record| Upload { id, directory: directory.inode, record }))
    }

    pub(crate) fn has_upload_expired(&self, id: UniqueId) -> bool {
        self.shared.clock().has_lasted(id.time, self.shared.config.upload_age)
    }

    /// A user can give this name to a directory that it may not enter, but cannot set the attribute there. So a
    /// directory without it keeps its files.
    pub(crate) fn remove_upload(&self, parent: InodeId, id: UniqueId) -> Reply<'_, ()> {
        Box::pin(async move {
            let Some(directory) = self.find_kind(parent, &id.temporary_name(), FileKind::Directory).await?
            else {
                return Ok(());
            };
            if let Ok(Some(record)) = self.xattr(&directory, RECORD_XATTR).await? {
                if !record.is_empty() {
                    match self.set_xattr(directory.inode, RECORD_XATTR, Vec::new()).await? {
                        Ok(_) | Err(Refusal::Stale) => {}
                        Err(refusal) => return Err(refusal.into()),
                    }
                }
                self.remove_parts(&directory).await?;
            }
            if self.may(Operation::Rmdir) {
                self.remove_directory(parent, id.temporary_name()).await?;
            }
            Ok(())
        })
    }

    async fn remove_parts(&self, directory: &Attr) -> Result<()> {
        let mut next_cookie = Some(0);
        while let Some(cookie) = next_cookie
            && let Some(page) = self.entries(directory.inode, cookie, CALLS_MAX as u32).await?
        {
            let calls =
                Vec::from_iter(page.entries.into_iter().map(|entry| self.remove_part(directory, entry)));
            join_all(calls).await.into_iter().collect::<Result<()>>()?;
            self.commit_if_long().await?;
            next_cookie = page.next_cookie;
        }
        Ok(())
    }

    /// Empties a part first, so that the trash does not keep its bytes. A file that is still being written keeps them:
    /// its writer would go on behind a hole. So does a file that the upload's owner has only moved there.
    ///
    /// A user who may write to another's directory can make it look like an upload. So other names stay.
    async fn remove_part(&self, directory: &Attr, entry: DirEntry) -> Result<()> {
        let text = entry.name.as_bytes();
        let is_part = text.len() == part_text(1).len() && text.iter().all(u8::is_ascii_digit);
        if !is_part && UniqueId::of_temporary(&entry.name).is_none() {
            return Ok(());
        }
        if is_part
            && directory.mode & 0o022 == 0
            && self.may(Operation::Truncate)
            && let Some(part) = self.find_kind(directory.inode, &entry.name, FileKind::Regular).await?
            && part.links == 1
            && part.uid == directory.uid
            && part.size > 0
        {
            let change = AttrChange { size: Some(0), ..AttrChange::default() };
            let _ = self.change(Op::SetAttr { inode: part.inode, change }).await?;
        }
        if self.may(Operation::Unlink) {
            self.remove_file(directory.inode, entry.name).await?;
        }
        Ok(())
    }
}
