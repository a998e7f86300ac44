//! Extended attributes: names, namespaces and size limits.

use super::{AclKind, Refusal};
use bytes::Bytes;
use std::fmt;

/// Max name length, as in Linux.
pub const XATTR_NAME_BYTES_MAX: usize = 255;
/// Max value length.
pub const XATTR_VALUE_BYTES_MAX: usize = 64 << 10;
/// Max total size per inode, counting values and NUL-terminated names.
pub const XATTR_BYTES_MAX: usize = 128 << 10;

const ACCESS_ACL: &[u8] = b"system.posix_acl_access";
const DEFAULT_ACL: &[u8] = b"system.posix_acl_default";

/// An attribute's namespace, which determines its access rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum XattrNamespace {
    /// Only on regular files and directories. Follows their permission bits.
    User,
    /// Visible only to root.
    Trusted,
    /// Readable by all users, writable by root.
    Security,
    /// Has only the two ACLs. Readable by all users, writable by the owner.
    System,
}

/// An extended attribute name: a supported namespace prefix and a non-empty suffix.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct XattrName(Bytes);

impl XattrName {
    /// A program's capabilities, as setcap(8) sets them. A change of its contents or its owner removes them.
    pub fn file_capabilities() -> Self {
        Self(Bytes::from_static(b"security.capability"))
    }

    /// Validates a name. Fails with [`Refusal::Unsupported`] for attributes whose semantics are not
    /// implemented.
    pub fn new(name: impl Into<Bytes>) -> Result<Self, Refusal> {
        let name = name.into();
        if name.len() > XATTR_NAME_BYTES_MAX {
            return Err(Refusal::NameTooLong);
        }
        let (_, prefix) = space(&name).ok_or(Refusal::Unsupported)?;
        if name.len() == prefix || name.contains(&0) { Err(Refusal::Invalid) } else { Ok(Self(name)) }
    }

    /// The ACL that this name stands for.
    pub fn acl_kind(&self) -> Option<AclKind> {
        match self.as_bytes() {
            ACCESS_ACL => Some(AclKind::Access),
            DEFAULT_ACL => Some(AclKind::Default),
            _ => None,
        }
    }

    pub fn space(&self) -> XattrNamespace {
        space(&self.0).map_or(XattrNamespace::Trusted, |(space, _)| space)
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn into_bytes(self) -> Bytes {
        self.0
    }
}

impl From<AclKind> for XattrName {
    fn from(kind: AclKind) -> Self {
        Self(Bytes::from_static(if kind == AclKind::Access { ACCESS_ACL } else { DEFAULT_ACL }))
    }
}

impl fmt::Debug for XattrName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", String::from_utf8_lossy(&self.0))
    }
}

/// The namespace, and the length of its prefix.
fn space(name: &[u8]) -> Option<(XattrNamespace, usize)> {
    if let ACCESS_ACL | DEFAULT_ACL = name {
        return Some((XattrNamespace::System, "system.".len()));
    }
    let known: [(&[u8], XattrNamespace); 3] = [
        (b"user.", XattrNamespace::User),
        (b"trusted.", XattrNamespace::Trusted),
        (b"security.", XattrNamespace::Security),
    ];
    let found = known.into_iter().find(|(prefix, _)| name.starts_with(prefix));
    found.map(|(prefix, space)| (space, prefix.len()))
}

/// The flags of setxattr(2).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum XattrMode {
    /// Create or replace the attribute.
    Set,
    /// The attribute must not exist.
    Create,
    /// The attribute must exist.
    Replace,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_need_a_supported_namespace() {
        for (name, why) in [
            (&b""[..], Refusal::Unsupported),
            (b"plain", Refusal::Unsupported),
            (b"system.nfs4_acl", Refusal::Unsupported),
            (b"user.", Refusal::Invalid),
            (b"user.a\0b", Refusal::Invalid),
        ] {
            assert_eq!(XattrName::new(name), Err(why), "{name:?}");
        }
        assert_eq!(XattrName::new([b"user.".as_slice(), &[b'x'; 251]].concat()), Err(Refusal::NameTooLong));
        for (name, space) in [
            (&b"user.a"[..], XattrNamespace::User),
            (b"trusted.a", XattrNamespace::Trusted),
            (b"security.selinux", XattrNamespace::Security),
            (b"system.posix_acl_access", XattrNamespace::System),
        ] {
            assert_eq!(XattrName::new(name).map(|name| name.space()), Ok(space));
        }
    }
}
