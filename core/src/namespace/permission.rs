//! Permission checks for reads, shared by the server and the client cache. `rules` has those for changes.

use super::{Access, Acl, AclKind, AclSummary, Attr, Caller, FileKind, Refusal, XattrName, XattrNamespace};

const ANY_EXECUTE: u16 = 0o0111;

/// The flags that chattr(1) sets. They restrict root, too.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct InodeFlags(u8);

impl InodeFlags {
    pub const NONE: Self = Self(0);
    /// `+i`: the inode's contents, attributes and names cannot change.
    pub const IMMUTABLE: Self = Self(1);
    /// `+a`: like `+i`, but programs can append to a file, and add names to a directory.
    pub const APPEND_ONLY: Self = Self(2);

    /// Returns `None` if any other bit is set.
    pub fn new(bits: u32) -> Option<Self> {
        (bits <= 3).then_some(Self(bits as u8))
    }

    pub fn bits(self) -> u8 {
        self.0
    }

    pub fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// Refuses a change if any of the flags in `forbidding` is set.
    pub fn refuse_if(self, forbidding: Self) -> Result<(), Refusal> {
        if self.0 & forbidding.0 == 0 { Ok(()) } else { Err(Refusal::NotPermitted) }
    }

    /// Refuses a change that both flags forbid.
    pub fn refuse_if_any(self) -> Result<(), Refusal> {
        self.refuse_if(Self::IMMUTABLE.and(Self::APPEND_ONLY))
    }
}

/// The inode attributes that permission checks need.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Permissions {
    pub kind: FileKind,
    pub mode: u16,
    pub uid: u32,
    pub gid: u32,
    pub flags: InodeFlags,
    pub acls: AclSummary,
}

impl From<&Attr> for Permissions {
    fn from(attr: &Attr) -> Self {
        let Attr { kind, mode, uid, gid, flags, acls, .. } = *attr;
        Self { kind, mode, uid, gid, flags, acls }
    }
}

impl Permissions {
    /// Does the access ACL decide for this caller? Like Linux, this ignores an ACL whose mask is empty.
    pub fn needs_acl(&self, caller: &Caller) -> bool {
        self.acls.has(AclKind::Access)
            && !caller.is_root()
            && caller.uid != self.uid
            && self.mode & 0o070 != 0
    }

    /// Checks `access` for the caller. The first matching class (owner, group, other) decides, even if a
    /// later one allows more. `acl` is the inode's access ACL; if it is needed and missing, access is denied.
    pub fn may(&self, caller: &Caller, access: Access, acl: Option<&Acl>) -> Result<(), Refusal> {
        if access.contains(Access::WRITE) {
            self.flags.refuse_if(InodeFlags::IMMUTABLE)?;
        }
        if caller.is_root() {
            let executable = self.kind == FileKind::Directory || self.mode & ANY_EXECUTE != 0;
            return if access.contains(Access::EXECUTE) && !executable {
                Err(Refusal::AccessDenied)
            } else {
                Ok(())
            };
        }
        if self.needs_acl(caller) {
            let granted = acl.is_some_and(|acl| acl.grants(caller, (self.mode, self.gid), access));
            return if granted { Ok(()) } else { Err(Refusal::AccessDenied) };
        }
        let class = if caller.uid == self.uid {
            self.mode >> 6
        } else if caller.in_group(self.gid) {
            self.mode >> 3
        } else {
            self.mode
        };
        let wanted = u16::from(access.bits());
        if class & wanted == wanted { Ok(()) } else { Err(Refusal::AccessDenied) }
    }

    /// Checks that the caller may read an extended attribute. Hidden attributes are reported as missing.
    pub fn may_get_xattr(&self, caller: &Caller, name: &XattrName, acl: Option<&Acl>) -> Result<(), Refusal> {
        match name.space() {
            XattrNamespace::Trusted if !caller.is_root() => Err(Refusal::NoAttribute),
            XattrNamespace::User if !matches!(self.kind, FileKind::Regular | FileKind::Directory) => {
                Err(Refusal::NoAttribute)
            }
            XattrNamespace::User => self.may(caller, Access::READ, acl),
            XattrNamespace::Trusted | XattrNamespace::Security | XattrNamespace::System => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(kind: FileKind, mode: u16) -> Permissions {
        Permissions { kind, mode, uid: 7, gid: 8, flags: InodeFlags::NONE, acls: AclSummary::NONE }
    }

    #[test]
    fn the_first_matching_permission_class_decides() {
        let permissions = of(FileKind::Regular, 0o046);
        let caller = |uid, gid, groups: &[u32]| Caller { uid, gid, groups: groups.to_vec() };
        let denied = Err(Refusal::AccessDenied);
        let both = Access::READ.and(Access::WRITE);
        assert_eq!(permissions.may(&caller(7, 8, &[]), Access::READ, None), denied, "the owner");
        assert_eq!(permissions.may(&caller(9, 1, &[8]), Access::READ, None), Ok(()), "the group");
        assert_eq!(permissions.may(&caller(9, 1, &[8]), Access::WRITE, None), denied);
        assert_eq!(permissions.may(&caller(9, 1, &[]), both, None), Ok(()), "others");
        assert_eq!(permissions.may(&Caller::ROOT, both, None), Ok(()));
        assert_eq!(permissions.may(&Caller::ROOT, Access::EXECUTE, None), denied, "no execute bit");
        let directory = Permissions { kind: FileKind::Directory, ..permissions };
        assert_eq!(directory.may(&Caller::ROOT, Access::EXECUTE, None), Ok(()));
    }

    #[test]
    fn hidden_xattrs_are_reported_as_missing() {
        let permissions = of(FileKind::Symlink, 0o777);
        let (owner, missing) = (Caller { uid: 7, ..Caller::default() }, Err(Refusal::NoAttribute));
        let name = |name: &'static str| XattrName::new(name).unwrap();
        assert_eq!(permissions.may_get_xattr(&owner, &name("trusted.a"), None), missing);
        assert_eq!(permissions.may_get_xattr(&Caller::ROOT, &name("trusted.a"), None), Ok(()));
        assert_eq!(permissions.may_get_xattr(&owner, &name("user.a"), None), missing, "a symlink");
        assert_eq!(permissions.may_get_xattr(&owner, &name("security.a"), None), Ok(()));
        let file = Permissions { kind: FileKind::Regular, mode: 0o200, ..permissions };
        assert_eq!(file.may_get_xattr(&owner, &name("user.a"), None), Err(Refusal::AccessDenied));
    }
}
