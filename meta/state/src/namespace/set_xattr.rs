//! setxattr and removexattr.

use super::set_acl;
use crate::apply::ApplyContext;
use crate::{State, Xattr, XattrKey};
use bytes::Bytes;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::rules::{effects, permission};
use mooseng_core::namespace::{Answer, Outcome, Refusal, XattrMode, XattrName};

/// Sets an extended attribute.
///
/// Refusals, in order: inode missing, no permission, value too long, attribute exists (`Create`) or is
/// missing (`Replace`), per-inode size limit exceeded, quota exceeded.
pub(crate) fn set(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    inode: InodeId,
    name: &XattrName,
    (value, mode): (&Bytes, XattrMode),
) -> Outcome {
    if let Some(kind) = name.acl_kind() {
        return set_acl::set(state, ctx, inode, kind, value);
    }
    permission::may_set_xattr(ctx.caller, state.namespace.inode_with_acl(inode)?, name)?;
    effects::check_xattr(state.namespace.xattr_lengths(inode), name, value, mode)?;
    state.check_xattr_growth(inode, state.namespace.xattr_growth(inode, name, value, mode), ctx.time)?;
    state.namespace.xattrs.insert(XattrKey::new(inode, name), Xattr(value[..].into()));
    let kib = state.namespace.count_xattr_kib(inode);
    state.change_inode(inode, |node| {
        node.mark_xattrs();
        node.xattr_kib = kib;
        node.changed(ctx.time);
    });
    Ok(Answer::Done)
}

pub(crate) fn remove(state: &mut State, ctx: &ApplyContext<'_>, inode: InodeId, name: &XattrName) -> Outcome {
    if let Some(kind) = name.acl_kind() {
        return set_acl::set(state, ctx, inode, kind, &[]);
    }
    permission::may_set_xattr(ctx.caller, state.namespace.inode_with_acl(inode)?, name)?;
    state.namespace.xattrs.remove(&XattrKey::new(inode, name)).ok_or(Refusal::NoAttribute)?;
    state.charge_xattrs(inode);
    state.namespace.inodes.change(&inode, |node| node.changed(ctx.time));
    Ok(Answer::Done)
}
