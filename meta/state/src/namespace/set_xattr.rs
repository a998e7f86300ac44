//! setxattr and removexattr.

use super::{permission, set_acl};
use crate::apply::ApplyContext;
use crate::{State, Xattr, XattrKey};
use bytes::Bytes;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    Answer, Outcome, Refusal, XATTR_BYTES_MAX, XATTR_VALUE_BYTES_MAX, XattrMode, XattrName,
};
use mooseng_core::probe;

/// Sets an extended attribute.
///
/// Refusals, in order: inode missing, no permission, value too long, attribute exists (`Create`) or is
/// missing (`Replace`), per-inode size limit exceeded.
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
    permission::may_set_xattr(ctx.caller, state.inode_with_acl(inode)?, name)?;
    if value.len() > XATTR_VALUE_BYTES_MAX {
        return Err(Refusal::TooBig);
    }
    let key = XattrKey::new(inode, name);
    let before = state.xattrs.get(&key);
    match mode {
        XattrMode::Create if before.is_some() => return Err(Refusal::Exists),
        XattrMode::Replace if before.is_none() => {
            return Err(Refusal::NoAttribute);
        }
        _ => {}
    }
    let replaced = before.map_or(0, |before| before.bytes(&key));
    let record = Xattr(value[..].into());
    let total: usize = state.xattrs_of(inode).map(|(key, xattr)| xattr.bytes(key)).sum();
    if total - replaced + record.bytes(&key) > XATTR_BYTES_MAX {
        probe!("an inode has no space for an extended attribute");
        return Err(Refusal::NoSpace);
    }
    state.xattrs.insert(key, record);
    state.inodes.change(&inode, |node| {
        node.mark_xattrs();
        node.changed(ctx.time);
    });
    Ok(Answer::Done)
}

pub(crate) fn remove(state: &mut State, ctx: &ApplyContext<'_>, inode: InodeId, name: &XattrName) -> Outcome {
    if let Some(kind) = name.acl_kind() {
        return set_acl::set(state, ctx, inode, kind, &[]);
    }
    permission::may_set_xattr(ctx.caller, state.inode_with_acl(inode)?, name)?;
    state.xattrs.remove(&XattrKey::new(inode, name)).ok_or(Refusal::NoAttribute)?;
    state.inodes.change(&inode, |node| node.changed(ctx.time));
    Ok(Answer::Done)
}
