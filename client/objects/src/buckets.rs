//! Buckets are the subdirectories of the mount's root.

use crate::listing::Cursor;
use crate::location::bucket_name;
use crate::pruning::Removal;
use crate::request::{CALLS_MAX, Request};
use crate::tree::NewMode;
use crate::{Error, ListRequest, Reply, Result, UniqueId};
use mooseng_core::namespace::{Attr, DirEntry, FileKind, Op, Refusal};
use mooseng_core::time::WallTime;

/// Max buckets that are listed, as in S3.
const BUCKETS_MAX: usize = 10_000;
/// Max depth to which the removal of a bucket looks for leftovers.
const DEPTH_MAX: usize = 64;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BucketInfo {
    pub name: String,
    /// The mtime, because a directory has no time of birth.
    pub created: WallTime,
}

impl Request {
    pub(crate) async fn list_buckets(&self) -> Result<Vec<BucketInfo>> {
        let root = self.mount().root();
        let mut cursor = Cursor::new(root, String::new());
        let mut buckets = Vec::new();
        while buckets.len() < BUCKETS_MAX {
            let names = self.next_names(&mut cursor, CALLS_MAX).await?;
            if names.is_empty() {
                break;
            }
            for listed in &names {
                if let Some(text) = listed.strip_suffix('/')
                    && let Ok(name) = bucket_name(text)
                    && let Some(bucket) = self.find_kind(root, &name, FileKind::Directory).await?
                {
                    buckets.push(BucketInfo { name: text.to_owned(), created: bucket.mtime });
                }
            }
        }
        buckets.sort_by(|first, second| first.name.cmp(&second.name));
        Ok(buckets)
    }

    pub(crate) async fn create_bucket(&self, bucket: &str) -> Result<()> {
        let root = self.mount().root();
        let name = bucket_name(bucket)?;
        // Clients create a bucket before they use it, also where the export allows no mkdir.
        match self.find(root, &name).await? {
            Some(found) if found.kind == FileKind::Directory => return Err(Error::BucketExists),
            Some(_) => return Err(Error::PathConflict),
            None => {}
        }
        match self.change(NewMode::DIRECTORY.mkdir(root, name)).await? {
            Ok(_) => Ok(()),
            Err(Refusal::Exists) => Err(Error::BucketExists),
            Err(refusal) => Err(refusal.into()),
        }
    }

    pub(crate) async fn head_bucket(&self, bucket: &str) -> Result<()> {
        self.bucket(&bucket_name(bucket)?).await.map(drop)
    }

    pub(crate) async fn delete_bucket(&self, bucket: &str) -> Result<()> {
        let name = bucket_name(bucket)?;
        let first = ListRequest { keys_max: 1, ..ListRequest::default() };
        if !self.list(bucket, &first).await?.objects.is_empty() {
            return Err(Error::BucketNotEmpty);
        }
        let directory = self.bucket(&name).await?;
        let root = self.attributes(self.mount().root()).await?.ok_or(Error::NoSuchBucket)?;
        if self.has_policy(&root, &directory).await? {
            return Err(Error::Forbidden(
                "the bucket has its own class, retention, quota, export or snapshots; ask an operator to remove it",
            ));
        }
        self.clear(directory, 0).await?;
        match self.change(Op::Rmdir { parent: self.mount().root(), name }).await? {
            Ok(_) => Ok(()),
            Err(Refusal::NotEmpty) => Err(Error::BucketNotEmpty),
            Err(Refusal::NotFound | Refusal::NotDirectory) => Err(Error::NoSuchBucket),
            Err(refusal) => Err(refusal.into()),
        }
    }

    /// Removes uploads, temporary files and empty implicit directories. An object that has come meanwhile stays.
    fn clear(&self, directory: Attr, depth: usize) -> Reply<'_, ()> {
        Box::pin(async move {
            let mut next_cookie = Some(0);
            while let Some(cookie) = next_cookie
                && let Some(page) = self.entries(directory.inode, cookie, CALLS_MAX as u32).await?
            {
                for entry in page.entries {
                    self.clear_entry(&directory, entry, depth).await?;
                }
                self.commit_if_long().await?;
                next_cookie = page.next_cookie;
            }
            Ok(())
        })
    }

    async fn clear_entry(&self, parent: &Attr, entry: DirEntry, depth: usize) -> Result<()> {
        match UniqueId::of_temporary(&entry.name) {
            Some(id) if entry.kind == FileKind::Directory => {
                return self.remove_upload(parent.inode, id).await;
            }
            Some(_) => return self.remove_file(parent.inode, entry.name).await,
            None => {}
        }
        if let Some(directory) = self.find_kind(parent.inode, &entry.name, FileKind::Directory).await?
            && depth < DEPTH_MAX
            && self.is_implicit(&directory).await?
        {
            self.clear(directory, depth + 1).await?;
            self.prune_one(parent, &entry.name, &directory, Removal::Unused).await?;
        }
        Ok(())
    }
}
