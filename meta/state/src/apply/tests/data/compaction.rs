//! Tests that compaction only relocates bytes, even if the file changes while a worker copies.

use super::{Shard, attr, offset, stored};
use crate::{SliceState, check};
use mooseng_core::class::CHUNK_BYTES;
use mooseng_core::extent::SIZE_MAX;
use mooseng_core::id::{InodeId, SliceId};
use mooseng_core::namespace::{FileExtent, Op, Outcome, Refusal};
use mooseng_core::plant;
use mooseng_core::random::{self, Rng};
use rand_chacha::ChaCha8Rng;
use std::collections::BTreeMap;

fn moved(slice: SliceId, old: &[FileExtent]) -> (u32, Vec<FileExtent>) {
    let mut length = 0;
    let extents = old.iter().map(|old| {
        let extent = FileExtent { slice, slice_offset: length, ..*old };
        length += old.length;
        extent
    });
    let extents = extents.collect();
    (length, extents)
}

impl Shard {
    /// Acts like a worker that has copied these extents to one new slice.
    fn compact(&mut self, inode: InodeId, replaced: Vec<FileExtent>) -> (SliceId, Outcome) {
        let slice = self.grant(inode, 1);
        let (length, extents) = moved(slice, &replaced);
        let slices = vec![stored(slice, length)];
        (slice, self.run(9, Op::Compact { inode, replaced, slices, extents }))
    }
}

#[test]
fn bytes_move_and_nothing_else_changes() {
    let (mut shard, file) = Shard::with_file();
    let first = shard.write(file, 0, 100);
    shard.write(file, 10, 50);
    let (before, extents, ..) = shard.map(file, 0, SIZE_MAX);
    let old: Vec<FileExtent> = extents.into_iter().filter(|extent| extent.slice == first).collect();
    let (slice, outcome) = shard.compact(file, old);
    assert_eq!(attr(outcome), before, "size, times and version included");
    assert_eq!(shard.layout(file), "0..10=x3+0 10..60=x2+0 60..100=x3+10");
    let states = [first, slice].map(|slice| shard.state.slice_state(slice));
    assert_eq!(states, [SliceState::Garbage, SliceState::Live]);
    assert_eq!(check(&shard.state), Ok(()));
}

#[test]
fn concurrent_changes_survive_compaction() {
    let (mut shard, file) = Shard::with_file();
    shard.write(file, 0, 100);
    let copied = shard.map(file, 0, SIZE_MAX).1;
    shard.write(file, 20, 10);
    shard.run(5, Op::Punch { inode: file, offset: 50, length: 10 }).unwrap();
    shard.truncate(file, 90).unwrap();
    shard.truncate(file, 100).unwrap();
    let (slice, outcome) = shard.compact(file, copied.clone());
    assert!(outcome.is_ok());
    assert_eq!(shard.layout(file), "0..20=x3+0 20..30=x2+0 30..50=x3+30 60..90=x3+60");
    let (unused, outcome) = shard.compact(file, copied);
    assert!(outcome.is_ok());
    let states = [slice, unused].map(|slice| shard.state.slice_state(slice));
    assert_eq!(states, [SliceState::Live, SliceState::Garbage]);
    assert_eq!(check(&shard.state), Ok(()));
}

/// An extent counts as unchanged only if both its slice and its slice offset match.
#[test]
fn an_extent_with_a_different_slice_offset_is_not_replaced() {
    let (mut shard, file) = Shard::with_file();
    let slice = shard.grant(file, 1);
    let extent = |offset, slice_offset| FileExtent { offset, length: 10, slice, slice_offset };
    shard.commit(file, vec![stored(slice, 50)], vec![extent(0, 0), extent(10, 20)]).unwrap();
    shard.compact(file, vec![extent(0, 5), extent(10, 20)]).1.unwrap();
    assert_eq!(shard.layout(file), "0..10=x1+0 10..20=x2+10");
}

#[test]
fn neighbours_become_one_extent() {
    let (mut shard, file) = Shard::with_file();
    for number in 0..4 {
        shard.write(file, number * 10, 10);
    }
    let replaced = shard.map(file, 0, SIZE_MAX).1;
    let slice = shard.grant(file, 1);
    let extents = vec![FileExtent { offset: 0, length: 40, slice, slice_offset: 0 }];
    let slices = vec![stored(slice, 40)];
    shard.write(file, 15, 2);
    shard.run(9, Op::Compact { inode: file, replaced, slices, extents }).unwrap();
    assert_eq!(shard.layout(file), "0..15=x5+0 15..17=x6+0 17..40=x5+17");
}

