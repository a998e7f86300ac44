//! setattr, and access times that clients report.

use crate::apply::{ApplyContext, DataMode, update};
use crate::{State, data};
use mooseng_core::extent::SIZE_MAX;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::rules::{effects, permission};
use mooseng_core::namespace::{ACCESS_TIMES_MAX, AccessTime, Answer, AttrChange, FileKind, Outcome, Refusal};
use mooseng_core::probe;

/// Sets attributes. Always updates ctime and the version, even if `change` is empty. Setting the size, even
/// to its current value, also updates mtime unless `change` sets one.
pub(crate) fn set(state: &mut State, ctx: &ApplyContext<'_>, inode: InodeId, change: &AttrChange) -> Outcome {
    let record = state.namespace.inode_with_acl(inode)?;
    let kind = record.kind;
    if let Some(size) = change.size {
        if kind == FileKind::Directory {
            return Err(Refusal::IsDirectory);
        }
        if kind != FileKind::Regular || size > SIZE_MAX {
            return Err(Refusal::Invalid);
        }
    }
    permission::may_change(ctx.caller, record, change)?;
    let mode = effects::changed_mode(ctx.caller, record.rights(), change);
    state.check_owners_of_change(inode, change, ctx.time)?;
    if let Some(size) = change.size {
        state.check_size(inode, size, ctx.time)?;
        if ctx.data == DataMode::Direct {
            data::truncate(state, inode, size);
        }
    }
    if kind != FileKind::Directory && (change.size.is_some() || change.uid.or(change.gid).is_some()) {
        state.namespace.remove_file_capabilities(inode);
    }
    update(state, inode, |record| {
        record.mode = mode;
        record.uid = change.uid.unwrap_or(record.uid);
        record.gid = change.gid.unwrap_or(record.gid);
        if let Some(size) = change.size {
            record.set_size(size);
            record.mtime = ctx.time;
        }
        record.atime = effects::changed_time(change.atime, record.atime, ctx.time);
        record.mtime = effects::changed_time(change.mtime, record.mtime, ctx.time);
        match change.size {
            Some(_) => record.contents_changed(ctx.time),
            None => record.changed(ctx.time),
        }
    })
}

/// Stores reported access times. This recalls no leases, so ctime and version must not change: caches compare
/// them.
pub(crate) fn set_access_times(state: &mut State, times: &[AccessTime]) -> Outcome {
    if times.is_empty() || times.len() > ACCESS_TIMES_MAX {
        return Err(Refusal::Invalid);
    }
    for time in times {
        let Some(record) = state.namespace.inodes.get(&time.inode).filter(|record| !record.is_hidden())
        else {
            continue;
        };
        let (version, atime) = (record.version(), record.atime);
        let replaces = time.replaces(version, atime);
        if replaces {
            state.namespace.inodes.change(&time.inode, |record| record.atime = time.atime);
        } else {
            probe!("a reported access time is outdated");
        }
    }
    Ok(Answer::Done)
}
