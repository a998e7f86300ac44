//! Which directories S3 removes. One goes only if it is empty, and a later PUT would make the same one again. So no
//! request drops what an operator or a user has set on a directory.

use crate::request::{CALLER, Request, outcome};
use crate::{Error, Result};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::try_join3;
use mooseng_core::history::{Retention, View};
use mooseng_core::namespace::{AclKind, Answer, Attr, Name, Query, Refusal};

/// The extended attribute of a directory that exists only for the keys in it. It has the hash of its permissions.
const IMPLICIT_XATTR: &str = "user.s3.implicit";

/// Why a request wants a directory gone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Removal {
    /// It may have lost its last key.
    Unused,
    /// A DELETE names it, so a mount may have made it.
    Named,
}

impl Request {
    /// If the export forbids the mark, the directory outlasts its keys.
    pub(crate) async fn mark_implicit(&self, made: &Attr) -> Result<()> {
        if let Ok(hash) = self.hash_permissions(made).await? {
            let _ = self.set_xattr(made.inode, IMPLICIT_XATTR, hash).await?;
        }
        Ok(())
    }

    async fn hash_permissions(&self, directory: &Attr) -> Result<Result<Vec<u8>, Refusal>> {
        let mut hasher = blake3::Hasher::new();
        hasher.update(
            [directory.mode.into(), directory.uid, directory.gid].map(u32::to_be_bytes).as_flattened(),
        );
        for kind in directory.acls.kinds() {
            match outcome(self.mount().acl(directory.inode, kind).boxed().await)? {
                Ok((_, acl)) => hasher.update(&acl.unwrap_or_default()),
                Err(refusal) => return Ok(Err(refusal)),
            };
        }
        Ok(Ok(hasher.finalize().as_bytes()[..8].to_vec()))
    }

    /// Has a PUT made it? A directory that is gone counts, so that it does not stop the removal of its parents.
    pub(crate) async fn is_implicit(&self, directory: &Attr) -> Result<bool> {
        Ok(!matches!(self.xattr(directory, IMPLICIT_XATTR).await?, Ok(None)))
    }

    /// Removes the unused directories at the end of a path. `last` applies to the last name of that.
    pub(crate) async fn prune(&self, directories: &[Name], last: Removal) -> Result<()> {
        let walked = self.walk(directories).await?;
        for depth in (1..walked.len()).rev() {
            let removal = if depth == directories.len() - 1 { last } else { Removal::Unused };
            if !self.prune_one(&walked[depth - 1], &directories[depth], &walked[depth], removal).await? {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether the directory is gone. It looks first, because a refused rmdir would cost the mount its delegation.
    pub(crate) async fn prune_one(
        &self,
        parent: &Attr,
        name: &Name,
        directory: &Attr,
        removal: Removal,
    ) -> Result<bool> {
        let stays = (removal == Removal::Unused && !self.is_implicit(directory).await?)
            || self.entries(directory.inode, 0, 1).await?.is_some_and(|page| !page.entries.is_empty())
            || self.has_own_attributes(parent, directory).boxed().await?
            || self.has_policy(parent, directory).boxed().await?;
        Ok(!stays && self.remove_directory(parent.inode, name.clone()).await?)
    }

    /// Has a mount given it permissions or extended attributes?
    async fn has_own_attributes(&self, parent: &Attr, directory: &Attr) -> Result<bool> {
        let is_usual = match self.xattr(directory, IMPLICIT_XATTR).await? {
            Ok(Some(mark)) => self.hash_permissions(directory).await?.ok().is_none_or(|hash| hash == mark),
            Ok(None) => {
                (directory.mode == parent.mode || directory.mode & 0o755 == 0o755)
                    && self.has_inherited_acls(parent, directory).await?
            }
            Err(_) => return Ok(false),
        };
        let names =
            outcome(self.mount().listxattr(&CALLER, directory.inode).boxed().await)?.unwrap_or_default();
        let is_foreign = |name: &[u8]| name.starts_with(b"user.") && name != IMPLICIT_XATTR.as_bytes();
        Ok(!is_usual || names.split(|byte| *byte == 0).any(is_foreign))
    }

    /// Would a new directory get the same default ACL, and an access ACL of the same length?
    async fn has_inherited_acls(&self, parent: &Attr, directory: &Attr) -> Result<bool> {
        let inherited = self.acl(parent, AclKind::Default).await?;
        let access = self.acl(directory, AclKind::Access).await?;
        Ok(self.acl(directory, AclKind::Default).await? == inherited
            && (access.is_empty() || access.len() == inherited.len()))
    }

    /// Empty if there is none, or if the directory is gone.
    async fn acl(&self, directory: &Attr, kind: AclKind) -> Result<Bytes> {
        if !directory.acls.has(kind) {
            return Ok(Bytes::new());
        }
        let found = outcome(self.mount().acl(directory.inode, kind).boxed().await)?;
        Ok(found.ok().and_then(|(_, acl)| acl).unwrap_or_default())
    }

    /// Has it a class, a retention, a quota, an export or snapshots of its own?
    pub(crate) async fn has_policy(&self, parent: &Attr, directory: &Attr) -> Result<bool> {
        if directory.class != parent.class {
            return Ok(true);
        }
        let is_root = (self.shared.config.is_root)(directory.inode);
        Ok(match try_join3(self.limits(directory), self.limits(parent), is_root).await? {
            (Some(own), Some(above), is_root) => is_root || own.has_quota || own.retention != above.retention,
            _ => false,
        })
    }

    /// `None` if the directory is gone.
    async fn limits(&self, directory: &Attr) -> Result<Option<Limits>> {
        let query = Query::Usage { directory: directory.inode };
        match outcome(self.mount().query_view(&CALLER, View::Live, &query).boxed().await)? {
            Ok(Answer::Usage { quota, retention, .. }) => {
                Ok(Some(Limits { has_quota: quota.is_some(), retention }))
            }
            Ok(other) => Err(Error::Internal(format!("unexpected reply to a query of usage: {other:?}"))),
            Err(Refusal::Stale) => Ok(None),
            Err(refusal) => Err(refusal.into()),
        }
    }
}

struct Limits {
    has_quota: bool,
    retention: Retention,
}
