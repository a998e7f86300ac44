//! Setting ACLs.

use crate::State;
use crate::apply::ApplyContext;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::rules::effects;
use mooseng_core::namespace::{Acl, AclKind, Answer, Outcome, Refusal};

/// Sets an ACL, or removes it if `value` has no entries.
pub(super) fn set(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    inode: InodeId,
    kind: AclKind,
    value: &[u8],
) -> Outcome {
    let record = state.namespace.inodes.get(&inode).ok_or(Refusal::Stale)?;
    let squashes = state.session_rule(ctx.session).is_some_and(|rule| rule.squashes());
    let (mode, acl) = effects::changed_acl(ctx.caller, record.rights(), kind, value, squashes)?;
    let growth =
        acl.as_ref().map_or(0, Acl::charged_kib).saturating_sub(state.namespace.acl_kib(inode, kind));
    state.check_xattr_growth(inode, u64::from(growth) << 10, ctx.time)?;
    let acls = state.namespace.store_acl(inode, kind, acl);
    let kib = state.namespace.count_xattr_kib(inode);
    state.change_inode(inode, |record| {
        record.xattr_kib = kib;
        (record.mode, record.acls) = (mode, acls);
        record.changed(ctx.time);
    });
    Ok(Answer::Done)
}
