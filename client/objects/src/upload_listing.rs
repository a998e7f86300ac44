//! Lists uploads by a walk through the directories that the prefix allows.

use crate::location::{KEY_BYTES_MAX, bucket_name, directories_of, is_reserved, split_path};
use crate::pruning::Removal;
use crate::request::Request;
use crate::scan::PAGE_ITEMS_MAX;
use crate::{Error, Result, UniqueId};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::FileKind;
use mooseng_core::time::WallTime;
use std::collections::BTreeSet;

/// Entries per query.
const READ_ENTRIES: u32 = 1_000;
/// Max subdirectories that the walk remembers on each level.
const CHILDREN_MAX: usize = 16;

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

/// A directory that is still to read, from a cookie on.
struct Unread {
    directory: InodeId,
    path: String,
    cookie: u64,
}

impl Request {
    pub(crate) async fn list_uploads(
        &self,
        bucket: &str,
        prefix: &str,
        after_key: &str,
        after_id: Option<&str>,
        max: usize,
    ) -> Result<UploadPage> {
        self.bucket(&bucket_name(bucket)?).await?;
        let path = split_path(prefix).0.to_owned();
        // No key has a prefix that is no path.
        let Ok(directories) = directories_of(bucket, &path) else { return Ok(UploadPage::default()) };
        let Some(top) = self.find_directory(&directories).await? else { return Ok(UploadPage::default()) };
        let max = max.min(PAGE_ITEMS_MAX);
        let mut first = BTreeSet::new();
        let mut unread = vec![Unread { directory: top, path, cookie: 0 }];
        while let Some(place) = unread.pop() {
            let ids = match self.read_some(&place, prefix, &mut unread).await {
                Err(Error::AccessDenied) if place.directory != top => continue,
                ids => ids?,
            };
            for id in ids {
                let info = match self.upload_info(bucket, &place, id).await {
                    Ok(None) | Err(Error::AccessDenied) => continue,
                    Ok(Some(info)) => info,
                    Err(error) => return Err(error),
                };
                let is_later = info.key.as_str() > after_key
                    || (info.key == after_key && after_id.is_some_and(|after| info.id.as_str() > after));
                if is_later && info.key.starts_with(prefix) {
                    first.insert(info);
                }
                if first.len() > max + 1 {
                    first.pop_last();
                }
            }
            self.commit_if_long().await?;
        }
        let is_truncated = first.len() > max;
        Ok(UploadPage { uploads: first.into_iter().take(max).collect(), is_truncated })
    }

    /// Returns the uploads among the next entries. Adds the rest of the directory and its subdirectories to `unread`.
    async fn read_some(
        &self,
        place: &Unread,
        prefix: &str,
        unread: &mut Vec<Unread>,
    ) -> Result<Vec<UniqueId>> {
        self.note_inode(place.directory);
        let Some(page) = self.entries(place.directory, place.cookie, READ_ENTRIES).await? else {
            return Ok(Vec::new());
        };
        let mut next_cookie = page.next_cookie;
        let mut ids = Vec::new();
        let mut children = Vec::new();
        for entry in page.entries.iter().filter(|entry| entry.kind == FileKind::Directory) {
            ids.extend(UniqueId::of_temporary(&entry.name));
            let Ok(name) = str::from_utf8(entry.name.as_bytes()) else { continue };
            let path = format!("{}{name}/", place.path);
            if !is_reserved(name) && path.starts_with(prefix) && path.len() <= KEY_BYTES_MAX {
                children.push(Unread { directory: entry.inode, path, cookie: 0 });
            }
            if children.len() == CHILDREN_MAX {
                next_cookie = Some(entry.cookie);
                break;
            }
        }
        unread.extend(next_cookie.map(|cookie| Unread { path: place.path.clone(), cookie, ..*place }));
        unread.append(&mut children);
        Ok(ids)
    }

    /// Removes the upload if it has expired. One that a mount has moved away from its key is invisible.
    async fn upload_info(&self, bucket: &str, place: &Unread, id: UniqueId) -> Result<Option<UploadInfo>> {
        if self.has_upload_expired(id) {
            let _ = self.remove_upload(place.directory, id).await;
            let _ = self.prune(&directories_of(bucket, &place.path)?, Removal::Unused).await;
        }
        let key = self.find_upload(place.directory, id).await?.map(|upload| upload.record.key);
        let key = key.filter(|key| split_path(key).0 == place.path);
        Ok(key.map(|key| UploadInfo { key, id: id.to_string(), initiated: id.time }))
    }
}
