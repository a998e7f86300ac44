//! Multipart uploads. Each is a directory `.s3/ID` of its bucket, with a file for each part.
//!
//! An upload exists while its directory has a record. So one change begins it, and one ends it.

use crate::listing::Cursor;
use crate::location::{UPLOADS, bucket_name, fixed_name};
use crate::record::RECORD_XATTR;
use crate::request::{CALLER, CALLS_MAX, Request, TRIES_MAX};
use crate::scan::{PAGE_ITEMS_MAX, successor};
use crate::tree::NewMode;
use crate::writer::Target;
use crate::{Condition, Error, Etag, Location, Metadata, ObjectInfo, Reply, UniqueId, UploadRecord, Writer};
use futures::future::join_all;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    Answer, Attr, AttrChange, DirEntry, FileKind, Name, Op, Refusal, SET_GID, SET_UID,
};
use mooseng_core::time::WallTime;
use std::collections::{BTreeMap, BTreeSet};

const PARTS_MAX: u16 = 10_000;
/// How many other uploads a new one checks for their expiry.
const EXPIRY_CHECKS: u32 = 16;
/// The permissions of the target directory do not protect parts, so only their owner may enter.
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

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct UploadPage {
    pub uploads: Vec<UploadInfo>,
    pub is_truncated: bool,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct UploadInfo {
    pub key: String,
    pub id: String,
    pub initiated: WallTime,
}

struct Upload {
    /// The bucket's `.s3`.
    parent: InodeId,
    id: UniqueId,
    directory: InodeId,
    record: UploadRecord,
}

/// These names sort like their numbers.
fn part_text(number: u16) -> String {
    format!("{number:05}")
}

fn part_name(number: u16) -> Name {
    Name::new(part_text(number)).expect("digits are a name")
}

impl Request {
    pub(crate) async fn create_upload(
        &self,
        location: &Location,
        metadata: Metadata,
    ) -> Result<String, Error> {
        let record = UploadRecord { key: location.key().to_owned(), metadata }.encode()?;
        for _ in 0..TRIES_MAX {
            let walked = self.walk(&location.directories).await?;
            let bucket = &walked[0];
            let class = walked[walked.len() - 1].class;
            let Some(parent) = self.make_uploads(bucket).await? else { continue };
            let _ = self.expire_some(parent).await;
            let id = self.shared.new_id();
            let made = match self.change(PRIVATE.mkdir(parent, id.name())).await? {
                Ok(Answer::Attr(made)) => made,
                Ok(_) | Err(Refusal::Stale | Refusal::NotFound) => continue,
                Err(refusal) => return Err(refusal.into()),
            };
            if made.class != class {
                self.change(Op::SetClass { inode: made.inode, class }).await??;
            }
            self.set_xattr(made.inode, RECORD_XATTR, record).await??;
            return Ok(id.to_string());
        }
        Err(Error::Contended)
    }

    /// Finds or makes the bucket's `.s3`. Each user who may write to the bucket may begin an upload.
    async fn make_uploads(&self, bucket: &Attr) -> Result<Option<InodeId>, Error> {
        let mode = NewMode { mode: bucket.mode & !(SET_UID | SET_GID), umasked: 0 };
        let Some(inode) = self.make_directory(bucket.inode, &fixed_name(UPLOADS), mode).await? else {
            return Ok(None);
        };
        let is_foreign =
            |made: Attr| made.uid == CALLER.uid && (made.uid, made.gid) != (bucket.uid, bucket.gid);
        if self.attributes(inode).await?.is_some_and(is_foreign) {
            let change = AttrChange { uid: Some(bucket.uid), gid: Some(bucket.gid), ..AttrChange::default() };
            let _ = self.change(Op::SetAttr { inode, change }).await?;
        }
        Ok(Some(inode))
    }

    pub(crate) async fn upload_metadata(&self, location: &Location, id: &str) -> Result<Metadata, Error> {
        Ok(self.upload(location, id).await?.record.metadata)
    }

    pub(crate) async fn put_part(&self, location: &Location, id: &str, number: u16) -> Result<Writer, Error> {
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
    ) -> Result<PartPage, Error> {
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
            let mut calls = Vec::new();
            for number in &numbers {
                calls.push(self.describe_name(directory, part_name(*number)));
            }
            let infos = join_all(calls).await;
            for (number, info) in numbers.into_iter().zip(infos) {
                parts.extend(info?.map(|info| (number, info)));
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
    ) -> Result<ObjectInfo, Error> {
        let Completion { parts, digest, headers, condition } = completion;
        let Upload { parent, id, directory, record } = self.upload(location, id).await?;
        if !(1..=usize::from(PARTS_MAX)).contains(&parts.len()) {
            return Err(Error::InvalidArgument("an upload has between 1 and 10,000 parts"));
        }
        if !parts.is_sorted_by(|first, second| first.0 < second.0) {
            return Err(Error::InvalidPartOrder);
        }
        let mut writer = self.put(location).await?;
        if let Err(error) = self.join(directory, &parts, &mut writer).await {
            if !error.is_uncertain() {
                writer.abort().await;
            }
            return Err(error);
        }
        let mut metadata = record.metadata;
        metadata.headers.extend(headers);
        let info =
            writer.finish(Some(Etag { digest, parts: parts.len() as u16 }), metadata, &condition).await?;
        // The object is complete. What this leaves expires.
        let _ = self.remove_upload(parent, id).await;
        Ok(info)
    }

    async fn join(
        &self,
        directory: InodeId,
        parts: &[(u16, Etag)],
        writer: &mut Writer,
    ) -> Result<(), Error> {
        for (index, (number, etag)) in parts.iter().enumerate() {
            let part = self.open(directory, &part_name(*number)).await?;
            let part = part.filter(|part| part.info().etag == *etag).ok_or(Error::InvalidPart)?;
            if index + 1 < parts.len() && part.info().size < self.shared.config.part_bytes_min {
                return Err(Error::PartTooSmall);
            }
            writer.append(part).await?;
            self.commit_if_long().await?;
        }
        Ok(())
    }

    pub(crate) async fn abort_upload(&self, location: &Location, id: &str) -> Result<(), Error> {
        let upload = self.upload(location, id).await?;
        self.remove_upload(upload.parent, upload.id).await
    }

    pub(crate) async fn list_uploads(
        &self,
        bucket: &str,
        prefix: &str,
        after_key: &str,
        after_id: Option<&str>,
        max: usize,
    ) -> Result<UploadPage, Error> {
        let Some(parent) = self.find_uploads(bucket).await? else { return Ok(UploadPage::default()) };
        let max = max.min(PAGE_ITEMS_MAX);
        let mut cursor = Cursor::new(parent, String::new());
        let mut first = BTreeSet::new();
        while let Some(ids) = self.next_ids(&mut cursor).await? {
            for id in ids {
                if self.has_upload_expired(id) {
                    let _ = self.remove_upload(parent, id).await;
                }
                let Some(upload) = self.find_upload(parent, id).await? else { continue };
                let info = UploadInfo { key: upload.record.key, id: id.to_string(), initiated: id.time };
                let is_later = info.key.as_str() > after_key
                    || (info.key == after_key && after_id.is_some_and(|after| info.id.as_str() > after));
                if is_later && info.key.starts_with(prefix) {
                    first.insert(info);
                }
                if first.len() > max + 1 {
                    first.pop_last();
                }
            }
        }
        let is_truncated = first.len() > max;
        Ok(UploadPage { uploads: first.into_iter().take(max).collect(), is_truncated })
    }

    /// `None` at the end.
    async fn next_ids(&self, cursor: &mut Cursor) -> Result<Option<Vec<UniqueId>>, Error> {
        let names = self.next_names(cursor, CALLS_MAX).await?;
        let ids = names.iter().filter_map(|name| UniqueId::parse(name.strip_suffix('/')?)).collect();
        Ok(if names.is_empty() { None } else { Some(ids) })
    }

    async fn find_uploads(&self, bucket: &str) -> Result<Option<InodeId>, Error> {
        self.find_directory(&[bucket_name(bucket)?, fixed_name(UPLOADS)]).await
    }

    /// The upload with this ID, if it is one of this key.
    async fn upload(&self, location: &Location, id: &str) -> Result<Upload, Error> {
        let parent = self.find_uploads(location.bucket()).await?.ok_or(Error::NoSuchUpload)?;
        let upload = self.find_upload(parent, UniqueId::parse(id).ok_or(Error::NoSuchUpload)?).await?;
        upload.filter(|upload| upload.record.key == location.key()).ok_or(Error::NoSuchUpload)
    }

    async fn find_upload(&self, parent: InodeId, id: UniqueId) -> Result<Option<Upload>, Error> {
        if self.has_upload_expired(id) {
            return Ok(None);
        }
        let Some(directory) = self.find_kind(parent, &id.name(), FileKind::Directory).await? else {
            return Ok(None);
        };
        self.note_inode(directory.inode);
        let Ok(Some(value)) = self.xattr(&directory, RECORD_XATTR).await? else { return Ok(None) };
        Ok(UploadRecord::decode(&value).map(|record| Upload {
            parent,
            id,
            directory: directory.inode,
            record,
        }))
    }

    fn has_upload_expired(&self, id: UniqueId) -> bool {
        self.shared.clock().has_lasted(id.time, self.shared.config.upload_age)
    }

    async fn expire_some(&self, parent: InodeId) -> Result<(), Error> {
        let Some(page) = self.entries(parent, 0, EXPIRY_CHECKS).await? else { return Ok(()) };
        for entry in page.entries {
            let id = str::from_utf8(entry.name.as_bytes()).ok().and_then(UniqueId::parse);
            if let Some(id) = id.filter(|id| self.has_upload_expired(*id)) {
                let _ = self.remove_upload(parent, id).await;
            }
        }
        Ok(())
    }

    pub(crate) async fn remove_all_uploads(&self, parent: InodeId) -> Result<(), Error> {
        let mut cursor = Cursor::new(parent, String::new());
        while let Some(ids) = self.next_ids(&mut cursor).await? {
            for id in ids {
                self.remove_upload(parent, id).await?;
            }
        }
        Ok(())
    }

    fn remove_upload(&self, parent: InodeId, id: UniqueId) -> Reply<'_, ()> {
        Box::pin(async move {
            let Some(found) = self.find_kind(parent, &id.name(), FileKind::Directory).await? else {
                return Ok(());
            };
            let directory = found.inode;
            match self.remove_xattr(directory, RECORD_XATTR).await? {
                Ok(_) | Err(Refusal::NoAttribute | Refusal::Stale) => {}
                Err(refusal) => return Err(refusal.into()),
            }
            let mut next_cookie = Some(0);
            while let Some(cookie) = next_cookie
                && let Some(page) = self.entries(directory, cookie, CALLS_MAX as u32).await?
            {
                let mut calls = Vec::new();
                for entry in page.entries {
                    calls.push(self.remove_part(directory, entry));
                }
                join_all(calls).await.into_iter().collect::<Result<(), Error>>()?;
                self.commit_if_long().await?;
                next_cookie = page.next_cookie;
            }
            self.remove_directory(parent, id.name()).await.map(drop)
        })
    }

    /// Empties a part first, so that the trash does not keep its bytes. A file that is still being written keeps them:
    /// its writer would go on behind a hole.
    async fn remove_part(&self, directory: InodeId, entry: DirEntry) -> Result<(), Error> {
        if UniqueId::of_temporary(&entry.name).is_none()
            && let Some(part) = self.find_kind(directory, &entry.name, FileKind::Regular).await?
            && part.links == 1
        {
            let change = AttrChange { size: Some(0), ..AttrChange::default() };
            let _ = self.change(Op::SetAttr { inode: part.inode, change }).await?;
        }
        self.remove_file(directory, entry.name).await
    }
}
