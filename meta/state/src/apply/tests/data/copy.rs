//! Tests that a copy by reference has the bytes of its source and outlives it.

use super::{ByteModel, Shard, attr, compare, named, offset, random_commit, stored};
use crate::{SliceState, StateConfig, check};
use mooseng_core::class::CHUNK_BYTES;
use mooseng_core::extent::{COMMIT_EXTENTS_MAX, SIZE_MAX};
use mooseng_core::history::View;
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::{FileExtent, Op, Refusal};
use mooseng_core::plant;
use mooseng_core::random::{self, Rng};
use mooseng_core::time::WallTime;
use std::collections::BTreeSet;

const ROOT: InodeId = InodeId::ROOT;

fn copy((source, source_offset): (InodeId, u64), (inode, offset): (InodeId, u64), length: u64) -> Op {
    Op::CopyRange { source, source_view: View::Live, source_offset, inode, offset, length }
}

/// Creates a source with a hole (`0..100=x1+0 150..200=x2+0`) and a target (`0..300=x3+0`).
/// `150..200=x2+0` means that bytes 150..200 of the file come from slice 2, at offset 0.
fn two_files() -> (Shard, InodeId, InodeId) {
    let mut shard = Shard::new(StateConfig::default());
    let (source, target) = (shard.file("f"), shard.file("g"));
    shard.write(source, 0, 100);
    shard.write(source, 150, 50);
    shard.write(target, 0, 300);
    (shard, source, target)
}

#[test]
fn a_copy_refers_to_the_same_slices_and_holes_stay_holes() {
    let (mut shard, source, target) = two_files();
    let before = [source, target].map(|inode| shard.state.attr(inode).unwrap());
    let copied = attr(shard.run(9, copy((source, 50), (target, 20), 130)));
    assert_eq!(shard.layout(target), "0..20=x3+0 20..70=x1+50 120..150=x2+0 150..300=x3+150");
    assert_eq!((copied.inode, copied.size, copied.blocks, copied.mtime), (target, 300, 1, WallTime(9)));
    assert!(copied.version > before[1].version);
    assert_eq!(shard.state.attr(source), Some(before[0]), "the source does not change");
    let longer = attr(shard.run(10, copy((source, 100), (target, 1_000), 50)));
    assert_eq!((longer.size, longer.blocks), (1_050, 1), "a hole makes it longer, too");
}

#[test]
fn a_slice_stays_live_while_any_file_refers_to_it() {
    let (mut shard, source, target) = two_files();
    let slice = shard.map(source, 0, 1).1[0].slice;
    shard.run(2, copy((source, 0), (target, 0), 200)).unwrap();
    shard.run(3, Op::Unlink { parent: ROOT, name: named("f"), expected: None }).unwrap();
    shard.collect();
    assert_eq!(shard.layout(target), "0..100=x1+0 150..200=x2+0 200..300=x3+200");
    assert_eq!(shard.state.slice_state(slice), SliceState::Live);
    shard.truncate(target, 0).unwrap();
    assert_eq!(shard.state.slice_state(slice), SliceState::Garbage);
}

#[test]
fn ranges_of_one_file_are_copied_unless_they_overlap() {
    let (mut shard, _, file) = two_files();
    assert_eq!(shard.run(2, copy((file, 0), (file, 99), 100)), Err(Refusal::Invalid));
    assert_eq!(shard.run(2, copy((file, 99), (file, 0), 100)), Err(Refusal::Invalid));
    shard.run(2, copy((file, 0), (file, 100), 100)).unwrap();
    assert_eq!(shard.layout(file), "0..100=x3+0 100..200=x3+0 200..300=x3+200");
}

#[test]
fn a_copied_extent_is_split_at_a_chunk_boundary() {
    let (mut shard, source, target) = two_files();
    shard.truncate(target, 0).unwrap();
    let copied = attr(shard.run(2, copy((source, 0), (target, CHUNK_BYTES - 30), 100)));
    assert_eq!(copied.size, CHUNK_BYTES + 70);
    assert_eq!(shard.layout(target), "67108834..67108864=x1+0 67108864..67108934=x1+30");
}

#[test]
fn a_copy_in_another_directory_outlives_its_source() {
    let (mut shard, source, _) = two_files();
    let mkdir = Op::Mkdir { parent: ROOT, name: named("d"), mode: 0o755, umasked: 0, uid: 0, gid: 0 };
    let parent = attr(shard.run(1, mkdir)).inode;
    let create = Op::Create { parent, name: named("f"), mode: 0o644, umasked: 0, uid: 0, gid: 0 };
    let target = attr(shard.run(1, create)).inode;
    assert_ne!(source.slot(), target.slot());
    shard.run(2, copy((source, 0), (target, 0), 100)).unwrap();
    shard.run(3, Op::Punch { inode: source, offset: 0, length: 1_000 }).unwrap();
    assert_eq!(shard.layout(target), "0..100=x1+0");
    assert_eq!(shard.state.data.slices_from(None).filter(|info| info.slice.counter() == 1).count(), 1);
}