#[test]
fn an_invalid_compaction_is_refused() {
    let (mut shard, file) = Shard::with_file();
    shard.write(file, 0, 100);
    let whole = shard.map(file, 0, SIZE_MAX).1;
    let slice = shard.grant(file, 1);
    let extent = |offset, length| FileExtent { offset, length, slice, slice_offset: 0 };
    let run = |shard: &mut Shard, replaced: &[FileExtent], extents: Vec<FileExtent>| {
        let (replaced, slices) = (replaced.to_vec(), vec![stored(slice, 100)]);
        shard.run(9, Op::Compact { inode: file, replaced, slices, extents })
    };
    let twice = [whole[0], whole[0]];
    for (replaced, extents) in [
        (&whole[..], vec![extent(0, 99)]),
        (&whole[..], vec![extent(0, 50), extent(51, 49)]),
        (&whole[..], vec![extent(50, 50), extent(0, 50)]),
        (&whole[..], vec![extent(0, 60), extent(50, 50)]),
        (&whole[..], vec![]),
        (&[], vec![extent(0, 10)]),
        (&twice[..], vec![extent(0, 100)]),
    ] {
        assert_eq!(run(&mut shard, replaced, extents), Err(Refusal::Invalid));
    }
    assert!(run(&mut shard, &whole, vec![extent(0, 50), extent(50, 50)]).is_ok());
    assert_eq!(run(&mut shard, &whole, vec![extent(0, 100)]), Err(Refusal::NotPending));
}

/// The expected value of each byte in the slices and in the file.
#[derive(Default)]
struct Contents {
    slices: BTreeMap<(SliceId, u32), u64>,
    file: BTreeMap<u64, u64>,
    last: u64,
}

impl Contents {
    fn write(&mut self, extent: &FileExtent) {
        for index in 0..extent.length {
            self.last += 1;
            self.slices.insert((extent.slice, extent.slice_offset + index), self.last);
            self.file.insert(extent.offset + u64::from(index), self.last);
        }
    }

    /// A worker reads old slices and writes a new one.
    fn copy(&mut self, slice: SliceId, old: &[FileExtent]) {
        let (_, new) = moved(slice, old);
        for (old, new) in old.iter().zip(&new) {
            for index in 0..old.length {
                let value = self.slices[&(old.slice, old.slice_offset + index)];
                self.slices.insert((slice, new.slice_offset + index), value);
            }
        }
    }

    fn clear(&mut self, from: u64, to: u64) {
        self.file.retain(|at, _| !(from..to).contains(at));
    }

    fn read(&self, extents: &[FileExtent]) -> BTreeMap<u64, u64> {
        let bytes = extents.iter().flat_map(|extent| {
            let value = |index| self.slices[&(extent.slice, extent.slice_offset + index)];
            (0..extent.length).map(move |index| (extent.offset + u64::from(index), value(index)))
        });
        bytes.collect()
    }
}

fn change(rng: &mut ChaCha8Rng, shard: &mut Shard, file: InodeId, contents: &mut Contents) {
    let (from, to) = (offset(rng), offset(rng));
    match rng.below(6) {
        0 => {
            shard.truncate(file, from).unwrap();
            contents.clear(from, u64::MAX);
        }
        1 if from < to => {
            shard.run(1, Op::Punch { inode: file, offset: from, length: to - from }).unwrap();
            contents.clear(from, to);
        }
        _ => {
            let length_max = if from < CHUNK_BYTES { CHUNK_BYTES - from } else { 24 };
            let length = rng.between(1, length_max.min(24)) as u32;
            let slice = shard.write(file, from, length);
            contents.write(&FileExtent { offset: from, length, slice, slice_offset: 0 });
        }
    }
}

/// Alternates file changes with compactions, some of them outdated. Returns whether any byte was corrupted.
fn corrupts_data(seed: u64) -> bool {
    let mut rng = random::stream(seed, "compaction", 0, 0);
    let (mut shard, file) = Shard::with_file();
    let mut contents = Contents::default();
    for _ in 0..60 {
        change(&mut rng, &mut shard, file, &mut contents);
        let extents = shard.map(file, 0, SIZE_MAX).1;
        let copied: Vec<FileExtent> = extents.into_iter().filter(|_| rng.chance(600_000)).collect();
        for _ in 0..rng.below(4) {
            change(&mut rng, &mut shard, file, &mut contents);
        }
        if copied.is_empty() {
            continue;
        }
        let (slice, outcome) = shard.compact(file, copied.clone());
        assert!(outcome.is_ok(), "{outcome:?}");
        contents.copy(slice, &copied);
        if contents.read(&shard.map(file, 0, SIZE_MAX).1) != contents.file {
            return true;
        }
        assert_eq!(check(&shard.state), Ok(()), "seed {seed}");
    }
    false
}

#[test]
fn compaction_preserves_file_contents() {
    (0..30).for_each(|seed| assert!(!corrupts_data(seed), "seed {seed}"));
}

#[test]
fn a_compaction_that_overwrites_newer_data_is_detected() {
    let seen = plant::with_bug("compaction-covers-newer-write", || {
        (0..30).filter(|seed| corrupts_data(*seed)).count()
    });
    assert!(seen > 20, "{seen}");
}
