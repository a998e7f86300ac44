//! Reads extended attributes.

use super::{FsError, Mount, unexpected_reply};
use bytes::Bytes;
use mooseng_core::env::Env;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Caller, Query, Refusal, XattrName};

impl<E: Env> Mount<E> {
    pub async fn getxattr(&self, caller: &Caller, inode: InodeId, name: XattrName) -> Result<Bytes, FsError> {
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

/// Parses the name of an attribute to read or remove. Fails locally for names that cannot exist, because the
/// kernel queries `security.capability` constantly.
pub fn xattr_lookup_name(name: &[u8]) -> Result<XattrName, FsError> {
    if name == b"security.capability" {
        return Err(FsError::Refused(Refusal::NoAttribute));
    }
    Ok(XattrName::new(Bytes::copy_from_slice(name))?)
}
