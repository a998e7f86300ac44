//! No command deletes more extents than it may, whatever a file is made of; files show nothing of what is
//! left to delete.

use super::Shard;
use super::data::{attr, named, stored};
use crate::command::{CommandKind, Reply};
use crate::image::{image, restore};
use crate::map_memory::has_room;
use crate::state::{SliceState, StateConfig, check};
use mooseng_core::class::CHUNK_BYTES;
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::{CommitTerms, FileExtent, Op};
use mooseng_core::plant;
use mooseng_core::time::WallTime;

const PAGE: u64 = 4_096;

impl Shard {
    /// Commands that delete what is hidden, until nothing is. Gives how many it took.
    pub(super) fn delete_all(&mut self) -> usize {
        let mut commands = 0;
        while self.state.has_cuts() {
            let before = self.state.extents_count();
            assert_eq!(self.apply(1, CommandKind::DeleteCut { first: None }).reply, Reply::Done);
            let deleted = before - self.state.extents_count();
            assert!(deleted <= self.deleted_max as usize, "{deleted} at once");
            assert_eq!(check(&self.state), Ok(()));
            commands += 1;
        }
        commands
    }

    /// A file of so many pages, each an extent by itself, all of one slice.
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
fn a_removed_file_goes_at_once_and_its_extents_by_and_by() {
    let mut shard = shard(10);
    let (file, slice) = shard.scattered("f", 35);
    let (other, _) = shard.scattered("g", 5);
    for name in ["f", "g"] {
        shard.ask(2, Op::Unlink { parent: InodeId::ROOT, name: named(name) }).unwrap();
    }
    shard.collect();
    assert_eq!((shard.state.attr(file), shard.state.attr(other)), (None, None));
    assert_eq!((shard.state.extents().count(), shard.state.extents_count()), (0, 30));
    assert_eq!(
        shard.state.slice_state(slice),
        SliceState::Live,
        "its parts are still needed, as far as is known"
    );
    assert_eq!(shard.delete_all(), 4);
    assert_eq!(shard.state.slice_state(slice), SliceState::Condemned);
    assert_eq!(shard.state.extents_count(), 0);
}

#[test]
fn what_is_cut_off_is_written_again_before_it_is_deleted() {
    let mut shard = shard(4);
    let (file, old) = shard.scattered("f", 40);
    assert_eq!(attr(shard.truncate(file, 10 * PAGE + 7)).blocks, (10 * PAGE + 7).div_ceil(512));
    assert_eq!(attr(shard.truncate(file, 40 * PAGE)).blocks, (10 * PAGE + 7).div_ceil(512));
    assert_eq!(shard.state.extents().count(), 11);
    shard.write(file, 20 * PAGE, PAGE as u32);
    shard.write(file, 30 * PAGE + 5, 10);
    let shown = shard.shown(file);
    assert!(shown.ends_with("81920..86016=x2+0 122885..122895=x3+0"), "{shown}");
    assert!(shard.delete_all() > 4);
    assert_eq!((shard.shown(file), shard.state.extents_count()), (shown, 13));
    shard.truncate(file, 0).unwrap();
    shard.delete_all();
    assert_eq!(shard.state.slice_state(old), SliceState::Condemned);
}

#[test]
fn a_write_covers_any_number_of_extents() {
    let mut shard = shard(4);
    let (file, old) = shard.scattered("f", 100);
    let new = shard.write(file, PAGE / 2, 98 * PAGE as u32);
    let shown =
        format!("0..2048=x1+{} 2048..403456=x2+0 403456..405504=x1+6144 405504..409600=x1+0", 99 * PAGE);
    assert_eq!((shard.shown(file), attr(shard.truncate(file, 100 * PAGE)).blocks), (shown.clone(), 800));
    assert!(shard.state.extents_count() > 90);
    // It is covered itself before the rest of what it covers is deleted.
    shard.write(file, 50 * PAGE, 1);
    assert_eq!(shard.state.slice_state(new), SliceState::Live);
    shard.delete_all();
    assert_eq!(shard.state.extents_count(), 6);
    assert_eq!(shard.state.slice_state(old), SliceState::Live);
    shard.write(file, 0, CHUNK_BYTES.min(4 << 20) as u32);
    shard.delete_all();
    assert_eq!((shard.state.extents_count(), shard.state.slice_state(old)), (1, SliceState::Condemned));
}

#[test]
fn a_file_with_many_cuts_is_changed_when_some_are_deleted() {
    let mut shard = shard(2);
    let (file, _) = shard.scattered("f", 60);
    shard.truncate(file, 0).unwrap();
    for page in [50, 40, 30, 20] {
        shard.write(file, page * PAGE, 9);
    }
    assert!(shard.state.extents_count() < 60, "writes waited until some were deleted");
    shard.ask(2, Op::Unlink { parent: InodeId::ROOT, name: named("f") }).unwrap();
    let (other, _) = shard.scattered("g", 9);
    shard.ask(2, Op::Unlink { parent: InodeId::ROOT, name: named("g") }).unwrap();
    while shard.state.is_orphan(file) || shard.state.is_orphan(other) {
        shard.apply(3, CommandKind::Collect { orphans: vec![other, file] });
        assert_eq!(check(&shard.state), Ok(()));
    }
    shard.delete_all();
    assert_eq!(shard.state.extents_count(), 0);
}

/// A write waits for the cuts of its own file only, however much was removed before.
#[test]
fn the_file_that_is_written_to_comes_first() {
    let mut shard = shard(10);
    let (removed, _) = shard.scattered("f", 100);
    let (file, old) = shard.scattered("g", 25);
    shard.ask(2, Op::Unlink { parent: InodeId::ROOT, name: named("f") }).unwrap();
    shard.collect();
    shard.truncate(file, 0).unwrap();
    assert!(removed < file, "what was removed is first in order");
    for _ in 0..2 {
        shard.apply(3, CommandKind::DeleteCut { first: Some(file) });
        assert_eq!(check(&shard.state), Ok(()));
    }
    assert_eq!((shard.state.slice_state(old), shard.state.extents_count()), (SliceState::Condemned, 86));
    assert_eq!(shard.delete_all(), 9);
}

#[test]
fn an_image_holds_what_is_left_to_delete() {
    let mut shard = shard(3);
    let (file, _) = shard.scattered("f", 20);
    shard.truncate(file, PAGE).unwrap();
    let restored = restore(image(&shard.state)).unwrap();
    assert_eq!((restored.hash(), check(&restored)), (shard.state.hash(), Ok(())));
    assert!(restored.has_cuts() && restored.extents().count() == 1);
}

/// May these changes of a file of 40 pages go on, by how many extents there are of at most 1,600?
fn may_go_on(extents: u64) -> [bool; 6] {
    let mut shard = shard(u32::MAX);
    let (inode, slice) = shard.scattered("f", 40);
    let commit = |pages: std::ops::Range<u64>, start, length| {
        let extent = |page| FileExtent { offset: page * PAGE + start, length, slice, slice_offset: 0 };
        let extents = pages.map(extent).collect();
        Op::Commit { inode, slices: vec![], extents, mtime: WallTime(1), terms: CommitTerms::default() }
    };
    let many_more = commit(100..120, 0, 4_096);
    let few_more = commit(100..102, 0, 4_096);
    let instead = commit(0..20, 0, 4_096);
    let in_the_midst = commit(0..1, 100, 10);
    let hole = Op::Punch { inode, offset: 100, length: 10 };
    let gone = Op::Unlink { parent: InodeId::ROOT, name: named("f") };
    let all = [many_more, few_more, instead, in_the_midst, hole, gone];
    all.map(|op| has_room(&shard.state, &op, extents, 1_600))
}

#[test]
fn scattered_writes_wait_for_memory_first_and_removals_never() {
    assert_eq!(may_go_on(1_360), [true; 6]);
    assert_eq!(may_go_on(1_361), [false, true, true, true, true, true]);
    assert_eq!(may_go_on(1_497), [false, false, true, true, true, true]);
    assert_eq!(may_go_on(1_499), [false, false, true, false, true, true]);
    assert_eq!(may_go_on(1_560), [false, false, true, false, false, true]);
    assert_eq!(may_go_on(1_600), [false, false, false, false, false, true]);
    plant::activate(Some("map-memory-without-limit"));
    let without = may_go_on(1_600);
    plant::activate(None);
    assert_eq!(without, [true; 6], "the bug shows");
}

#[test]
fn a_copy_of_many_extents_waits_for_memory_first() {
    let mut shard = shard(u32::MAX);
    let (file, _) = shard.scattered("f", 40);
    let may_go_on = |extents| {
        [40, 2].map(|pages| {
            let (source, inode, offset, length) = (file, file, 100 * PAGE, pages * PAGE);
            let copy = Op::CopyRange { source, source_offset: 0, inode, offset, length };
            has_room(&shard.state, &copy, extents, 16_000)
        })
    };
    assert_eq!([12_975, 12_976].map(may_go_on), [[true, true], [false, true]]);
    assert_eq!([13_975, 13_976].map(may_go_on), [[false, true], [false, false]]);
}

/// What is wrong after a file was cut in parts?
fn cut_in_parts() -> Option<String> {
    let mut shard = shard(3);
    let (file, _) = shard.scattered("f", 20);
    shard.truncate(file, 0).unwrap();
    shard.apply(1, CommandKind::DeleteCut { first: None });
    let shown = shard.shown(file);
    check(&shard.state).err().or_else(|| (!shown.is_empty()).then_some(shown))
}

#[test]
fn a_cut_that_is_forgotten_too_early_is_seen() {
    assert_eq!(cut_in_parts(), None);
    plant::activate(Some("cut-range-reappears"));
    let seen = cut_in_parts();
    plant::activate(None);
    assert!(seen.is_some());
}
