//! rename in all its modes. It is the only operation that could create a directory cycle.

use super::plan::{EntryChange, NewInode, Planned, TreeChange, check_class};
use crate::apply::ApplyContext;
use crate::volumes::is_root;
use crate::{EntryKey, EntryLookup, Inode, InodeWithAcl, Result, State};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::rules::{effects, permission};
use mooseng_core::namespace::{Access, Answer, FileKind, Name, Refusal, RenameMode};
use mooseng_core::probe;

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
/// an ancestor of the source; no permission; another class; target of the wrong kind; too many links; target not empty; the
/// session's export denies the target's removal; no free entry key; quota exceeded.
pub(crate) fn rename<'a>(
    state: &State,
    ctx: &ApplyContext<'_>,
    (source_parent, source_name): (InodeId, &'a Name),
    (target_parent, target_name): (InodeId, &'a Name),
    mode: RenameMode,
) -> Planned<'a> {
    let source_directory = state.namespace.directory(source_parent)?;
    permission::may_search(ctx.caller, source_directory)?;
    let target_directory = state.namespace.directory(target_parent)?;
    permission::may_search(ctx.caller, target_directory)?;
    let resolve = |parent, key, id| {
        state.namespace.linked_inode(id).map(|inode| ResolvedEntry { parent, key, id, inode: inode.clone() })
    };
    let (key, id) = state.find(source_parent, source_name)?;
    let source = resolve(source_parent, key, id)?;
    let lookup = state.lookup_entry(target_parent, target_name);
    let target = match (&lookup, mode) {
        (EntryLookup::Taken(..), RenameMode::Keep | RenameMode::KeepWhiteout) => return Err(Refusal::Exists),
        (EntryLookup::Taken(key, id), _) => Some(resolve(target_parent, *key, *id)?),
        (_, RenameMode::Exchange) => return Err(Refusal::NotFound),
        (EntryLookup::Free(_) | EntryLookup::Full, _) => None,
    };
    check_ancestry(ctx, &source, target_parent, target.as_ref(), mode)?;
    if target.as_ref().is_some_and(|target| target.id == source.id) {
        return Ok((Answer::Done, TreeChange::default()));
    }
    permission::may_remove(ctx.caller, source_directory, &source.inode)?;
    check_permission(state, ctx, &source, target_parent, target_directory, target.as_ref(), mode)?;
    if is_root(source.id) || target.as_ref().is_some_and(|target| is_root(target.id)) {
        return Err(Refusal::VolumeRoot);
    }
    // Files from before a change of their directory's class can still move within that tree.
    if source_directory.class() != target_directory.class() && !adds_claim(state, ctx, target_parent) {
        check_class(state, ctx, &source.inode, &target_directory)?;
        if let Some(target) = target.as_ref().filter(|_| mode == RenameMode::Exchange) {
            check_class(state, ctx, &target.inode, &source_directory)?;
        }
    }
    let whiteout =
        mode.leaves_whiteout().then(|| whiteout(state, ctx, source_parent, target_parent)).transpose()?;
    let mut left_behind = whiteout.as_ref().map(|whiteout| (whiteout.id, whiteout.inode.kind));
    let key = match &target {
        Some(target) if mode == RenameMode::Exchange => {
            check_links(state, &source, target)?;
            if source.inode.is_directory() && target.inode.is_directory() && source_parent != target_parent {
                probe!("rename exchanged directories of two parents");
            }
            left_behind = Some((target.id, target.inode.kind));
            target.key
        }
        Some(target) => {
            check_replaced(state, &source, target)?;
            if let Some(rule) = state.session_rule(ctx.session) {
                rule.permit_removal(target.id)?;
            }
            target.key
        }
        None => {
            if source.inode.is_directory() {
                check_limit(state, source_parent, target_parent)?;
            }
            let EntryLookup::Free(key) = lookup else { return Err(Refusal::NoSpace) };
            key
        }
    };
    assert!(source.key != key, "the entries must differ");
    let moved = Some((source.id, source.inode.kind));
    let entries = vec![
        EntryChange { key: source.key, name: source_name, old: Some(source.id), new: left_behind },
        EntryChange { key, name: target_name, old: target.map(|target| target.id), new: moved },
    ];
    Ok((Answer::Done, TreeChange { entries, created: whiteout }))
}

