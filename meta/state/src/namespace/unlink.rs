//! unlink and rmdir.

use crate::apply::{ApplyContext, touch};
use crate::command::Reply;
use crate::{EntryKey, Orphan, State, data, volumes};
use mooseng_core::id::{IdKind, InodeId};
use mooseng_core::namespace::rules::permission;
use mooseng_core::namespace::{Answer, Name, Outcome, Refusal};
use mooseng_core::probe;

/// unlink. Refuses directories. Removing the last link orphans the inode.
pub(crate) fn file(state: &mut State, ctx: &ApplyContext<'_>, parent: InodeId, name: &Name) -> Outcome {
    let (key, inode) = find_removable(state, ctx, parent, name)?;
    if state.linked_inode(inode)?.is_directory() {
        return Err(Refusal::IsDirectory);
    }
    state.remove_entry(key);
    drop_link(state, ctx, parent, inode);
    touch(state, ctx, parent, 0);
    Ok(Answer::Done)
}

/// rmdir. Refusals, in order: not a directory, the root of a volume that is not dropped, not empty.
pub(crate) fn directory(state: &mut State, ctx: &ApplyContext<'_>, parent: InodeId, name: &Name) -> Outcome {
    let (key, inode) = find_removable(state, ctx, parent, name)?;
    if !state.linked_inode(inode)?.is_directory() {
        return Err(Refusal::NotDirectory);
    }
    if volumes::is_root(inode) && !state.linked_inode(inode)?.is_dropped() {
        return Err(Refusal::VolumeRoot);
    }
    if !state.is_empty(inode) {
        return Err(Refusal::NotEmpty);
    }
    state.remove_entry(key);
    drop_link(state, ctx, parent, inode);
    touch(state, ctx, parent, -1);
    Ok(Answer::Done)
}

/// Looks up an entry and checks that the caller may remove it.
fn find_removable(
    state: &State,
    ctx: &ApplyContext<'_>,
    parent: InodeId,
    name: &Name,
) -> Result<(EntryKey, InodeId), Refusal> {
    let directory = state.directory(parent)?;
    permission::may_search(ctx.caller, directory)?;
    let (key, inode) = state.find(parent, name)?;
    permission::may_remove(ctx.caller, directory, state.linked_inode(inode)?)?;
    Ok((key, inode))
}

/// Drops a link after its entry was removed. A directory is deleted immediately. Any other inode that loses
/// its last link remains as an orphan until no client has it open.
pub(super) fn drop_link(state: &mut State, ctx: &ApplyContext<'_>, parent: InodeId, inode: InodeId) {
    if inode.kind() == IdKind::Directory {
        state.remove_inode(inode);
        return;
    }
    let changed = state.inodes.change(&inode, |record| {
        record.links = record.links.saturating_sub(1);
        record.changed(ctx.time);
    });
    if changed.is_some_and(|record| record.links > 0) {
        probe!("one of several hard links is removed");
        return;
    }
    state.orphans.insert(inode, Orphan);
    state.limit_orphan(inode, parent);
}

/// Deletes orphans that no client has open according to the leader, with their extents. Ignores other inodes.
/// An orphan with cuts or an intent may be left to the next command.
pub(crate) fn collect(state: &mut State, orphans: &[InodeId]) -> Reply {
    for inode in orphans {
        let deferred = state.deletable == 0 && state.cuts_in(*inode, 0, u64::MAX).next().is_some();
        if !deferred
            && !state.is_locked(*inode)
            && volumes::before_collection(state, *inode)
            && state.orphans.remove(inode).is_some()
        {
            data::drop_extents(state, *inode);
            state.remove_inode(*inode);
        }
    }
    Reply::Done
}
