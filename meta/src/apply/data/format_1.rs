//! Legacy rules for log entries of format 1, written by builds before 17 December 2026. Replaying such an
//! entry must produce the same state as in those builds, because the log has the state hash. The differences:
//!
//! - A commit set ctime to the time of its entry, not to that of the write.
//! - A chunk of a file had a limited number of extents. Operations over the limit were refused.
//! - A compaction was refused if anything in its range had changed, and it raised the version of the file.
//!
//! Delete this file once no data directories of those builds remain.

use super::super::{ApplyContext, update};
use super::commit::overlay;
use super::{check_file, clear, rules};
use crate::permission;
use crate::state::State;
use mooseng_core::class::CHUNK_BYTES;
use mooseng_core::extent::{SIZE_MAX, chunk_of};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{FileExtent, NewSlice, Op, Outcome, Refusal};
use mooseng_core::time::WallTime;
use std::collections::BTreeSet;

/// Executes an operation from a format 1 entry. Cases not listed above follow the current rules.
pub(in super::super) fn execute(state: &mut State, ctx: &ApplyContext<'_>, op: &Op) -> Outcome {
    match op {
        Op::Commit { inode, slices, extents, mtime, .. } => {
            commit(state, ctx, *inode, (slices, extents), *mtime)
        }
        Op::Compact { inode, replaced, slices, extents } => {
            compact(state, ctx, *inode, replaced, (slices, extents))
        }
        Op::Punch { inode, offset, length } if punch_exceeds_limit(state, *inode, *offset, *length) => {
            Err(Refusal::TooFragmented)
        }
        _ => super::super::execute(state, ctx, op),
    }
}

fn commit(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    inode: InodeId,
    (slices, extents): (&[NewSlice], &[FileExtent]),
    mtime: WallTime,
) -> Outcome {
    check_file(state, inode)?;
    rules::check(state, ctx.session, inode, slices, extents)?;
    if is_too_fragmented(state, inode, None, extents) {
        return Err(Refusal::TooFragmented);
    }
    let (cleared, added) = overlay(state, inode, slices, extents);
    let end = extents.iter().map(FileExtent::end).max().unwrap_or(0);
    update(state, inode, |record| {
        record.set_covered((record.covered() + added).saturating_sub(cleared));
        record.set_size(record.size().max(end));
        record.mtime = mtime;
        record.mode = permission::written_mode(ctx.caller, record.mode);
        record.changed(ctx.time);
    })
}

fn compact(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    inode: InodeId,
    replaced: &[FileExtent],
    (slices, extents): (&[NewSlice], &[FileExtent]),
) -> Outcome {
    check_file(state, inode)?;
    rules::check(state, ctx.session, inode, slices, extents)?;
    let (Some(first), Some(last)) = (replaced.first(), replaced.last()) else {
        return Err(Refusal::Invalid);
    };
    let (from, to) = (first.offset, last.end());
    if extents.iter().any(|extent| extent.offset < from || extent.end() > to) {
        return Err(Refusal::Invalid);
    }
    let current = state.extents_in(inode, from, to).filter_map(|extent| extent.clipped(from, to));
    if !current.eq(replaced.iter().copied()) {
        return Err(Refusal::Conflict);
    }
    if is_too_fragmented(state, inode, Some((from, to)), extents) {
        return Err(Refusal::TooFragmented);
    }
    let cleared = clear(state, inode, from, to);
    let (over, added) = overlay(state, inode, slices, extents);
    update(state, inode, |record| {
        record.set_covered((record.covered() + added).saturating_sub(cleared + over));
        // Increments the version but keeps ctime.
        record.changed(record.ctime);
    })
}

/// Max extents per chunk. Format 1 stored it in the config field that now limits a commit.
fn extents_max(state: &State) -> usize {
    state.config.commit_extents_max as usize
}

/// Would a chunk exceed its extent limit after removing the range `cleared` and overlaying `extents`?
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
        // Fast path: each new extent splits at most one other.
        if state.extents_in(inode, from, to).take(max).count() + 2 * over.len() <= max {
            return false;
        }
        let mut ranges: Vec<(u64, u64)> =
            state.extents_in(inode, from, to).map(|extent| (extent.offset, extent.end())).collect();
        cleared.iter().for_each(|(from, to)| cut_out(&mut ranges, *from, *to));
        for extent in over {
            cut_out(&mut ranges, extent.offset, extent.end());
            ranges.push((extent.offset, extent.end()));
        }
        ranges.len() > max
    })
}

fn cut_out(ranges: &mut Vec<(u64, u64)>, from: u64, to: u64) {
    let pieces = |(start, end): (u64, u64)| [(start, end.min(from)), (start.max(to), end)];
    *ranges = ranges.drain(..).flat_map(pieces).filter(|(start, end)| start < end).collect();
}

/// Would the hole split an extent in a chunk that is at its extent limit?
fn punch_exceeds_limit(state: &State, inode: InodeId, from: u64, length: u64) -> bool {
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
