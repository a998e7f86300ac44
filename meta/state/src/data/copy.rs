//! Copy by reference, between files or within one. No data moves: both ranges refer to the same slices.

use super::{check_file, clear, mark_written};
use crate::apply::{ApplyContext, update};
use crate::{Live, State};
use mooseng_core::class::SLICE_BYTES_MAX;
use mooseng_core::extent::{COMMIT_EXTENTS_MAX, SIZE_MAX};
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::{FileExtent, Outcome, Refusal};
use mooseng_core::{plant, probe};
use std::collections::BTreeSet;

/// An inline slice with this many extents is not copied by reference.
const INLINE_EXTENTS_MAX: u32 = 128;

/// Copies a range. The source keeps its extents, so clearing the target range frees no copied slice.
pub(crate) fn copy_range(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    (source, source_offset): (InodeId, u64),
    (inode, offset): (InodeId, u64),
    length: u64,
) -> Outcome {
    let class = check_file(state, inode)?.class;
    check(state, (source, source_offset), (inode, offset), length)?;
    let extents = target_extents(state, (source, source_offset), offset, length)?;
    let slices: BTreeSet<SliceId> = extents.iter().map(|extent| extent.slice).collect();
    if !slices.iter().all(|slice| can_share(state, *slice, inode)) {
        return Err(Refusal::Unsupported);
    }
    let mut slices = slices.iter().filter_map(|slice| state.live.get(slice));
    // Inline slices will be stored together with others, so their own length does not matter.
    let length_stored = |live: &Live| if live.is_inline() { SLICE_BYTES_MAX } else { live.length };
    if !slices.all(|live| class.is_met_by(live.class, length_stored(live))) {
        return Err(Refusal::Unsupported);
    }
    let end = offset + length;
    state.check_size(inode, end, ctx.time)?;
    probe!("a range is copied by reference");
    if source != inode {
        state.mark_copied(source, &extents);
    }
    let cleared = clear(state, inode, offset, end);
    for extent in &extents {
        state.insert_extent(inode, extent);
        plant!("copied-slice-not-counted", (), state.release(extent.slice));
    }
    let added: u64 = extents.iter().map(|extent| u64::from(extent.length)).sum();
    if added < length {
        probe!("a hole is copied");
    }
    state.remove_file_capabilities(inode);
    update(state, inode, |record| {
        record.set_covered((record.covered() + added).saturating_sub(cleared));
        record.set_size(record.size().max(end));
        mark_written(record, ctx);
    })
}

/// May a new extent of this file refer to the slice? Inline slices are restricted: a worker stores one under
/// a slice id from its files' slot, and a single log entry then moves all of its extents.
fn can_share(state: &State, slice: SliceId, inode: InodeId) -> bool {
    let inline = state.live.get(&slice).filter(|live| live.is_inline());
    inline.is_none_or(|live| slice.slot() == inode.slot() && live.extents < INLINE_EXTENTS_MAX)
}

fn check(
    state: &State,
    (source, source_offset): (InodeId, u64),
    (inode, offset): (InodeId, u64),
    length: u64,
) -> Result<(), Refusal> {
    // No group refers to the slices of another. The kernel then copies the bytes.
    if !state.owns(source) || source == InodeId::UNUSED {
        return Err(Refusal::Unsupported);
    }
    let attr = check_file(state, source)?;
    // An orphan is deleted on last close, so a client that loses the reply could not find out whether the
    // copy happened.
    if attr.links == 0 {
        return Err(Refusal::Unsupported);
    }
    let in_bounds = |from: u64| from.checked_add(length).is_some_and(|end| end <= SIZE_MAX);
    let overlap = source == inode && source_offset.abs_diff(offset) < length;
    if length == 0 || overlap || !in_bounds(source_offset) || !in_bounds(offset) {
        return Err(Refusal::Invalid);
    }
    if source_offset + length > attr.size { Err(Refusal::Conflict) } else { Ok(()) }
}

/// Returns the extents of the source range, shifted to the target offset.
fn target_extents(
    state: &State,
    (source, from): (InodeId, u64),
    offset: u64,
    length: u64,
) -> Result<Vec<FileExtent>, Refusal> {
    let to = from + length;
    let mut moved = Vec::new();
    for extent in state.extents_in(source, from, to).filter_map(|extent| extent.clipped(from, to)) {
        moved.extend(extent.moved(extent.offset - from + offset));
        if moved.len() > COMMIT_EXTENTS_MAX {
            return Err(Refusal::Conflict);
        }
    }
    Ok(moved)
}
