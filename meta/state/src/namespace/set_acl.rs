//! Setting and inheriting ACLs.

use crate::apply::ApplyContext;
use crate::{Inode, State};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::rules::effects;
use mooseng_core::namespace::{Acl, AclKind, Answer, Outcome, Refusal};
use mooseng_core::probe;

/// Sets an ACL, or removes it if `value` has no entries.
pub(super) fn set(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    inode: InodeId,
    kind: AclKind,
    value: &[u8],
) -> Outcome {
    let record = state.inodes.get(&inode).ok_or(Refusal::Stale)?;
    let squashes = state.session_rule(ctx.session).is_some_and(|rule| rule.squashes());
    let (mode, acl) = effects::changed_acl(ctx.caller, record.rights(), kind, value, squashes)?;
    let acls = state.store_acl(inode, kind, acl);
    state.inodes.change(&inode, |record| {
        (record.mode, record.acls) = (mode, acls);
        record.changed(ctx.time);
    });
    Ok(Answer::Done)
}

/// Stores the ACLs that a new inode has inherited. It has their summary already.
pub(super) fn inherit(state: &mut State, id: InodeId, inode: &Inode, default: &Acl) {
    probe!("a default ACL is inherited");
    for kind in inode.acls.kinds() {
        let _ = state.store_acl(id, kind, Some(default.clone()));
    }
}
