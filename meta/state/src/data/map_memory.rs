//! Limits the memory of the files' extent maps. A file may have an extent for each of its pages, so a few
//! files could fill the memory of every metadata server. Pure.
//!
//! ```text
//!   extents of the group   0 ............ 7/8 ......... 15/16 ........... 31/32 .......... limit
//!   admitted                  everything      few extents     files in order      no new extents
//! ```
//!
//! A commit that exceeds a limit waits while workers compact; otherwise programs get ENOSPC.

use crate::State;
use mooseng_core::extent::{COMMIT_EXTENTS_MAX, EXTENT_BYTES};
use mooseng_core::history::View;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{FileExtent, Op};

/// Max extents of a small commit. These are admitted longer, so scattered writers do not block databases or
/// small files.
const SMALL_COMMIT: usize = 16;
const LONG_EXTENT_BYTES: u32 = 64 << 10;
/// Max overwritten extents examined per new extent.
const COVERED_MAX: usize = 4;

/// How many extents count against the limit. Extents that pack badly count with the memory that they take.
pub fn used(state: &State) -> u64 {
    (state.data.extents.len() as u64).max(state.data.extents.summary().bytes as u64 / EXTENT_BYTES)
}

/// The most extents that a change can add: each new one may split another. The range of a copy is cleared as a whole.
pub fn added_max(op: &Op) -> u64 {
    match op {
        Op::Commit { extents, .. } | Op::Compact { extents, .. } => 2 * extents.len() as u64,
        Op::CopyRange { .. } => COMMIT_EXTENTS_MAX as u64 + 1,
        Op::Punch { .. } => 1,
        Op::Batch(batch) => 2 * batch.appends().map(|append| append.extents_max()).sum::<u64>(),
        _ => 0,
    }
}

/// May this op be admitted? `extents` counts existing extents and those in flight.
pub fn fits_limit(state: &State, op: &Op, extents: u64, limit: u64) -> bool {
    let saves = || state.unsaved_ranges(op).next().is_some();
    let reserved = match op {
        Op::Commit { inode, extents, terms, .. }
            if terms.append || adds_extents(state, *inode, extents) || saves() =>
        {
            match extents.len() {
                ..=SMALL_COMMIT if keeps_map_small(state, *inode, extents) => limit / 32,
                ..=SMALL_COMMIT => limit / 16,
                _ => limit / 8,
            }
        }
        Op::CopyRange { source_view: View::Snapshot(_), .. } => limit / 8,
        Op::CopyRange { source, source_offset, length, .. } => {
            let copied = state.extents_in(*source, *source_offset, source_offset.saturating_add(*length));
            if copied.take(SMALL_COMMIT + 1).count() > SMALL_COMMIT { limit / 8 } else { limit / 16 }
        }
        Op::Punch { .. } => limit / 16,
        _ => 0,
    };
    extents + added_max(op) <= limit - reserved
}

/// Has the file few extents, or does it get only long ones? Then quotas limit them, unlike those of a scattered writer.
fn keeps_map_small(state: &State, inode: InodeId, extents: &[FileExtent]) -> bool {
    extents.iter().all(|extent| extent.length >= LONG_EXTENT_BYTES)
        || state.extents_in(inode, 0, u64::MAX).nth(SMALL_COMMIT).is_none()
}

/// Would writing these extents increase the file's extent count?
fn adds_extents(state: &State, inode: InodeId, extents: &[FileExtent]) -> bool {
    let change = |new: &FileExtent| {
        let below = state.extents_in(inode, new.offset, new.end()).take(COVERED_MAX);
        let change = below.map(|old| match (old.offset < new.offset, old.end() > new.end()) {
            (true, true) => 1,
            (false, false) => -1,
            _ => 0,
        });
        1 + change.sum::<i64>()
    };
    extents.iter().map(change).sum::<i64>() > 0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::with_file;
    use mooseng_core::id::SliceId;
    use mooseng_core::namespace::CommitTerms;
    use mooseng_core::time::WallTime;

    #[test]
    fn a_fragmented_file_leaves_memory_for_the_others() {
        let (mut state, inode) = with_file();
        let slice = SliceId::new(1, inode.slot(), 1).unwrap();
        let extent = |offset, length| FileExtent { offset, length, slice, slice_offset: 0 };
        let fits = |state: &State, length| {
            let (extents, terms) = (vec![extent(1 << 20, length)], CommitTerms::default());
            let commit = Op::Commit { inode, slices: Vec::new(), extents, mtime: WallTime(0), terms };
            fits_limit(state, &commit, 3_000, 3_200)
        };
        assert!(fits(&state, 1));
        let info = mooseng_core::extent::SliceInfo::stored(slice, Default::default(), 1, vec![None; 2]);
        state.make_live(&info);
        (0..20).for_each(|at| state.insert_extent(inode, &extent(2 * at, 1)));
        assert!(!fits(&state, 1) && fits(&state, LONG_EXTENT_BYTES));
    }
}
