//! rename in all its modes. It is the only operation that could create a directory cycle.

use super::unlink::drop_link;
use crate::apply::{ApplyContext, touch};
use crate::quota::names::NameChange;
use crate::volumes::is_root;
use crate::{EntryKey, EntryLookup, Inode, State};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::rules::{effects, permission};
use mooseng_core::namespace::{Access, Answer, FileKind, Name, Outcome, Refusal, RenameMode};
use mooseng_core::{plant, probe};
use std::collections::BTreeMap;

/// An existing directory entry and its inode.
struct ResolvedEntry {
    parent: InodeId,
    key: EntryKey,
    id: InodeId,
    inode: Inode,
}

/// Renames an entry. Does nothing if both names refer to the same inode.
///
/// Refusals, in Linux's order: parent missing, not a directory or not searchable (the source's first); source
/// missing; target exists (`Keep`) or is missing (`Exchange`); source is an ancestor of the target; target is
/// an ancestor of the source; no permission; target of the wrong kind; too many links; target not empty; the
/// session's export denies the target's removal; no free entry key; quota exceeded.
pub(crate) fn rename(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    (source_parent, source_name): (InodeId, &Name),
    (target_parent, target_name): (InodeId, &Name),
    mode: RenameMode,
) -> Outcome {
    permission::may_search(ctx.caller, state.directory(source_parent)?)?;
    permission::may_search(ctx.caller, state.directory(target_parent)?)?;
    let (key, id) = state.find(source_parent, source_name)?;
    let source = ResolvedEntry { parent: source_parent, key, id, inode: state.linked_inode(id)?.clone() };
    let lookup = state.lookup_entry(target_parent, target_name);
    let target = match (&lookup, mode) {
        (EntryLookup::Taken(..), RenameMode::Keep | RenameMode::KeepWhiteout) => return Err(Refusal::Exists),
        (EntryLookup::Taken(key, id), _) => Some(ResolvedEntry {
            parent: target_parent,
            key: *key,
            id: *id,
            inode: state.linked_inode(*id)?.clone(),
        }),
        (_, RenameMode::Exchange) => return Err(Refusal::NotFound),
        (EntryLookup::Free(_) | EntryLookup::Full, _) => None,
    };
    check_ancestry(ctx, &source, target_parent, target.as_ref(), mode)?;
    if target.as_ref().is_some_and(|target| target.id == source.id) {
        return Ok(Answer::Done);
    }
    check_permission(state, ctx, &source, target_parent, target.as_ref(), mode)?;
    if is_root(source.id) || target.as_ref().is_some_and(|target| is_root(target.id)) {
        return Err(Refusal::VolumeRoot);
    }
    let whiteout =
        mode.leaves_whiteout().then(|| whiteout(state, ctx, source_parent, target_parent)).transpose()?;
    match target {
        Some(target) if mode == RenameMode::Exchange => {
            check_links(state, &source, &target)?;
            check_quotas(state, ctx, &source, target_parent, Some(&target), mode)?;
            exchange(state, ctx, &source, &target);
        }
        Some(target) => {
            check_replaced(state, &source, &target)?;
            if let Some(rule) = state.session_rule(ctx.session) {
                rule.permit_removal(target.id)?;
            }
            check_quotas(state, ctx, &source, target_parent, Some(&target), mode)?;
            replace(state, ctx, &source, &target);
        }
        None => {
            if source.inode.is_directory() {
                check_limit(state, source_parent, target_parent)?;
            }
            let EntryLookup::Free(key) = lookup else { return Err(Refusal::NoSpace) };
            check_quotas(state, ctx, &source, target_parent, None, mode)?;
            move_to(state, ctx, &source, key, target_name);
        }
    }
    if let Some((id, inode)) = whiteout {
        probe!("a rename leaves a whiteout");
        state.reserve_id(id);
        state.add_inode(source.key, source_name, id, inode);
    }
    Ok(Answer::Done)
}

/// The inode that takes the source's name. It is in the slot of the target's parent, whose group decides the rename.
fn whiteout(
    state: &State,
    ctx: &ApplyContext<'_>,
    source_parent: InodeId,
    target_parent: InodeId,
) -> Result<(InodeId, Inode), Refusal> {
    let id = state.next_id(ctx.region, IdKind::File, target_parent.slot()).ok_or(Refusal::NoSpace)?;
    let directory = state.directory(source_parent)?;
    let mut inode = Inode::file(0, ctx.caller.uid, ctx.caller.gid, ctx.time);
    inode.kind = FileKind::CharDevice;
    inode.gid = effects::inherited(ctx.caller, directory.rights(), None, inode.rights(), 0).gid;
    Ok((id, inode))
}

/// Checks that neither source nor target is an ancestor of the other.
fn check_ancestry(
    ctx: &ApplyContext<'_>,
    source: &ResolvedEntry,
    target_parent: InodeId,
    target: Option<&ResolvedEntry>,
    mode: RenameMode,
) -> Result<(), Refusal> {
    // Siblings cannot be ancestors of each other.
    if source.parent == target_parent {
        return Ok(());
    }
    if source.inode.is_directory() && ctx.is_ancestor(source.id, target_parent)? {
        probe!("rename would create a cycle");
        return Err(Refusal::Invalid);
    }
    let Some(target) = target.filter(|target| target.inode.is_directory()) else { return Ok(()) };
    if ctx.is_ancestor(target.id, source.parent)? {
        probe!("rename onto an ancestor");
        let exchange = mode == RenameMode::Exchange;
        return if exchange { Err(Refusal::Invalid) } else { Err(Refusal::NotEmpty) };
    }
    Ok(())
}

