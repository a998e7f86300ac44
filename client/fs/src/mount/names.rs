//! Lookups by name, by inode number and of a parent directory.

use super::walks::ListedPage;
use super::{FsError, Mount, unexpected_reply};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Attr, Caller, Name, Query, Refusal};

/// How many moves of a directory are followed while its parent is looked up.
const MOVES_MAX: u32 = 8;

impl Mount {
    pub async fn lookup(&self, caller: &Caller, parent: InodeId, name: Name) -> Result<Attr, FsError> {
        let found = self.query_attr(caller, &Query::Lookup { parent, name: name.clone() }).await;
        if let Ok(attr) = &found {
            self.sessions.quota_retries().note_name(attr.inode, parent, &name);
        }
        if let Some(entries) = self.cache().and_then(|cache| cache.take_walked(parent)) {
            let page = ListedPage {
                directory: parent,
                cookie: 0,
                entries: &entries,
                is_end: true,
                by_lookups: true,
            };
            self.on_listed(caller, &page);
        }
        found
    }

    /// Looks up an inode by number, for an exported file handle. An unlinked inode counts as stale: a kernel
    /// that has it open does not look it up.
    pub async fn lookup_inode(&self, caller: &Caller, inode: InodeId) -> Result<Attr, FsError> {
        match self.getattr(caller, inode).await? {
            Attr { links: 0, .. } => Err(FsError::Refused(Refusal::Stale)),
            attr => Ok(attr),
        }
    }

    /// Looks up `..` of a directory. The root is its own parent.
    pub async fn lookup_parent(&self, caller: &Caller, directory: InodeId) -> Result<Attr, FsError> {
        for _ in 0..MOVES_MAX {
            let parent = self.parent_of(caller, directory).await?;
            match self.getattr(caller, parent).await {
                // The directory was moved, and its old parent removed.
                Err(FsError::Refused(Refusal::Stale)) => {}
                found => return found,
            }
        }
        Err(FsError::Refused(Refusal::Stale))
    }

    /// The number of a directory's parent.
    pub(super) async fn parent_of(&self, caller: &Caller, directory: InodeId) -> Result<InodeId, FsError> {
        match self.sessions.query(caller, &Query::Parent { directory }).await? {
            Answer::Parent(parent) => Ok(parent),
            other => Err(unexpected_reply(&other)),
        }
    }
}
