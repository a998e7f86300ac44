//! What changes do to an inode's mode, owner, ACLs and times.

use super::permission::must_own;
use crate::namespace::{
    Acl, AclKind, AclSummary, AttrChange, Caller, FileKind, NewTime, Permissions, Refusal, SET_GID, SET_UID,
    XATTR_BYTES_MAX, XATTR_VALUE_BYTES_MAX, XattrMode, XattrName, without_set_id,
};
use crate::probe;
use crate::time::WallTime;

/// Permission bits and set-id bits.
pub const MODE_MASK: u16 = 0o7777;
const PERMISSION_BITS: u16 = 0o777;
const GROUP_EXECUTE: u16 = 0o0010;

/// The permissions of a new inode. It inherits the group of a set-gid directory; subdirectories also inherit the bit.
///
/// A default ACL takes the place of the umask, except for a symbolic link. The inode then gets only the permissions that
/// both its mode and that ACL grant. Each ACL in the result's summary is a copy of the default one.
pub fn inherited(
    caller: &Caller,
    directory: Permissions,
    default_acl: Option<&Acl>,
    mut created: Permissions,
    umasked: u16,
) -> Permissions {
    let is_directory = created.kind == FileKind::Directory;
    let default_acl = if created.kind == FileKind::Symlink { None } else { default_acl };
    if default_acl.is_some() {
        created.mode |= umasked & PERMISSION_BITS;
    }
    if directory.mode & SET_GID != 0 {
        created.gid = directory.gid;
        if is_directory {
            created.mode |= SET_GID;
        } else if !caller.is_root() && !caller.in_group(created.gid) && created.mode & GROUP_EXECUTE != 0 {
            created.mode &= !SET_GID;
        }
    }
    if let Some(acl) = default_acl {
        created.mode &= !PERMISSION_BITS | acl.mode();
        created.acls = AclSummary::of(acl.is_extended().then_some(acl), is_directory);
    }
    created
}

/// The mode an inode has after a change that was permitted.
pub fn changed_mode(caller: &Caller, inode: Permissions, change: &AttrChange) -> u16 {
    let mut mode = change.mode.map_or(inode.mode, |mode| mode & MODE_MASK);
    let gid = change.gid.unwrap_or(inode.gid);
    if change.mode.is_some() && !caller.is_root() && !caller.in_group(gid) {
        mode &= !SET_GID;
    }
    if (change.uid.is_some() || change.gid.is_some()) && inode.kind != FileKind::Directory {
        // Even for root: a set-id program must not run under an identity it was not meant for.
        mode = without_set_id(mode);
    }
    if change.size.is_some() { written_mode(caller, mode, gid) } else { mode }
}

pub fn changed_time(new: Option<NewTime>, current: WallTime, now: WallTime) -> WallTime {
    match new {
        Some(NewTime::Now) => now,
        Some(NewTime::At(time)) => time,
        None => current,
    }
}

/// The mode that a regular file of the group `gid` has after this caller has changed its size or a range of it.
pub fn written_mode(caller: &Caller, mode: u16, gid: u32) -> u16 {
    let mode = committed_mode(caller, mode, false);
    if caller.is_root() || caller.in_group(gid) { mode } else { mode & !SET_GID }
}

/// The mode after a commit, which may have the bytes of other users.
pub fn committed_mode(caller: &Caller, mode: u16, clear_set_id: bool) -> u16 {
    if caller.is_root() && !clear_set_id { mode } else { without_set_id(mode) }
}

/// ctime is the write's time, like mtime. If the writer's clock is behind, ctime must still change.
pub fn committed_ctime(mtime: WallTime, ctime: WallTime, now: WallTime) -> WallTime {
    if mtime >= ctime { mtime } else { now }
}

/// The mode and the ACL of an inode after this value is set. A value without entries removes the ACL, even a missing one.
///
/// An access ACL also sets the mode, and stays only if the mode cannot express it. Like a chmod, it clears a file's
/// set-ID bits if the caller's export squashes users.
///
/// Refusals, in order: invalid value, inode has flags, inode is a symbolic link, default ACL for an inode that is no
/// directory, caller is not the owner.
pub fn changed_acl(
    caller: &Caller,
    inode: Permissions,
    kind: AclKind,
    value: &[u8],
    squashes: bool,
) -> Result<(u16, Option<Acl>), Refusal> {
    let is_directory = inode.kind == FileKind::Directory;
    let acl = Acl::decode(value)?;
    inode.flags.refuse_if_any()?;
    if inode.kind == FileKind::Symlink {
        return Err(Refusal::Unsupported);
    }
    if kind == AclKind::Default && acl.is_some() && !is_directory {
        return Err(Refusal::AccessDenied);
    }
    must_own(caller, inode)?;
    if kind == AclKind::Default {
        return Ok((inode.mode, acl));
    }
    let wanted = acl.as_ref().map(|acl| inode.mode & !PERMISSION_BITS | acl.mode());
    let mut mode = changed_mode(caller, inode, &AttrChange { mode: wanted, ..AttrChange::default() });
    if squashes && !is_directory {
        mode &= !(SET_UID | SET_GID);
    }
    Ok((mode, acl.filter(Acl::is_extended)))
}

/// The extended attributes of an inode count in quotas beyond this size.
pub const XATTR_FREE_BYTES: usize = 1 << 10;
/// What an attribute takes beside its name and its value.
const XATTR_RECORD_BYTES: usize = 32;

/// What attributes of these names and lengths count in quotas. File capabilities are free, because each write removes them.
pub fn charged_kib<'a>(xattrs: impl Iterator<Item = (&'a [u8], usize)>) -> u8 {
    let counted = xattrs.filter(|(name, _)| *name != b"security.capability");
    let bytes: usize = counted.map(|(name, length)| name.len() + length + XATTR_RECORD_BYTES).sum();
    u8::try_from(bytes.saturating_sub(XATTR_FREE_BYTES).div_ceil(1 << 10)).unwrap_or(u8::MAX)
}

/// Checks a new value against the names and value lengths of an inode's extended attributes. Returns their
/// [`charged_kib`] with it.
///
/// Refusals, in order: value too long, attribute exists (`Create`) or is missing (`Replace`), per-inode size limit
/// exceeded.
pub fn check_xattr<'a>(
    existing: impl Iterator<Item = (&'a [u8], usize)>,
    name: &'a XattrName,
    value: &[u8],
    mode: XattrMode,
) -> Result<u8, Refusal> {
    if value.len() > XATTR_VALUE_BYTES_MAX {
        return Err(Refusal::TooBig);
    }
    let mut exists = false;
    let mut total = 0;
    let others = existing.filter(|(other, _)| {
        exists |= *other == name.as_bytes();
        *other != name.as_bytes()
    });
    let all = others.chain([(name.as_bytes(), value.len())]);
    let kib = charged_kib(all.inspect(|(name, length)| total += name.len() + 1 + length));
    match mode {
        XattrMode::Create if exists => Err(Refusal::Exists),
        XattrMode::Replace if !exists => Err(Refusal::NoAttribute),
        _ if total > XATTR_BYTES_MAX => {
            probe!("an inode has no space for an extended attribute");
            Err(Refusal::NoSpace)
        }
        _ => Ok(kib),
    }
}
