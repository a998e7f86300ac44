//! Setting and inheriting ACLs.

use super::permission;
use crate::apply::ApplyContext;
use crate::{Inode, State};
use mooseng_core::export::Squash;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    Acl, AclKind, Answer, AttrChange, FileKind, Outcome, Refusal, SET_GID, SET_UID,
};
use mooseng_core::probe;

const PERMISSION_BITS: u16 = 0o777;

/// Sets an ACL, or removes it if `value` has no entries. An access ACL also sets the mode, and is stored only if the
/// mode cannot express it. Removing a missing ACL succeeds. Like a chmod, it clears a file's set-ID bits if the
/// session's export squashes users.
///
/// Refusals, in order: inode missing, invalid value, inode has flags, inode is a symbolic link, default ACL for an
/// inode that is no directory, caller is not the owner.
pub(super) fn set(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    inode: InodeId,
    kind: AclKind,
    value: &[u8],
) -> Outcome {
    let record = state.inodes.get(&inode).ok_or(Refusal::Stale)?;
    let mut acl = Acl::decode(value)?;
    record.flags().refuse_if_any()?;
    if record.kind == FileKind::Symlink {
        return Err(Refusal::Unsupported);
    }
    if kind == AclKind::Default && acl.is_some() && !record.is_directory() {
        return Err(Refusal::AccessDenied);
    }
    permission::must_own(ctx.caller, record)?;
    let mut mode = record.mode;
    if kind == AclKind::Access
        && let Some(bits) = acl.as_ref().map(Acl::mode)
    {
        let wanted = mode & !PERMISSION_BITS | bits;
        let chmod = AttrChange { mode: Some(wanted), ..AttrChange::default() };
        mode = permission::changed_mode(ctx.caller, record, &chmod);
        acl = acl.filter(Acl::is_extended);
    }
    let squashes = state.session_rule(ctx.session).is_some_and(|rule| rule.squash != Squash::None);
    if squashes && kind == AclKind::Access && !record.is_directory() {
        mode &= !(SET_UID | SET_GID);
    }
    let acls = state.store_acl(inode, kind, acl);
    state.inodes.change(&inode, |record| {
        (record.mode, record.acls) = (mode, acls);
        record.changed(ctx.time);
    });
    Ok(Answer::Done)
}

/// Gives a new inode the default ACL of its directory. The inode gets only the permissions that both its mode and
/// that ACL grant.
pub(super) fn inherit(state: &mut State, id: InodeId, inode: &mut Inode, default: Acl) {
    probe!("a default ACL is inherited");
    inode.mode &= !PERMISSION_BITS | default.mode();
    inode.acls = state.store_acl(id, AclKind::Access, Some(default.clone()).filter(Acl::is_extended));
    if inode.is_directory() {
        inode.acls = state.store_acl(id, AclKind::Default, Some(default));
    }
}
