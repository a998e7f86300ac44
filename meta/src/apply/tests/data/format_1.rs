//! Tests that log entries from the builds of November 2026 replay with their original results.

use super::{Shard, attr, stored};
use crate::state::{StateConfig, check};
use mooseng_core::class::CHUNK_BYTES;
use mooseng_core::namespace::{FileExtent, Op, Refusal};
use mooseng_core::time::WallTime;

/// A shard that applies format 1 entries and allows `extents_max` extents per chunk.
fn shard(extents_max: u32) -> Shard {
    let mut shard = Shard::new(StateConfig { commit_extents_max: extents_max, ..Default::default() });
    shard.deleted_max = 0;
    shard
}

#[test]
fn a_commit_sets_ctime_to_the_time_of_its_entry() {
    let mut shard = shard(1_024);
    let file = shard.file("f");
    shard.write(file, 0, 100);
    let written = shard.map(file, 0, 100).0;
    assert_eq!((written.mtime, written.ctime), (WallTime(77), WallTime(2)));
}

#[test]
fn a_chunk_of_too_many_extents_is_compacted_before_it_is_written_to() {
    let mut shard = shard(4);
    let file = shard.file("f");
    shard.write(file, CHUNK_BYTES, 5);
    shard.write(file, 0, 100);
    shard.write(file, 10, 10);
    let slice = shard.grant(file, 1);
    let extent = |offset, length, slice_offset| FileExtent { offset, length, slice, slice_offset };
    let refused = shard.commit(file, vec![stored(slice, 10)], vec![extent(30, 10, 0)]);
    assert_eq!(refused, Err(Refusal::TooFragmented));
    let (_, replaced, _, _) = shard.map(file, 5, 50);
    assert_eq!(replaced.len(), 3);
    let compact = |replaced: &[FileExtent], extents| Op::Compact {
        inode: file,
        replaced: replaced.to_vec(),
        slices: vec![stored(slice, 50)],
        extents,
    };
    let outside = compact(&replaced, vec![extent(4, 50, 0)]);
    assert_eq!(shard.run(2, outside), Err(Refusal::Invalid));
    let outdated = compact(&replaced[..2], vec![extent(5, 15, 0)]);
    shard.run(2, Op::Punch { inode: file, offset: 19, length: 1 }).unwrap();
    assert_eq!(shard.run(2, outdated), Err(Refusal::Conflict));
    let (before, replaced, _, _) = shard.map(file, 5, 50);
    let after = attr(shard.run(9, compact(&replaced, vec![extent(5, 14, 0), extent(20, 35, 15)])));
    assert_eq!((after.mtime, after.ctime, after.size), (before.mtime, before.ctime, before.size));
    assert_eq!((after.version, after.blocks), (before.version + 1, before.blocks));
    assert_eq!(shard.layout(file), "0..5=x2+0 5..19=x4+0 20..55=x4+15 55..100=x2+55 67108864..67108869=x1+0");
    assert_eq!(shard.run(2, Op::Punch { inode: file, offset: 30, length: 1 }), Err(Refusal::TooFragmented));
    shard.run(2, Op::Punch { inode: file, offset: 50, length: 50 }).unwrap();
    assert_eq!(check(&shard.state), Ok(()));
}
