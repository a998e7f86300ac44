//! unlink and rmdir.

use super::plan::{EntryChange, Planned};
use crate::apply::ApplyContext;
use crate::{EntryKey, Inode, Result, State, data, volumes};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::rules::permission;
use mooseng_core::namespace::{Answer, Name, Refusal};

/// unlink. Refuses directories. Removing the last link orphans the inode.
pub(crate) fn file<'a>(
    state: &State,
    ctx: &ApplyContext<'_>,
    parent: InodeId,
    name: &'a Name,
) -> Planned<'a> {
    let (key, inode, record) = find_removable(state, ctx, parent, name)?;
    if record.is_directory() {
        return Err(Refusal::IsDirectory);
    }
    Ok((Answer::Done, EntryChange { key, name, old: Some(inode), new: None }.into()))
}

/// rmdir. Refusals, in order: not a directory, the root of a volume that is not dropped, not empty.
pub(crate) fn directory<'a>(
    state: &State,
    ctx: &ApplyContext<'_>,
    parent: InodeId,
    name: &'a Name,
) -> Planned<'a> {
    let (key, inode, record) = find_removable(state, ctx, parent, name)?;
    if !record.is_directory() {
        return Err(Refusal::NotDirectory);
    }
    if volumes::is_root(inode) && !record.is_dropped() {
        return Err(Refusal::VolumeRoot);
    }
    if !state.namespace.is_empty_directory(inode) {
        return Err(Refusal::NotEmpty);
    }
    Ok((Answer::Done, EntryChange { key, name, old: Some(inode), new: None }.into()))
}

/// Looks up an entry and checks that the caller may remove it.
fn find_removable<'s>(
    state: &'s State,
    ctx: &ApplyContext<'_>,
    parent: InodeId,
    name: &Name,
) -> Result<(EntryKey, InodeId, &'s Inode)> {
    let directory = state.namespace.directory(parent)?;
    permission::may_search(ctx.caller, directory)?;
    let (key, inode) = state.find(parent, name)?;
    let record = state.namespace.linked_inode(inode)?;
    permission::may_remove(ctx.caller, directory, record)?;
    Ok((key, inode, record))
}

/// Deletes orphans that no client has open according to the leader, with their extents. Ignores other inodes.
/// Those in the trash are only hidden.
/// An orphan with cuts, an intent or much to save for snapshots may be left to the next command.
pub(crate) fn collect(state: &mut State, orphans: &[InodeId]) {
    let mut saving_left = state.data.deletable as usize;
    for inode in orphans {
        let deferred = state.data.deletable == 0 && state.data.cuts_in(*inode, 0, u64::MAX).next().is_some();
        let is_deleted = state.namespace.is_orphan(*inode) && !state.trash.is_trashed(*inode);
        if !deferred
            && (!is_deleted || state.save_first(*inode, 0..u64::MAX, &mut saving_left))
            && !state.is_locked(*inode)
            && volumes::before_collection(state, *inode)
            && state.namespace.orphans.remove(inode).is_some()
        {
            state.uncount_orphan(*inode);
            if !state.hide_if_trashed(*inode) {
                data::drop_extents(state, *inode);
                state.remove_inode(*inode);
            }
        }
    }
}
