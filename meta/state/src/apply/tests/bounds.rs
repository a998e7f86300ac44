//! Tests that no command exceeds its deletion limit, and that extents awaiting deletion stay hidden.

use super::Shard;
use super::data::{attr, named, stored};
use crate::command::{CommandKind, Reply};
use crate::data::map_memory::fits_limit;
use crate::image::{image, restore};
use crate::{SliceState, StateConfig, check};
use mooseng_core::class::CHUNK_BYTES;
use mooseng_core::history::View;
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::{CommitTerms, FileExtent, Op};
use mooseng_core::time::WallTime;

const PAGE: u64 = 4_096;

impl Shard {
    /// Applies `DeleteCut` until no cuts remain. Returns the number of commands.
    pub(super) fn delete_all(&mut self) -> usize {
        let mut commands = 0;
        while self.state.has_cuts() {
            let before = self.state.data.extents_count();
            assert_eq!(self.apply(1, CommandKind::DeleteCut { first: None }).reply, Reply::Done);
            let deleted = before - self.state.data.extents_count();
            assert!(deleted <= self.deleted_max as usize, "{deleted} at once");
            assert_eq!(check(&self.state), Ok(()));
            commands += 1;
        }
        commands
    }

    /// Creates a file with one extent per page, all in one slice.
    fn scattered(&mut self, name: &str, pages: u64) -> (InodeId, SliceId) {
        let file = self.file(name);
        let slice = self.grant(file, 1);
        let extent = |page| FileExtent {
            offset: page * PAGE,
            length: PAGE as u32,
            slice,
            slice_offset: ((pages - 1 - page) * PAGE) as u32,
        };
        let extents = (0..pages).map(extent).collect();
        self.commit(file, vec![stored(slice, (pages * PAGE) as u32)], extents).unwrap();
        (file, slice)
    }
}

fn shard(deleted_max: u32) -> Shard {
    let mut shard = Shard::new(StateConfig::default());
    shard.deleted_max = deleted_max;
    shard
}

#[test]
fn extents_of_a_removed_file_are_deleted_incrementally() {
    let mut shard = shard(10);
    let (file, slice) = shard.scattered("f", 35);
    let (other, _) = shard.scattered("g", 5);
    for name in ["f", "g"] {
        shard.run(2, Op::Unlink { parent: InodeId::ROOT, name: named(name), expected: None }).unwrap();
    }
    shard.collect();
    assert_eq!((shard.state.attr(file), shard.state.attr(other)), (None, None));
    assert_eq!((shard.state.extents().count(), shard.state.data.extents_count()), (0, 30));
    assert_eq!(shard.state.slice_state(slice), SliceState::Live, "hidden extents still refer to the slice");
    assert_eq!(shard.delete_all(), 4);
    assert_eq!(shard.state.slice_state(slice), SliceState::Garbage);
    assert_eq!(shard.state.data.extents_count(), 0);
}

#[test]
fn a_truncated_range_can_be_rewritten_before_its_deletion() {
    let mut shard = shard(4);
    let (file, old) = shard.scattered("f", 40);
    assert_eq!(attr(shard.truncate(file, 10 * PAGE + 7)).blocks, (10 * PAGE + 7).div_ceil(512));
    assert_eq!(attr(shard.truncate(file, 40 * PAGE)).blocks, (10 * PAGE + 7).div_ceil(512));
    assert_eq!(shard.state.extents().count(), 11);
    shard.write(file, 20 * PAGE, PAGE as u32);
    shard.write(file, 30 * PAGE + 5, 10);
    let layout = shard.layout(file);
    assert!(layout.ends_with("81920..86016=x2+0 122885..122895=x3+0"), "{layout}");
    assert!(shard.delete_all() > 4);
    assert_eq!((shard.layout(file), shard.state.data.extents_count()), (layout, 13));
    shard.truncate(file, 0).unwrap();
    shard.delete_all();
    assert_eq!(shard.state.slice_state(old), SliceState::Garbage);
}

#[test]
fn a_write_covers_any_number_of_extents() {
    let mut shard = shard(4);
    let (file, old) = shard.scattered("f", 100);
    let new = shard.write(file, PAGE / 2, 98 * PAGE as u32);
    let layout =
        format!("0..2048=x1+{} 2048..403456=x2+0 403456..405504=x1+6144 405504..409600=x1+0", 99 * PAGE);
    assert_eq!((shard.layout(file), attr(shard.truncate(file, 100 * PAGE)).blocks), (layout.clone(), 800));
    assert!(shard.state.data.extents_count() > 90);
    // Write into the new extent before the extents under it are all deleted.
    shard.write(file, 50 * PAGE, 1);
    assert_eq!(shard.state.slice_state(new), SliceState::Live);
    shard.delete_all();
    assert_eq!(shard.state.data.extents_count(), 6);
    assert_eq!(shard.state.slice_state(old), SliceState::Live);
    shard.write(file, 0, CHUNK_BYTES.min(4 << 20) as u32);
    shard.delete_all();
    assert_eq!((shard.state.data.extents_count(), shard.state.slice_state(old)), (1, SliceState::Garbage));
}