#[test]
fn invalid_and_unsupported_copies_are_refused() {
    let (mut shard, source, target) = two_files();
    let gone = InodeId::from_raw(999).unwrap();
    for (op, refusal) in [
        (copy((source, 0), (target, 0), 0), Refusal::Invalid),
        (copy((source, 0), (target, SIZE_MAX - 5), 10), Refusal::Invalid),
        (copy((source, u64::MAX), (target, 0), 10), Refusal::Invalid),
        (copy((source, 0), (ROOT, 0), 10), Refusal::IsDirectory),
        (copy((ROOT, 0), (target, 0), 10), Refusal::IsDirectory),
        (copy((source, 0), (gone, 0), 10), Refusal::Stale),
        (copy((source, 101), (target, 0), 100), Refusal::Conflict),
    ] {
        assert_eq!(shard.run(2, op.clone()), Err(refusal), "{op:?}");
    }
    let class = "copies=3".parse().unwrap();
    shard.run(3, Op::SetClass { inode: target, class }).unwrap();
    assert_eq!(shard.run(3, copy((source, 0), (target, 0), 10)), Err(Refusal::Unsupported));
    shard.run(4, Op::Unlink { parent: ROOT, name: named("g"), expected: None }).unwrap();
    assert_eq!(
        shard.run(4, copy((target, 0), (source, 0), 10)),
        Err(Refusal::Unsupported),
        "orphaned source"
    );
}

#[test]
fn extents_are_limited_per_copy() {
    let (mut shard, _, target) = two_files();
    let source = shard.file("scattered");
    let slice = shard.grant(source, 1);
    let extent = |at: u64| FileExtent { offset: at * 9, length: 3, slice, slice_offset: 0 };
    let extents = (0..COMMIT_EXTENTS_MAX as u64).map(extent).collect();
    shard.commit(source, vec![stored(slice, 3)], extents).unwrap();
    let end = COMMIT_EXTENTS_MAX as u64 * 9;
    shard.write(source, end, 1);
    assert_eq!(shard.run(2, copy((source, 0), (target, 0), end + 1)), Err(Refusal::Conflict));
    shard.run(2, copy((source, 0), (target, 0), end)).unwrap();
}

#[test]
fn random_operations_match_a_per_byte_model() {
    for seed in 0..20 {
        let mut rng = random::stream(seed, "copies", 0, 0);
        let mut shard = Shard::new(StateConfig::default());
        shard.deleted_max = [u32::MAX, 1, 3, 8, 4_096][seed as usize % 5];
        let files = [shard.file("f"), shard.file("g")];
        let mut bytes = [ByteModel::default(), ByteModel::default()];
        for _ in 0..100 {
            let (source, target) = (rng.below(2) as usize, rng.below(2) as usize);
            let (from, to, length) = (offset(&mut rng), offset(&mut rng), rng.between(1, 40));
            match rng.below(7) {
                0 => {
                    shard.truncate(files[target], to).unwrap();
                    bytes[target].clear(to, u64::MAX);
                    bytes[target].size = to;
                }
                1..=3 => {
                    let (slices, extents) = random_commit(&mut rng, &mut shard, files[target]);
                    shard.commit(files[target], slices, extents.clone()).unwrap();
                    extents.iter().for_each(|extent| bytes[target].overlay(extent));
                }
                _ => {
                    let expected = match () {
                        () if source == target && from.abs_diff(to) < length => Some(Refusal::Invalid),
                        () if from + length > bytes[source].size => Some(Refusal::Conflict),
                        () => None,
                    };
                    let copied = shard.run(1, copy((files[source], from), (files[target], to), length));
                    assert_eq!(copied.err(), expected, "seed {seed}");
                    if expected.is_none() {
                        let range = bytes[source].bytes.range(from..from + length);
                        let copied: Vec<_> = range.map(|(at, byte)| (at - from + to, *byte)).collect();
                        bytes[target].clear(to, to + length);
                        bytes[target].bytes.extend(copied);
                        bytes[target].size = bytes[target].size.max(to + length);
                    }
                }
            }
            files.iter().zip(&bytes).for_each(|(file, bytes)| {
                compare(&shard, *file, bytes, (0, 2 * CHUNK_BYTES));
            });
        }
        shard.delete_all();
        let seen = bytes.iter().flat_map(|bytes| bytes.bytes.values());
        let seen: BTreeSet<SliceId> = seen.map(|(slice, _)| *slice).collect();
        assert_eq!(shard.state.data.slices_from(None).count(), seen.len(), "seed {seed}");
    }
}

/// Copies a range and returns whether the result and the invariants are correct.
fn copy_is_correct() -> bool {
    let (mut shard, source, target) = two_files();
    shard.run_unchecked(2, copy((source, 0), (target, 0), 200));
    let layout = shard.layout(target);
    check(&shard.state).is_ok() && layout == "0..100=x1+0 150..200=x2+0 200..300=x3+200"
}

#[test]
fn an_uncounted_copy_is_detected() {
    assert!(copy_is_correct());
    assert!(!plant::with_bug("copied-slice-not-counted", copy_is_correct));
}
