//! Commit and compact: both add new slices to a file.

use super::{check_file, check_stored_file, clear, clear_unsaved, rules};
use crate::State;
use crate::apply::{ApplyContext, DataMode, update};
use mooseng_core::extent::{COMMIT_EXTENTS_MAX, ranges};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::rules::effects;
use mooseng_core::namespace::{Answer, CommitTerms, FileExtent, NewSlice, Outcome, Refusal};
use mooseng_core::time::WallTime;
use mooseng_core::{plant, probe};

/// Adds written slices to a file.
///
/// Refusals, in order: no such file, invalid arguments, slice not pending for this session, too few parts,
/// contents changed since the named version, data in the way, quota exceeded.
pub(crate) fn commit(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    inode: InodeId,
    (slices, extents): (&[NewSlice], &[FileExtent]),
    (mtime, terms): (WallTime, &CommitTerms),
) -> Outcome {
    let attr = check_file(state, inode)?;
    if ctx.data != DataMode::Forwarded {
        rules::check(state, ctx.session, inode, slices, extents)?;
        if extents.len() > state.config.commit_extents_max as usize {
            return Err(Refusal::Invalid);
        }
    }
    let extents = &rules::placed(extents, attr.size, terms.append)?[..];
    let record = state.namespace.inodes().get(&inode).ok_or(Refusal::Stale)?;
    if terms.version.is_some_and(|version| !record.has_contents_of(version)) {
        probe!("a file changed after a lost session wrote to it");
        return Err(Refusal::Conflict);
    }
    let replaces =
        |extent: &FileExtent| state.extents_in(inode, extent.offset, extent.end()).next().is_some();
    if terms.keeps_data && extents.iter().any(replaces) {
        return Err(Refusal::Exists);
    }
    let end = extents.iter().map(FileExtent::end).max().unwrap_or(0);
    state.check_owners_of_write(inode, extents, end, ctx.time)?;
    plant!("commit-ignores-quota", state.check_size(inode, end, ctx.time)?, ());
    let (cleared, added) =
        if ctx.data == DataMode::Direct { overlay(state, inode, slices, extents) } else { (0, 0) };
    state.namespace.remove_file_capabilities(inode);
    update(state, inode, |record| {
        record.set_covered((record.covered() + added).saturating_sub(cleared));
        record.set_size(record.size().max(end));
        record.mtime = mtime;
        record.mode = effects::committed_mode(ctx.caller, record.mode, terms.clear_set_id);
        record.contents_changed(effects::committed_ctime(mtime, record.ctime, ctx.time));
    })
}

/// Points extents at the new slices that their bytes were copied to. Skips ranges that were overwritten,
/// truncated or punched since the copy. An unused new slice becomes garbage.
pub(crate) fn compact(
    state: &mut State,
    ctx: &ApplyContext<'_>,
    inode: InodeId,
    replaced: &[FileExtent],
    (slices, extents): (&[NewSlice], &[FileExtent]),
) -> Outcome {
    check_stored_file(state, inode)?;
    rules::check(state, ctx.session, inode, slices, extents)?;
    let same_ranges = ranges(replaced).is_some_and(|replaced| Some(replaced) == ranges(extents));
    if replaced.len() > COMMIT_EXTENTS_MAX || !same_ranges || slices.iter().any(NewSlice::is_inline) {
        return Err(Refusal::Invalid);
    }
    let unchanged = state.unchanged_extents(inode, replaced);
    if unchanged != replaced {
        probe!("a range changed during its compaction");
    }
    let sources = unchanged.iter().filter_map(|extent| state.data.slice_use(inode, extent.slice));
    let newest = sources.map(|used| used.time).max().unwrap_or_default();
    slices.iter().for_each(|info| state.make_live_since(info, newest));
    let mut new = extents.iter().peekable();
    for (from, to) in ranges(&unchanged).unwrap_or_default() {
        state.keep_past_classes(inode, from..to, slices);
        clear_unsaved(state, inode, from, to);
        while new.next_if(|extent| extent.end() <= from).is_some() {}
        for extent in new.clone().take_while(|extent| extent.offset < to) {
            extent.clipped(from, to).iter().for_each(|part| state.insert_extent(inode, part));
        }
    }
    slices.iter().for_each(|info| state.data.release(&state.backups, info.slice));
    state.storage_attr(inode).map(Answer::Attr).ok_or(Refusal::Stale)
}

/// Inserts extents of new slices in order, each replacing the data it overlaps. Returns the bytes replaced
/// (including those of earlier `extents`) and the bytes added.
pub(super) fn overlay(
    state: &mut State,
    inode: InodeId,
    slices: &[NewSlice],
    extents: &[FileExtent],
) -> (u64, u64) {
    let (mut cleared, mut added) = (0, 0);
    slices.iter().for_each(|info| state.make_live(info));
    for extent in extents {
        let (from, to) = (extent.offset, extent.end());
        cleared += clear(state, inode, from, to);
        state.insert_extent(inode, extent);
        added += u64::from(extent.length);
    }
    // Drop the temporary references. This frees any slice that the same commit fully overwrote.
    slices.iter().for_each(|info| state.data.release(&state.backups, info.slice));
    (cleared, added)
}
