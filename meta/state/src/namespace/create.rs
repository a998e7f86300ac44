//! mkdir, create, mknod, symlink, and files without a name.

use super::plan::{EntryChange, NewInode, Planned, TreeChange};
use super::spread::NEAR_TRIES_MAX;
use crate::apply::ApplyContext;
use crate::{EntryLookup, Inode, InodeWithAcl, Keyed, Orphan, State, hierarchy, volumes};
use mooseng_core::delegation::IdRange;
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::level::Level;
use mooseng_core::namespace::rules::{effects, permission};
use mooseng_core::namespace::{Acl, AclKind, Answer, Name, Outcome, Refusal};
use mooseng_core::{plant, probe};

/// Creates an orphan. The quotas of `parent` limit it like a removed file.
pub(crate) fn unnamed(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    parent: InodeId,
    file: Inode,
    umasked: u16,
) -> Outcome {
    let mut inode = Inode::unnamed(file);
    let directory = state.namespace.directory(parent)?;
    permission::may_add(ctx.caller, directory)?;
    permission::may_own(ctx.caller, inode.uid, inode.gid)?;
    let default_acl = inherit(state, ctx, parent, directory, &mut inode, umasked);
    // Such files never change their directory, so the changes of the whole group count.
    let id = state.next_file_id(ctx.region, parent, state.applied()).ok_or(Refusal::NoSpace)?;
    state.check_owners_of_new(id, &inode, ctx.time)?;
    state.count_unnamed(&mut inode, parent, ctx.time)?;
    state.namespace.reserve_id(id);
    inherited_acls(id, &inode, default_acl).iter().for_each(|acl| state.namespace.acls.insert_keyed(acl));
    let attr = inode.attr(id);
    state.namespace.inodes.insert(id, inode);
    state.namespace.orphans.insert(id, Orphan);
    state.quotas.limit_orphan(hierarchy!(state), &state.scalars, id, parent);
    Ok(Answer::Attr(attr))
}

/// Gives a new inode the class, retention, group and mode that follow from its directory. Returns the default ACL.
fn inherit(
    state: &State,
    ctx: &ApplyContext<'_>,
    parent: InodeId,
    directory: InodeWithAcl<'_>,
    inode: &mut Inode,
    umasked: u16,
) -> Option<Acl> {
    if state.level() >= Level::TEST {
        inode.mark_for_test();
    }
    if plant!("subdirectory-forgets-class", true, !inode.is_directory()) {
        inode.set_class(directory.class());
    }
    inode.set_retention(directory.retention());
    let default_acl = state.namespace.acl(parent, &directory, AclKind::Default);
    let inherited =
        effects::inherited(ctx.caller, directory.rights(), default_acl.as_ref(), inode.rights(), umasked);
    inode.gid = inherited.gid;
    inode.mode = inherited.mode;
    inode.acls = inherited.acls;
    inode.xattr_kib = default_acl.as_ref().map_or(0, Acl::charged_kib) * inode.acls.kinds().count() as u8;
    default_acl
}

/// Creates an inode and its directory entry.
///
/// Refusals, in Linux's order: parent missing, parent not a directory, no search permission, name exists, no
/// write permission, owner or group not the caller's, parent at its link limit, no free entry key, inode ids
/// exhausted, quota exceeded.
pub(super) fn create<'a>(
    state: &State,
    ctx: &ApplyContext<'_>,
    parent: InodeId,
    name: &'a Name,
    mut inode: Inode,
    umasked: u16,
) -> Planned<'a> {
    let is_directory = inode.is_directory();
    let directory = state.namespace.directory(parent)?;
    permission::may_search(ctx.caller, directory)?;
    let key = match state.lookup_entry(parent, name) {
        EntryLookup::Taken(..) => return Err(Refusal::Exists),
        EntryLookup::Free(key) => Some(key),
        EntryLookup::Full => None,
    };
    permission::may_add(ctx.caller, directory)?;
    permission::may_own(ctx.caller, inode.uid, inode.gid)?;
    let default_acl = inherit(state, ctx, parent, directory, &mut inode, umasked);
    if is_directory && u32::from(directory.links) >= state.config.links_max {
        probe!("link limit of a directory");
        return Err(Refusal::TooManyLinks);
    }
    let key = key.ok_or(Refusal::NoSpace)?;
    if let Some(root) = ctx.new_inode.filter(|id| volumes::is_root(*id)) {
        return volumes::attach(state, key, name, root);
    }
    let id = match is_directory {
        true => ctx.new_inode.or_else(|| {
            let first = state.next_id(ctx.region, IdKind::Directory, parent.slot())?;
            let ids = IdRange { first, count: NEAR_TRIES_MAX };
            state.layout.choose_directory_id(ids, state.home_of_subdirectories(parent)).or(Some(first))
        }),
        false => ctx.new_inode.or_else(|| state.next_file_id(ctx.region, parent, directory.version())),
    };
    let Some(id) = id else {
        probe!("inode counter exhausted");
        return Err(Refusal::NoSpace);
    };
    let answer = Answer::Attr(inode.attr(id));
    let entries = vec![EntryChange { key, name, old: None, new: Some((id, inode.kind)) }];
    let acls = inherited_acls(id, &inode, default_acl);
    let is_reserved = ctx.new_inode.is_some() && !state.may_allocate(id);
    let created = Some(NewInode { id, inode, acls, target: None, is_reserved });
    Ok((answer, TreeChange { entries, created }))
}

/// The ACL records of a new inode. It has their summary already.
fn inherited_acls(id: InodeId, inode: &Inode, default: Option<Acl>) -> Vec<Keyed<Acl>> {
    let Some(default) = default else { return Vec::new() };
    probe!("a default ACL is inherited");
    let stored = |kind| if kind == AclKind::Access { default.with_mode(0) } else { default.clone() };
    inode.acls.kinds().map(|kind| Keyed { key: (id, kind), record: stored(kind) }).collect()
}
