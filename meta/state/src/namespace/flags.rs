//! Inode flags: setting them, and the changes of file data that they forbid. `permission` applies them to names and
//! attributes.

use crate::apply::{ApplyContext, update};
use crate::{Result, State};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::rules::permission;
use mooseng_core::namespace::{FileKind, InodeFlags, Op, Outcome, Refusal, Shape};

/// Replaces an inode's flags. The owner may only set the flags that it already has. As on ext4, an inode that stays
/// immutable keeps its other flags.
pub(crate) fn set(state: &mut State, ctx: &ApplyContext<'_>, inode: InodeId, flags: InodeFlags) -> Outcome {
    let record = state.namespace.inodes.get(&inode).ok_or(Refusal::Stale)?;
    if !matches!(record.kind, FileKind::Regular | FileKind::Directory) {
        return Err(Refusal::Unsupported);
    }
    permission::must_own(ctx.caller, record)?;
    let stays_immutable =
        record.flags().contains(InodeFlags::IMMUTABLE) && flags.contains(InodeFlags::IMMUTABLE);
    if flags != record.flags() && (stays_immutable || !ctx.caller.is_root()) {
        return Err(Refusal::NotPermitted);
    }
    update(state, inode, |record| {
        record.set_flags(flags);
        record.changed(ctx.time);
    })
}

/// Refuses an operation on a file's data if its flags forbid it. Compaction changes no contents, so it continues.
///
/// As on Linux, `open` decides who may write to an append-only file: an earlier handle can still overwrite it.
pub(crate) fn check_data_change(state: &State, op: &Op) -> Result<()> {
    let Shape { inodes, forbidding_flags, .. } = op.shape();
    if forbidding_flags == InodeFlags::NONE {
        return Ok(());
    }
    let Some(record) = inodes[0].and_then(|inode| state.namespace.inodes.get(&inode)) else { return Ok(()) };
    let checked = record.flags().refuse_if(forbidding_flags);
    // The client wrote these data before it lost its lease. It must learn that the file changed since.
    if let Op::Commit { terms, .. } = op
        && terms.version.is_some_and(|version| version != record.version())
    {
        return checked.map_err(|_| Refusal::Conflict);
    }
    checked
}
