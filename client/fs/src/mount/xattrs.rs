//! Reads extended attributes and ACLs.

use super::{FsError, Mount, attr, unexpected_reply};
use bytes::Bytes;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{AclKind, Answer, Attr, Caller, Query, Refusal, XattrName};

impl Mount {
    pub async fn getxattr(&self, caller: &Caller, inode: InodeId, name: XattrName) -> Result<Bytes, FsError> {
        match name.acl_kind() {
            Some(kind) => Ok(self.acl(inode, kind).await?.1.ok_or(Refusal::NoAttribute)?),
            None if name == XattrName::file_capabilities() => {
                self.query_xattr(caller, inode, name.clone()).await?;
                // Buffered writes remove them, and the changed program must not run with them before that.
                self.open_files.try_flush(inode).await?;
                self.query_xattr(caller, inode, name).await
            }
            None => self.query_xattr(caller, inode, name).await,
        }
    }

    /// Returns an inode's committed attributes, and the value of its ACL as of then or later. Any user may read an
    /// ACL. If the attributes show that there is none, they suffice.
    pub async fn acl(&self, inode: InodeId, kind: AclKind) -> Result<(Attr, Option<Bytes>), FsError> {
        let committed = attr(self.sessions.query(&Caller::ROOT, &Query::GetAttr { inode }).await?)?;
        if !committed.acls.has(kind) {
            return Ok((committed, None));
        }
        match self.query_xattr(&Caller::ROOT, inode, kind.into()).await {
            Err(FsError::Refused(Refusal::NoAttribute)) => Ok((committed, None)),
            value => Ok((committed, Some(value?))),
        }
    }

    /// Does this mount have a lease on an inode that still has these committed attributes?
    pub fn is_leased(&self, committed: &Attr) -> bool {
        self.cache().is_some_and(|cache| !cache.attr_ttl(committed, self.env.clock().now()).is_zero())
    }

    async fn query_xattr(&self, caller: &Caller, inode: InodeId, name: XattrName) -> Result<Bytes, FsError> {
        match self.sessions.query(caller, &Query::GetXattr { inode, name }).await? {
            Answer::Value(value) => Ok(value),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// Returns the NUL-terminated names, as listxattr(2) does.
    pub async fn listxattr(&self, caller: &Caller, inode: InodeId) -> Result<Bytes, FsError> {
        match self.sessions.query(caller, &Query::ListXattr { inode }).await? {
            Answer::XattrNames(names) => {
                Ok(names.iter().flat_map(|name| [name.as_bytes(), b"\0"].concat()).collect())
            }
            other => Err(unexpected_reply(&other)),
        }
    }
}