/// Does the provisioner move a finished claim, whose class it has chosen, into the root of its export? No pod sees that root.
fn adds_claim(state: &State, ctx: &ApplyContext<'_>, target_parent: InodeId) -> bool {
    let export = state.export_of(ctx.session).and_then(|owner| state.exports.get(owner));
    ctx.caller.is_root_itself()
        && export.is_some_and(|export| export.rule.quotas && export.root == target_parent)
}

/// The inode that takes the source's name. It is in the slot of the target's parent, whose group decides the rename.
fn whiteout(
    state: &State,
    ctx: &ApplyContext<'_>,
    source_parent: InodeId,
    target_parent: InodeId,
) -> Result<NewInode<'static>> {
    let id = state.next_id(ctx.region, IdKind::File, target_parent.slot()).ok_or(Refusal::NoSpace)?;
    let directory = state.namespace.directory(source_parent)?;
    let mut inode = Inode::file(0, ctx.caller.uid, ctx.caller.gid, ctx.time);
    inode.kind = FileKind::CharDevice;
    inode.gid = effects::inherited(ctx.caller, directory.rights(), None, inode.rights(), 0).gid;
    probe!("a rename leaves a whiteout");
    Ok(NewInode { id, inode, acls: Vec::new(), target: None, is_reserved: false })
}

/// Checks that neither source nor target is an ancestor of the other.
fn check_ancestry(
    ctx: &ApplyContext<'_>,
    source: &ResolvedEntry,
    target_parent: InodeId,
    target: Option<&ResolvedEntry>,
    mode: RenameMode,
) -> Result<()> {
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

/// Checks permission to add or replace the target. A directory that changes parent must also be writable,
/// because its `..` changes.
fn check_permission(
    state: &State,
    ctx: &ApplyContext<'_>,
    source: &ResolvedEntry,
    target_parent: InodeId,
    directory: InodeWithAcl<'_>,
    target: Option<&ResolvedEntry>,
    mode: RenameMode,
) -> Result<()> {
    let caller = ctx.caller;
    match target {
        Some(target) => permission::may_remove(caller, directory, &target.inode)?,
        None => permission::may_add(caller, directory)?,
    }
    if source.parent == target_parent {
        return Ok(());
    }
    if source.inode.is_directory() {
        permission::may(caller, state.namespace.inode_with_acl(source.id)?, Access::WRITE)?;
    }
    match target {
        Some(target) if mode == RenameMode::Exchange && target.inode.is_directory() => {
            permission::may(caller, state.namespace.inode_with_acl(target.id)?, Access::WRITE)
        }
        _ => Ok(()),
    }
}

/// Checks that `to` is below its link limit if it gains a subdirectory from `from`.
fn check_limit(state: &State, from: InodeId, to: InodeId) -> Result<()> {
    if from != to && u32::from(state.namespace.directory(to)?.links) >= state.config.links_max {
        probe!("link limit of a directory");
        return Err(Refusal::TooManyLinks);
    }
    Ok(())
}

fn check_links(state: &State, source: &ResolvedEntry, target: &ResolvedEntry) -> Result<()> {
    match (source.inode.is_directory(), target.inode.is_directory()) {
        (true, false) => check_limit(state, source.parent, target.parent),
        (false, true) => check_limit(state, target.parent, source.parent),
        _ => Ok(()),
    }
}

fn check_replaced(state: &State, source: &ResolvedEntry, target: &ResolvedEntry) -> Result<()> {
    match (source.inode.is_directory(), target.inode.is_directory()) {
        (true, false) => Err(Refusal::NotDirectory),
        (false, true) => Err(Refusal::IsDirectory),
        (true, true) if !state.namespace.is_empty_directory(target.id) => Err(Refusal::NotEmpty),
        (true, true) => {
            probe!("rename replaced an empty directory");
            Ok(())
        }
        (false, false) => Ok(()),
    }
}
