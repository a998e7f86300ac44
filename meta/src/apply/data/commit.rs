//! Commit and compact: slices become part of a file.

use super::super::Moment;
use super::{check_file, clear, rules};
use crate::permission;
use crate::state::State;
use mooseng_core::extent::{COMMIT_EXTENTS_MAX, ranges};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, CommitTerms, FileExtent, NewSlice, Outcome, Refusal, without_set_id};
use mooseng_core::time::WallTime;
use mooseng_core::{plant, probe};

/// Refuses, in this order: no such file, what makes no sense, a slice that is not pending for the
/// session, one with too few parts, a file of another version than the commit asks for.
pub(in super::super) fn commit(
    state: &mut State,
    moment: &Moment<'_>,
    inode: InodeId,
    (slices, extents): (&[NewSlice], &[FileExtent]),
    (mtime, terms): (WallTime, &CommitTerms),
) -> Outcome {
    let attr = check_file(state, inode)?;
    rules::check(state, moment.session, inode, slices, extents)?;
    if extents.len() > state.config.commit_extents_max as usize {
        return Err(Refusal::Invalid);
    }
    let extents = &rules::placed(extents, attr.size, terms.append)?[..];
    if terms.version.is_some_and(|version| version != attr.version) {
        probe!("a file has changed since the data of a lost session were written");
        plant!("fence-not-checked", return Err(Refusal::Conflict), ());
    }
    let (cleared, laid) = lay(state, inode, slices, extents);
    let end = extents.iter().map(FileExtent::end).max().unwrap_or(0);
    let changed = state.inodes.change(&inode, |held| {
        held.set_covered((held.covered() + laid).saturating_sub(cleared));
        held.set_size(held.size().max(end));
        held.mtime = mtime;
        held.mode = permission::written_mode(moment.caller, held.mode);
        if terms.clear_set_id {
            held.mode = plant!("write-keeps-set-uid", without_set_id(held.mode), held.mode);
        }
        // Both times are that of the write. If the writer's clock is behind, ctime still has to change.
        let time = if mtime >= held.ctime { mtime } else { moment.time };
        held.changed(time);
    });
    changed.map(|held| Answer::Attr(held.attr(inode))).ok_or(Refusal::Stale)
}

/// Moves bytes to other slices. What was written, cut or punched since they were copied stays as it is; a new
/// slice of which nothing is used is condemned.
pub(in super::super) fn compact(
    state: &mut State,
    moment: &Moment<'_>,
    inode: InodeId,
    replaced: &[FileExtent],
    (slices, extents): (&[NewSlice], &[FileExtent]),
) -> Outcome {
    check_file(state, inode)?;
    rules::check(state, moment.session, inode, slices, extents)?;
    let same_place = ranges(replaced).is_some_and(|replaced| Some(replaced) == ranges(extents));
    if replaced.len() > COMMIT_EXTENTS_MAX || !same_place || slices.iter().any(NewSlice::is_inline) {
        return Err(Refusal::Invalid);
    }
    let there = state.still_there(inode, replaced);
    if there != replaced {
        probe!("what was to be compacted has changed");
    }
    slices.iter().for_each(|info| state.enliven(info));
    let mut new = extents.iter().peekable();
    for (from, to) in ranges(&there).unwrap_or_default() {
        clear(state, inode, from, to);
        while new.next_if(|extent| extent.end() <= from).is_some() {}
        for extent in new.clone().take_while(|extent| extent.offset < to) {
            extent.clipped(from, to).iter().for_each(|part| state.lay(inode, part));
        }
    }
    slices.iter().for_each(|info| state.release(info.slice));
    state.attr(inode).map(Answer::Attr).ok_or(Refusal::Stale)
}

/// Lays extents of new slices over a file, one after the other; gives how many bytes of others, or
/// of each other, they covered, and how many they have.
pub(super) fn lay(
    state: &mut State,
    inode: InodeId,
    slices: &[NewSlice],
    extents: &[FileExtent],
) -> (u64, u64) {
    let (mut cleared, mut laid) = (0, 0);
    slices.iter().for_each(|info| state.enliven(info));
    for extent in extents {
        let (from, to) = (extent.offset, extent.end());
        plant!("map-order-oldest-on-top", cleared += clear(state, inode, from, to), {
            if state.extents_in(inode, from, to).next().is_some() {
                continue;
            }
        });
        state.lay(inode, extent);
        laid += u64::from(extent.length);
    }
    // They were held until now: one that others of this commit cover wholly goes again.
    slices.iter().for_each(|info| state.release(info.slice));
    (cleared, laid)
}
