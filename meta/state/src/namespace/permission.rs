//! POSIX permission checks, as Linux interprets them. They depend only on the caller, the inode and its
//! access ACL. This module does not authenticate the caller.

use crate::{Inode, InodeWithAcl, MODE_MASK};
use mooseng_core::namespace::{
    Access, AttrChange, Caller, FileKind, InodeFlags, NewTime, Refusal, SET_GID, XattrName, XattrNamespace,
    without_set_id,
};
use mooseng_core::{plant, probe};

const STICKY: u16 = 0o1000;
const GROUP_EXECUTE: u16 = 0o0010;

/// Does the caller have all permissions in `access`?
pub(crate) fn may(caller: &Caller, inode: InodeWithAcl<'_>, access: Access) -> Result<(), Refusal> {
    inode.rights().may(caller, access, inode.acl).inspect_err(|_| {
        probe!("access denied");
    })
}

/// May the caller look up names in this directory?
pub(crate) fn may_search(caller: &Caller, directory: InodeWithAcl<'_>) -> Result<(), Refusal> {
    may(caller, directory, Access::EXECUTE)
}

/// May the caller add an entry to this directory?
pub(crate) fn may_add(caller: &Caller, directory: InodeWithAcl<'_>) -> Result<(), Refusal> {
    may(caller, directory, Access::WRITE.and(Access::EXECUTE))
}

/// May the caller remove this inode's entry from this directory? In a sticky directory, only the owner of the
/// directory or of the inode may.
pub(crate) fn may_remove(caller: &Caller, directory: InodeWithAcl<'_>, inode: &Inode) -> Result<(), Refusal> {
    may_add(caller, directory)?;
    directory.flags().refuse_if_any()?;
    inode.flags().refuse_if_any()?;
    let owner = caller.is_root() || caller.uid == inode.uid || caller.uid == directory.uid;
    if directory.mode & STICKY == 0 || owner {
        return Ok(());
    }
    probe!("sticky directory");
    plant!("sticky-bit-ignored", Err(Refusal::NotPermitted), Ok(()))
}

/// May the caller create an inode that is owned by `uid` and `gid`?
pub(crate) fn may_own(caller: &Caller, uid: u32, gid: u32) -> Result<(), Refusal> {
    let own = caller.is_root() || (caller.uid == uid && caller.in_group(gid));
    if own { Ok(()) } else { Err(Refusal::NotPermitted) }
}

/// Requires the caller to be the owner or root.
pub(crate) fn must_own(caller: &Caller, inode: &Inode) -> Result<(), Refusal> {
    if caller.is_root() || caller.uid == inode.uid { Ok(()) } else { Err(Refusal::NotPermitted) }
}

/// May the caller change these attributes?
pub(crate) fn may_change(
    caller: &Caller,
    inode: InodeWithAcl<'_>,
    change: &AttrChange,
) -> Result<(), Refusal> {
    // Of an append-only inode, only both times may be set, and only to now.
    let now = change.mtime.and(Some(NewTime::Now));
    let touch = AttrChange { atime: now, mtime: now, by_handle: change.by_handle, ..AttrChange::default() };
    if *change == touch {
        inode.flags().refuse_if(InodeFlags::IMMUTABLE)?
    } else {
        inode.flags().refuse_if_any()?
    }
    let (root, owner) = (caller.is_root(), caller.uid == inode.uid);
    let permitted = |permitted: bool| if permitted { Ok(()) } else { Err(Refusal::NotPermitted) };
    permitted(change.mode.is_none() || root || owner)?;
    permitted(change.uid.is_none_or(|uid| root || (owner && uid == inode.uid)))?;
    permitted(change.gid.is_none_or(|gid| root || (owner && (gid == inode.gid || caller.in_group(gid)))))?;
    for time in [change.atime, change.mtime].into_iter().flatten() {
        match time {
            NewTime::At(_) => permitted(root || owner)?,
            NewTime::Now if root || owner || change.by_handle => {}
            NewTime::Now => may(caller, inode, Access::WRITE)?,
        }
    }
    if change.size.is_some() && !change.by_handle {
        may(caller, inode, Access::WRITE)?;
    }
    Ok(())
}

/// May the caller set or remove this extended attribute?
pub(crate) fn may_set_xattr(
    caller: &Caller,
    inode: InodeWithAcl<'_>,
    name: &XattrName,
) -> Result<(), Refusal> {
    inode.flags().refuse_if_any()?;
    let permitted = match name.space() {
        XattrNamespace::Trusted | XattrNamespace::Security => caller.is_root(),
        XattrNamespace::System => must_own(caller, &inode).is_ok(),
        // A sticky directory is often world-writable, but only its owner may change its attributes.
        XattrNamespace::User if inode.is_directory() && inode.mode & STICKY != 0 => {
            caller.is_root() || caller.uid == inode.uid
        }
        XattrNamespace::User => matches!(inode.kind, FileKind::Regular | FileKind::Directory),
    };
    match name.space() {
        _ if !permitted => Err(Refusal::NotPermitted),
        XattrNamespace::User => may(caller, inode, Access::WRITE),
        XattrNamespace::Trusted | XattrNamespace::Security | XattrNamespace::System => Ok(()),
    }
}

/// May the caller read this extended attribute?
pub(crate) fn may_get_xattr(
    caller: &Caller,
    inode: InodeWithAcl<'_>,
    name: &XattrName,
) -> Result<(), Refusal> {
    inode.rights().may_get_xattr(caller, name, inode.acl)
}

/// The mode an inode has after a change that was permitted.
pub(crate) fn changed_mode(caller: &Caller, inode: &Inode, change: &AttrChange) -> u16 {
    let mut mode = change.mode.map_or(inode.mode, |mode| mode & MODE_MASK);
    let gid = change.gid.unwrap_or(inode.gid);
    if change.mode.is_some() && !caller.is_root() && !caller.in_group(gid) {
        mode &= !SET_GID;
    }
    if (change.uid.is_some() || change.gid.is_some()) && inode.kind != FileKind::Directory {
        // Even for root: a set-id program must not run under an identity it was not meant for.
        mode = without_set_id(mode);
    }
    if change.size.is_some() { written_mode(caller, mode) } else { mode }
}

/// The mode a regular file has after this caller wrote to it.
pub(crate) fn written_mode(caller: &Caller, mode: u16) -> u16 {
    if caller.is_root() { mode } else { without_set_id(mode) }
}

/// The group and mode of a new inode. It inherits the group of a set-gid directory; subdirectories also
/// inherit the bit.
pub(crate) fn inherited(caller: &Caller, directory: &Inode, created: &Inode) -> (u32, u16) {
    if directory.mode & SET_GID == 0 {
        return (created.gid, created.mode);
    }
    let gid = directory.gid;
    let foreign = !caller.is_root() && !caller.in_group(gid);
    match created.kind {
        FileKind::Directory => (gid, created.mode | SET_GID),
        _ if foreign && created.mode & GROUP_EXECUTE != 0 => (gid, created.mode & !SET_GID),
        _ => (gid, created.mode),
    }
}
