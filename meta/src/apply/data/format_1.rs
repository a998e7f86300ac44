//! How builds before 17 December 2026 changed the data of files, where it differs from today. They wrote log entries
//! of format 1. A replica that applies such an entry has to come to the same state as they did: its hash is in the log.
//!
//! - A commit set ctime to the time of its entry, not to that of the write.
//! - A chunk of a file had a limited number of extents. What would have exceeded it was refused.
//! - A compaction was refused if anything in its range had changed, and it raised the version of the file.
//!
//! This file can go when nobody has a data directory of such a build any more.

use super::super::Moment;
use super::commit::lay;
use super::{check_file, clear, rules};
use crate::permission;
use crate::state::State;
use mooseng_core::class::CHUNK_BYTES;
use mooseng_core::extent::{SIZE_MAX, chunk_of};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, FileExtent, NewSlice, Op, Outcome, Refusal};
use mooseng_core::time::WallTime;
use std::collections::BTreeSet;

/// Carries out a change of an entry of format 1. What is not listed above follows today's rules.
pub(in super::super) fn carry_out(state: &mut State, moment: &Moment<'_>, op: &Op) -> Outcome {
    match op {
        Op::Commit { inode, slices, extents, mtime, .. } => {
            commit(state, moment, *inode, (slices, extents), *mtime)
        }
        Op::Compact { inode, replaced, slices, extents } => {
            compact(state, moment, *inode, replaced, (slices, extents))
        }
        Op::Punch { inode, offset, length } if is_split_too_often(state, *inode, *offset, *length) => {
            Err(Refusal::TooFragmented)
        }
        _ => super::super::carry_out(state, moment, op),
    }
}

fn commit(
    state: &mut State,
    moment: &Moment<'_>,
    inode: InodeId,
    (slices, extents): (&[NewSlice], &[FileExtent]),
    mtime: WallTime,
) -> Outcome {
    check_file(state, inode)?;
    rules::check(state, moment.session, inode, slices, extents)?;
    if is_too_fragmented(state, inode, None, extents) {
        return Err(Refusal::TooFragmented);
    }
    let (cleared, laid) = lay(state, inode, slices, extents);
    let end = extents.iter().map(FileExtent::end).max().unwrap_or(0);
    let changed = state.inodes.change(&inode, |held| {
        held.set_covered((held.covered() + laid).saturating_sub(cleared));
        held.set_size(held.size().max(end));
        held.mtime = mtime;
        held.mode = permission::written_mode(moment.caller, held.mode);
        held.changed(moment.time);
    });
    changed.map(|held| Answer::Attr(held.attr(inode))).ok_or(Refusal::Stale)
}

fn compact(
    state: &mut State,
    moment: &Moment<'_>,
    inode: InodeId,
    replaced: &[FileExtent],
    (slices, extents): (&[NewSlice], &[FileExtent]),
) -> Outcome {
    check_file(state, inode)?;
    rules::check(state, moment.session, inode, slices, extents)?;
    let (Some(first), Some(last)) = (replaced.first(), replaced.last()) else {
        return Err(Refusal::Invalid);
    };
    let (from, to) = (first.offset, last.end());
    if extents.iter().any(|extent| extent.offset < from || extent.end() > to) {
        return Err(Refusal::Invalid);
    }
    let there = state.extents_in(inode, from, to).filter_map(|extent| extent.clipped(from, to));
    if !there.eq(replaced.iter().copied()) {
        return Err(Refusal::Conflict);
    }
    if is_too_fragmented(state, inode, Some((from, to)), extents) {
        return Err(Refusal::TooFragmented);
    }
    let cleared = clear(state, inode, from, to);
    let (over, laid) = lay(state, inode, slices, extents);
    let changed = state.inodes.change(&inode, |held| {
        held.set_covered((held.covered() + laid).saturating_sub(cleared + over));
        // The version grows, and ctime stays.
        held.changed(held.ctime);
    });
    changed.map(|held| Answer::Attr(held.attr(inode))).ok_or(Refusal::Stale)
}

/// The most extents of a chunk. The configuration had this number where it has the limit of one commit today.
fn extents_max(state: &State) -> usize {
    state.config.commit_extents_max as usize
}

/// Would a chunk have more extents than it may have, with a range cleared and these extents laid over what is there?
fn is_too_fragmented(
    state: &State,
    inode: InodeId,
    cleared: Option<(u64, u64)>,
    extents: &[FileExtent],
) -> bool {
    let chunks: BTreeSet<u64> = extents.iter().map(|extent| chunk_of(extent.offset)).collect();
    let max = extents_max(state);
    chunks.into_iter().any(|chunk| {
        let (from, to) = (chunk * CHUNK_BYTES, (chunk + 1) * CHUNK_BYTES);
        let over: Vec<&FileExtent> =
            extents.iter().filter(|extent| chunk_of(extent.offset) == chunk).collect();
        // Each one splits one other at most: usually it is enough to count.
        if state.extents_in(inode, from, to).take(max).count() + 2 * over.len() <= max {
            return false;
        }
        let mut held: Vec<(u64, u64)> =
            state.extents_in(inode, from, to).map(|extent| (extent.offset, extent.end())).collect();
        cleared.iter().for_each(|(from, to)| cut_out(&mut held, *from, *to));
        for extent in over {
            cut_out(&mut held, extent.offset, extent.end());
            held.push((extent.offset, extent.end()));
        }
        held.len() > max
    })
}

fn cut_out(held: &mut Vec<(u64, u64)>, from: u64, to: u64) {
    let pieces = |(start, end): (u64, u64)| [(start, end.min(from)), (start.max(to), end)];
    *held = held.drain(..).flat_map(pieces).filter(|(start, end)| start < end).collect();
}

/// Would a hole split an extent of a chunk that has as many as it may have?
fn is_split_too_often(state: &State, inode: InodeId, from: u64, length: u64) -> bool {
    let to = from.saturating_add(length);
    if length == 0 || to > SIZE_MAX {
        return false;
    }
    let Some(extent) = state.extents_in(inode, from, to).next() else { return false };
    if extent.offset >= from || extent.end() <= to {
        return false;
    }
    let chunk = chunk_of(extent.offset);
    let in_chunk = state.extents_in(inode, chunk * CHUNK_BYTES, (chunk + 1) * CHUNK_BYTES);
    in_chunk.take(extents_max(state)).count() >= extents_max(state)
}
