//! POSIX permission checks, as Linux interprets them. They depend only on the caller, the inode and its
//! access ACL. This module does not authenticate the caller.

use crate::namespace::{
    Access, Acl, AttrChange, Caller, FileKind, InodeFlags, NewTime, Permissions, Refusal, XattrName,
    XattrNamespace,
};
use crate::{plant, probe};

pub(crate) const STICKY: u16 = 0o1000;

/// An inode's permissions with its access ACL. If a check needs the ACL and it is missing, access is denied.
#[derive(Clone, Copy)]
pub struct WithAcl<'a> {
    pub permissions: Permissions,
    pub acl: Option<&'a Acl>,
}

/// Does the caller have all permissions in `access`?
pub fn may<'a>(caller: &Caller, inode: impl Into<WithAcl<'a>>, access: Access) -> Result<(), Refusal> {
    let WithAcl { permissions, acl } = inode.into();
    permissions.may(caller, access, acl).inspect_err(|_| {
        probe!("access denied");
    })
}

/// May the caller look up names in this directory?
pub fn may_search<'a>(caller: &Caller, directory: impl Into<WithAcl<'a>>) -> Result<(), Refusal> {
    may(caller, directory, Access::EXECUTE)
}

/// May the caller add an entry to this directory?
pub fn may_add<'a>(caller: &Caller, directory: impl Into<WithAcl<'a>>) -> Result<(), Refusal> {
    may(caller, directory, Access::WRITE.and(Access::EXECUTE))
}

/// May the caller remove this inode's entry from this directory? In a sticky directory, only the owner of the
/// directory or of the inode may.
pub fn may_remove<'a>(
    caller: &Caller,
    directory: impl Into<WithAcl<'a>>,
    inode: impl Into<Permissions>,
) -> Result<(), Refusal> {
    let with_acl: WithAcl<'a> = directory.into();
    let directory = with_acl.permissions;
    let inode: Permissions = inode.into();
    may_add(caller, with_acl)?;
    directory.flags.refuse_if_any()?;
    inode.flags.refuse_if_any()?;
    let owner = caller.is_root() || caller.uid == inode.uid || caller.uid == directory.uid;
    if directory.mode & STICKY == 0 || owner {
        return Ok(());
    }
    probe!("sticky directory");
    plant!("sticky-bit-ignored", Err(Refusal::NotPermitted), Ok(()))
}

/// May the caller create an inode that is owned by `uid` and `gid`?
pub fn may_own(caller: &Caller, uid: u32, gid: u32) -> Result<(), Refusal> {
    let own = caller.is_root() || (caller.uid == uid && caller.in_group(gid));
    if own { Ok(()) } else { Err(Refusal::NotPermitted) }
}

/// Requires the caller to be the owner or root.
pub fn must_own(caller: &Caller, inode: impl Into<Permissions>) -> Result<(), Refusal> {
    let inode: Permissions = inode.into();
    if caller.is_root() || caller.uid == inode.uid { Ok(()) } else { Err(Refusal::NotPermitted) }
}

/// May the caller change these attributes?
pub fn may_change<'a>(
    caller: &Caller,
    inode: impl Into<WithAcl<'a>>,
    change: &AttrChange,
) -> Result<(), Refusal> {
    let with_acl: WithAcl<'a> = inode.into();
    let inode = with_acl.permissions;
    // Of an append-only inode, only both times may be set, and only to now.
    let now = change.mtime.and(Some(NewTime::Now));
    let touch = AttrChange { atime: now, mtime: now, by_handle: change.by_handle, ..AttrChange::default() };
    if *change == touch {
        inode.flags.refuse_if(InodeFlags::IMMUTABLE)?
    } else {
        inode.flags.refuse_if_any()?
    }
    let root = caller.is_root();
    let owner = caller.uid == inode.uid;
    let permitted = |permitted: bool| if permitted { Ok(()) } else { Err(Refusal::NotPermitted) };
    permitted(change.mode.is_none() || root || owner)?;
    permitted(change.uid.is_none_or(|uid| root || (owner && uid == inode.uid)))?;
    permitted(change.gid.is_none_or(|gid| root || (owner && (gid == inode.gid || caller.in_group(gid)))))?;
    for time in [change.atime, change.mtime].into_iter().flatten() {
        match time {
            NewTime::At(_) => permitted(root || owner)?,
            NewTime::Now if root || owner || change.by_handle => {}
            NewTime::Now => may(caller, with_acl, Access::WRITE)?,
        }
    }
    if change.size.is_some() && !change.by_handle {
        may(caller, with_acl, Access::WRITE)?;
    }
    Ok(())
}

/// May the caller set or remove this extended attribute?
pub fn may_set_xattr<'a>(
    caller: &Caller,
    inode: impl Into<WithAcl<'a>>,
    name: &XattrName,
) -> Result<(), Refusal> {
    let with_acl: WithAcl<'a> = inode.into();
    let inode = with_acl.permissions;
    inode.flags.refuse_if_any()?;
    let permitted = match name.space() {
        XattrNamespace::Trusted | XattrNamespace::Security => caller.is_root(),
        XattrNamespace::System => must_own(caller, inode).is_ok(),
        // A sticky directory is often world-writable, but only its owner may change its attributes.
        XattrNamespace::User if inode.kind == FileKind::Directory && inode.mode & STICKY != 0 => {
            caller.is_root() || caller.uid == inode.uid
        }
        XattrNamespace::User => matches!(inode.kind, FileKind::Regular | FileKind::Directory),
    };
    match name.space() {
        _ if !permitted => Err(Refusal::NotPermitted),
        XattrNamespace::User => may(caller, with_acl, Access::WRITE),
        XattrNamespace::Trusted | XattrNamespace::Security | XattrNamespace::System => Ok(()),
    }
}