#[test]
fn writes_to_a_file_with_many_cuts_wait_for_deletion() {
    let mut shard = shard(2);
    let (file, _) = shard.scattered("f", 60);
    shard.truncate(file, 0).unwrap();
    for page in [50, 40, 30, 20] {
        shard.write(file, page * PAGE, 9);
    }
    assert!(shard.state.data.extents_count() < 60, "writes waited until some were deleted");
    shard.run(2, Op::Unlink { parent: InodeId::ROOT, name: named("f"), expected: None }).unwrap();
    let (other, _) = shard.scattered("g", 9);
    shard.run(2, Op::Unlink { parent: InodeId::ROOT, name: named("g"), expected: None }).unwrap();
    while shard.state.namespace.is_orphan(file) || shard.state.namespace.is_orphan(other) {
        shard.apply(3, CommandKind::Collect { orphans: vec![other, file] });
        assert_eq!(check(&shard.state), Ok(()));
    }
    shard.delete_all();
    assert_eq!(shard.state.data.extents_count(), 0);
}

/// A write waits for the cuts of its own file only, however much was removed before.
#[test]
fn cuts_that_block_a_write_are_deleted_first() {
    let mut shard = shard(10);
    let (removed, _) = shard.scattered("f", 100);
    let (file, old) = shard.scattered("g", 25);
    shard.run(2, Op::Unlink { parent: InodeId::ROOT, name: named("f"), expected: None }).unwrap();
    shard.collect();
    shard.truncate(file, 0).unwrap();
    assert!(removed < file, "the removed file sorts first");
    for _ in 0..2 {
        shard.apply(3, CommandKind::DeleteCut { first: Some(file) });
        assert_eq!(check(&shard.state), Ok(()));
    }
    assert_eq!((shard.state.slice_state(old), shard.state.data.extents_count()), (SliceState::Garbage, 86));
    assert_eq!(shard.delete_all(), 9);
}

#[test]
fn an_image_preserves_cuts() {
    let mut shard = shard(3);
    let (file, _) = shard.scattered("f", 20);
    shard.truncate(file, PAGE).unwrap();
    let restored = restore(image(&shard.state)).unwrap();
    assert_eq!((restored.hash(), check(&restored)), (shard.state.hash(), Ok(())));
    assert!(restored.has_cuts() && restored.extents().count() == 1);
}

/// Which of six operations on a 40-page file are admitted when `extents` of at most 1,600 are in use?
fn admitted(extents: u64) -> [bool; 6] {
    let mut shard = shard(u32::MAX);
    let (inode, slice) = shard.scattered("f", 40);
    let commit = |pages: std::ops::Range<u64>, start, length| {
        let extent = |page| FileExtent { offset: page * PAGE + start, length, slice, slice_offset: 0 };
        let extents = pages.map(extent).collect();
        Op::Commit { inode, slices: vec![], extents, mtime: WallTime(1), terms: CommitTerms::default() }
    };
    let many_more = commit(100..120, 0, 4_096);
    let few_more = commit(100..102, 0, 4_096);
    let overwrite = commit(0..20, 0, 4_096);
    let split = commit(0..1, 100, 10);
    let hole = Op::Punch { inode, offset: 100, length: 10 };
    let unlink = Op::Unlink { parent: InodeId::ROOT, name: named("f"), expected: None };
    let all = [many_more, few_more, overwrite, split, hole, unlink];
    all.map(|op| fits_limit(&shard.state, &op, extents, 1_600))
}

#[test]
fn scattered_writes_wait_for_memory_first_and_removals_never() {
    assert_eq!(admitted(1_360), [true; 6]);
    assert_eq!(admitted(1_361), [false, true, true, true, true, true]);
    assert_eq!(admitted(1_497), [false, false, true, true, true, true]);
    assert_eq!(admitted(1_499), [false, false, true, false, true, true]);
    assert_eq!(admitted(1_560), [false, false, true, false, false, true]);
    assert_eq!(admitted(1_600), [false, false, false, false, false, true]);
}

#[test]
fn a_copy_of_many_extents_waits_for_memory_first() {
    let mut shard = shard(u32::MAX);
    let (file, _) = shard.scattered("f", 40);
    let admitted = |extents| {
        [40, 2].map(|pages| {
            let (source, inode, offset, length) = (file, file, 100 * PAGE, pages * PAGE);
            let copy =
                Op::CopyRange { source, source_view: View::Live, source_offset: 0, inode, offset, length };
            fits_limit(&shard.state, &copy, extents, 16_000)
        })
    };
    assert_eq!([12_975, 12_976].map(admitted), [[true, true], [false, true]]);
    assert_eq!([13_975, 13_976].map(admitted), [[false, true], [false, false]]);
}

/// Truncates a file and deletes only part of the cut. Returns any invariant violation or visible extents.
fn check_partial_deletion() -> Option<String> {
    let mut shard = shard(3);
    let (file, _) = shard.scattered("f", 20);
    shard.truncate(file, 0).unwrap();
    shard.apply(1, CommandKind::DeleteCut { first: None });
    let layout = shard.layout(file);
    check(&shard.state).err().or_else(|| (!layout.is_empty()).then_some(layout))
}

#[test]
fn a_partly_deleted_cut_stays_hidden() {
    assert_eq!(check_partial_deletion(), None);
}