/// Checks permission to remove and add the entries. A directory that changes parent must also be writable,
/// because its `..` changes.
fn check_permission(
    state: &State,
    ctx: &ApplyContext<'_>,
    source: &ResolvedEntry,
    target_parent: InodeId,
    target: Option<&ResolvedEntry>,
    mode: RenameMode,
) -> Result<(), Refusal> {
    let caller = ctx.caller;
    permission::may_remove(caller, state.directory(source.parent)?, &source.inode)?;
    let directory = state.directory(target_parent)?;
    match target {
        Some(target) => permission::may_remove(caller, directory, &target.inode)?,
        None => permission::may_add(caller, directory)?,
    }
    if source.parent == target_parent {
        return Ok(());
    }
    if source.inode.is_directory() {
        permission::may(caller, state.inode_with_acl(source.id)?, Access::WRITE)?;
    }
    match target {
        Some(target) if mode == RenameMode::Exchange && target.inode.is_directory() => {
            permission::may(caller, state.inode_with_acl(target.id)?, Access::WRITE)
        }
        _ => Ok(()),
    }
}

/// Checks that `to` is below its link limit if it gains a subdirectory from `from`.
fn check_limit(state: &State, from: InodeId, to: InodeId) -> Result<(), Refusal> {
    if from != to && u32::from(state.directory(to)?.links) >= state.config.links_max {
        probe!("link limit of a directory");
        return Err(Refusal::TooManyLinks);
    }
    Ok(())
}

fn check_links(state: &State, source: &ResolvedEntry, target: &ResolvedEntry) -> Result<(), Refusal> {
    match (source.inode.is_directory(), target.inode.is_directory()) {
        (true, false) => check_limit(state, source.parent, target.parent),
        (false, true) => check_limit(state, target.parent, source.parent),
        _ => Ok(()),
    }
}

fn check_replaced(state: &State, source: &ResolvedEntry, target: &ResolvedEntry) -> Result<(), Refusal> {
    match (source.inode.is_directory(), target.inode.is_directory()) {
        (true, false) => Err(Refusal::NotDirectory),
        (false, true) => Err(Refusal::IsDirectory),
        (true, true) if !state.is_empty(target.id) => Err(Refusal::NotEmpty),
        _ => Ok(()),
    }
}

/// Checks the net change of each quota, so a rename within one is refused only for its whiteout.
fn check_quotas(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    source: &ResolvedEntry,
    target_parent: InodeId,
    target: Option<&ResolvedEntry>,
    mode: RenameMode,
) -> Result<(), Refusal> {
    if !state.has_quotas() {
        return Ok(());
    }
    let changes = NameChange::of_rename(
        [source.parent, target_parent],
        source.id,
        target.map(|target| target.id),
        mode,
    );
    state.check_names(&changes, &BTreeMap::new(), ctx.time)
}

fn move_to(state: &mut State, ctx: &ApplyContext<'_>, source: &ResolvedEntry, key: EntryKey, name: &Name) {
    state.move_entry([source.key, key], name, source.id, source.inode.kind);
    let moved = i32::from(source.inode.is_directory());
    update_moved_inode(state, ctx, source, key.directory);
    touch_parents(state, ctx, (source.parent, -moved), (key.directory, moved));
}

/// Replaces the target. Its entry keeps its cookie, so a concurrent listing sees the name exactly once.
fn replace(state: &mut State, ctx: &ApplyContext<'_>, source: &ResolvedEntry, target: &ResolvedEntry) {
    state.remove_entry(source.key);
    state.repoint_entry(target.key, source.id, source.inode.kind);
    drop_link(state, ctx, target.parent, target.id);
    let moved = i32::from(source.inode.is_directory());
    if moved == 1 {
        probe!("rename replaced an empty directory");
    }
    update_moved_inode(state, ctx, source, target.parent);
    touch_parents(state, ctx, (source.parent, -moved), (target.parent, 0));
}

fn exchange(state: &mut State, ctx: &ApplyContext<'_>, source: &ResolvedEntry, target: &ResolvedEntry) {
    assert!(source.key != target.key && source.id != target.id, "entries and inodes must differ");
    state.repoint_entry(source.key, target.id, target.inode.kind);
    state.repoint_entry(target.key, source.id, source.inode.kind);
    let leaving = i32::from(source.inode.is_directory());
    let arriving = i32::from(target.inode.is_directory());
    if leaving + arriving == 2 && source.parent != target.parent {
        probe!("rename exchanged directories of two parents");
    }
    update_moved_inode(state, ctx, source, target.parent);
    update_moved_inode(state, ctx, target, source.parent);
    touch_parents(state, ctx, (source.parent, arriving - leaving), (target.parent, leaving - arriving));
}

/// Updates a renamed inode's ctime and version and, for a directory, its parent.
fn update_moved_inode(state: &mut State, ctx: &ApplyContext<'_>, entry: &ResolvedEntry, parent: InodeId) {
    state.before_move(entry.id, parent);
    let changed = state.inodes.change(&entry.id, |inode| {
        inode.changed(ctx.time);
        if inode.is_directory() {
            inode.set_parent(parent);
        }
    });
    assert!(changed.is_some(), "{:?} must exist", entry.id);
}

/// Touches each parent exactly once, even if both are the same directory.
fn touch_parents(state: &mut State, ctx: &ApplyContext<'_>, source: (InodeId, i32), target: (InodeId, i32)) {
    if source.0 == target.0 {
        touch(state, ctx, source.0, source.1 + target.1);
        return;
    }
    let (lost, gained) = match (source.1, target.1) {
        (0, 0) => (0, 0),
        counted => plant!("link-count-lost-on-rename", counted, (counted.0.max(0), counted.1.max(0))),
    };
    touch(state, ctx, source.0, lost);
    touch(state, ctx, target.0, gained);
}
