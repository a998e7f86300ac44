//! What files are made of: slices granted and given back, committed as extents, copied by reference, and cut off
//! again where a file is written over, shortened or punched.

mod commit;
mod copy;
mod format_1;
mod inline;
mod rules;

pub(super) use commit::{commit, compact};
pub(super) use copy::copy_range;
pub(super) use format_1::carry_out as carry_out_format_1;
pub(super) use inline::store_inline;

use super::Moment;
use crate::permission;
use crate::state::{Inode, SliceState, State};
use mooseng_core::class::StorageClass;
use mooseng_core::extent::{GRANT_MAX, SIZE_MAX};
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::{Answer, Attr, FileKind, Op, Outcome, Refusal};
use mooseng_core::{plant, probe};

pub(super) fn grant(state: &mut State, moment: &Moment<'_>, inode: InodeId, count: u32) -> Outcome {
    check_file(state, inode)?;
    if !(1..=GRANT_MAX).contains(&count) {
        return Err(Refusal::Invalid);
    }
    let pending = state.pending_count(moment.session) as u64 + u64::from(count);
    if pending > u64::from(state.config.pending_max) {
        probe!("a session has too many pending slices");
        return Err(Refusal::TooManyPending);
    }
    let first = state.next_slices(moment.region, inode.slot(), count).ok_or(Refusal::NoSpace)?;
    state.grant(moment.session, first, count);
    Ok(Answer::Slices { first, count })
}

/// All of them or none.
pub(super) fn abandon(state: &mut State, moment: &Moment<'_>, slices: &[SliceId]) -> Outcome {
    let slot = slices.first().ok_or(Refusal::Invalid)?.slot();
    if slices.len() > GRANT_MAX as usize || slices.iter().any(|slice| slice.slot() != slot) {
        return Err(Refusal::Invalid);
    }
    if slices.iter().any(|slice| state.slice_state(*slice) != SliceState::Pending(moment.session)) {
        return Err(Refusal::NotPending);
    }
    slices.iter().for_each(|slice| state.take_pending(*slice));
    Ok(Answer::Done)
}

pub(super) fn punch(
    state: &mut State,
    moment: &Moment<'_>,
    inode: InodeId,
    offset: u64,
    length: u64,
) -> Outcome {
    check_file(state, inode)?;
    let to = offset.saturating_add(length);
    if length == 0 || to > SIZE_MAX {
        return Err(Refusal::Invalid);
    }
    let cleared = clear(state, inode, offset, to);
    let changed = state.inodes.change(&inode, |held| {
        held.set_covered(held.covered().saturating_sub(cleared));
        held.mtime = moment.time;
        held.mode = permission::written_mode(moment.caller, held.mode);
        held.changed(moment.time);
    });
    changed.map(|held| Answer::Attr(held.attr(inode))).ok_or(Refusal::Stale)
}

/// Unlike a change of attributes it never shortens the file: another client may have written behind `size`.
pub(super) fn lengthen(state: &mut State, moment: &Moment<'_>, inode: InodeId, size: u64) -> Outcome {
    let held = check_file(state, inode)?;
    if size > SIZE_MAX {
        return Err(Refusal::Invalid);
    }
    if held.size >= size {
        return Ok(Answer::Attr(held));
    }
    let changed = state.inodes.change(&inode, |held| {
        held.set_size(size);
        held.mtime = moment.time;
        held.mode = permission::written_mode(moment.caller, held.mode);
        held.changed(moment.time);
    });
    changed.map(|held| Answer::Attr(held.attr(inode))).ok_or(Refusal::Stale)
}

/// Has this change of a file to wait until more of what was cut out of the file is deleted? Only so many
/// ranges may be left to delete: what a change does to them takes time, too.
pub(super) fn has_to_wait(state: &State, op: &Op, cuts_max: u32) -> bool {
    let inode = match op {
        Op::Commit { inode, .. }
        | Op::Compact { inode, .. }
        | Op::Punch { inode, .. }
        | Op::CopyRange { inode, .. } => *inode,
        Op::SetAttr { inode, change } if change.size.is_some() => *inode,
        _ => return false,
    };
    cuts_max > 0 && state.has_cuts_at_least(inode, cuts_max)
}

/// What lies behind a file's new end is gone: when it grows again it reads as zeros there.
pub(super) fn shorten(state: &mut State, inode: InodeId, size: u64) {
    let cleared = plant!("truncate-keeps-tail", clear(state, inode, size, u64::MAX), 0);
    if cleared > 0 {
        state.inodes.change(&inode, |held| held.set_covered(held.covered().saturating_sub(cleared)));
    }
}

/// The file is gone, and all that it was made of: what the command may not delete is left for later ones.
pub(super) fn drop_all(state: &mut State, inode: InodeId) {
    if state.extents_in(inode, 0, u64::MAX).next().is_some() {
        state.hide(inode, 0, u64::MAX);
    }
    state.delete_hidden_of(inode);
}

pub(super) fn set_class(
    state: &mut State,
    moment: &Moment<'_>,
    inode: InodeId,
    class: StorageClass,
) -> Outcome {
    let held = state.inodes.get(&inode).ok_or(Refusal::Stale)?;
    if !matches!(held.kind, FileKind::Regular | FileKind::Directory) {
        return Err(Refusal::Invalid);
    }
    permission::must_own(moment.caller, held)?;
    let changed = state.inodes.change(&inode, |held| {
        held.set_class(class);
        held.changed(moment.time);
    });
    changed.map(|held| Answer::Attr(held.attr(inode))).ok_or(Refusal::Stale)
}

/// Cuts a range out of a file; gives how many bytes extents covered there. What the command may not delete
/// is hidden, and left for later ones.
fn clear(state: &mut State, inode: InodeId, from: u64, to: u64) -> u64 {
    let mut cleared = 0;
    let mut at = from;
    while at < to {
        let next = state.extents_in(inode, at, to).next();
        let Some(extent) = next else { break };
        if state.deletable == 0 && extent.offset >= from {
            if (from, to) != (0, u64::MAX) {
                return cleared + state.cut_later(inode, at, to);
            }
            // Nothing is left, so nothing has to be counted.
            state.hide(inode, at, to);
            return state.inodes.get(&inode).map_or(0, Inode::covered);
        }
        let inside = extent.clipped(from, to).map_or(0, |inside| u64::from(inside.length));
        assert!(inside > 0, "an extent of the range");
        if extent.offset < from && extent.end() > to {
            probe!("an extent is split in two");
        }
        state.cut(inode, &extent, from, to);
        state.deletable = state.deletable.saturating_sub(1);
        cleared += inside;
        at = extent.end().min(to);
    }
    cleared
}

/// The inode has to be a regular file.
pub(super) fn check_file(state: &State, inode: InodeId) -> Result<Attr, Refusal> {
    let held = state.inodes.get(&inode).ok_or(Refusal::Stale)?;
    match held.kind {
        FileKind::Regular => Ok(held.attr(inode)),
        FileKind::Directory => Err(Refusal::IsDirectory),
        _ => Err(Refusal::Invalid),
    }
}
