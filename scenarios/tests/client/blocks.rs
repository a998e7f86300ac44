//! Compressed and sealed slices on chunk servers: what a read costs, and what it makes of forged parts.

use crate::chunk::{ChunkWorld, FixedServers, Server};
use crate::data::{bytes, part, part_servers, read, slice};
use crate::file::{FakeCluster, inode};
use crate::meta::{FakeMeta, MetaState};
use bytes::Bytes;
use mooseng_client::ClientError;
use mooseng_client::data::{DataError, ServerList, ServerSource, SliceRange, SliceStore};
use mooseng_client::disk_cache::DiskCache;
use mooseng_client::file::{FileConfig, OpenFileSet, Size};
use mooseng_core::blocks::Codec;
use mooseng_core::checksum;
use mooseng_core::class::{FileClass, SliceTarget, StorageClass};
use mooseng_core::env::{Env, sleep};
use mooseng_core::extent::SliceInfo;
use mooseng_core::id::{ClusterId, PartId};
use mooseng_core::key::{SliceSecret, WRAPPED_KEY_BYTES, WrappedKey};
use mooseng_core::sync::Mutex;
use std::sync::Arc;
use std::time::Duration;

const BLOCK: usize = 64 << 10;

fn target(class: &str, codec: Codec, is_sealed: bool) -> SliceTarget {
    let mut target = SliceTarget::from(class.parse::<StorageClass>().unwrap());
    target.format.codec = codec;
    SliceTarget { is_sealed, ..target }
}

fn write(world: &mut ChunkWorld, number: u64, target: SliceTarget, plain: &Bytes) -> SliceInfo {
    let plain = plain.clone();
    world.run(|store| async move { store.write_as(slice(number), &target, plain).await }).unwrap()
}

/// Each block shrinks to about a quarter.
fn compressible(blocks: usize) -> Bytes {
    let noise = bytes(blocks * BLOCK / 4);
    Vec::from_iter(noise.chunks(1_024).map(|piece| piece.repeat(4))).concat().into()
}

/// Flips a bit of a part, and adjusts its checksums.
fn forge(server: &Server, part: PartId, at: usize) {
    server.corrupt(part, at);
    server.state().sealed.entry(part).and_modify(|(bytes, sums)| *sums = checksum::leaves(part, 0, bytes));
}

/// The calls and bytes of all reads since the last time.
fn take_cost(world: &ChunkWorld) -> (u32, u64) {
    world.servers.values().fold((0, 0), |(calls, bytes), server| {
        let mut state = server.state();
        (calls + std::mem::take(&mut state.reads), bytes + std::mem::take(&mut state.read_bytes))
    })
}

#[test]
fn one_read_spans_slices_of_all_formats_without_a_server() {
    let mut world = ChunkWorld::new(1, 3);
    let plain = compressible(9);
    let mut slices = Vec::new();
    for (number, codec) in (1..).zip(Codec::ALL.repeat(2)) {
        let stored = write(&mut world, number, target("ec=2+1", codec, number > 3), &plain);
        assert_eq!((stored.plain_length as usize, stored.class.data()), (plain.len(), 2));
        assert_eq!(stored.length < stored.plain_length / 3, codec != Codec::None);
        slices.push(SliceInfo { slice: slice(100 + number), stored_as: Some(stored.slice), ..stored });
    }
    slices.push(SliceInfo::inline(slice(7), FileClass::default(), plain.slice(..9_000)));
    world.kill(1);
    world.run(|store| async move {
        let mut ranges = Vec::new();
        for info in &slices {
            let wanted = [(5, 10), (65_000, 300_000), (0, u32::MAX), (u32::MAX, 1)];
            ranges.extend(wanted.map(|(offset, length)| SliceRange { info, offset, length }));
        }
        let read = store.read_many(&ranges).await.unwrap();
        assert_eq!(read.len(), ranges.len());
        for (range, read) in ranges.iter().zip(read) {
            let [from, to] = [range.offset, range.offset.saturating_add(range.length)]
                .map(|at| at.min(range.info.plain_length) as usize);
            assert!(read == plain[from..to], "{range:?}");
        }
    });
}

#[test]
fn a_read_fetches_only_its_blocks_and_a_table_only_once() {
    let mut world = ChunkWorld::new(2, 1);
    let plain = compressible(16);
    let [sealed, compressed, unread] = [(1, Codec::None), (2, Codec::Lz4), (3, Codec::Lz4)]
        .map(|(number, codec)| write(&mut world, number, target("copies=1", codec, true), &plain));
    let mut cost = |info: &SliceInfo, from: usize, length: usize| {
        assert!(read(&mut world, info, from as u32, length as u32).unwrap() == plain[from..from + length]);
        take_cost(&world)
    };
    assert_eq!(cost(&sealed, 0, 1 << 20), (1, 257 * 4_096));
    assert_eq!(cost(&sealed, 5 * 4_096, 4_096), (1, 2 * 4_096));
    let first = cost(&compressed, 5 * BLOCK, 4_096);
    assert!(first.0 == 2 && first.1 < BLOCK as u64 / 2, "{first:?}");
    assert_eq!(cost(&compressed, 5 * BLOCK, 4_096), (1, first.1 - 4_096));
    assert_eq!(cost(&unread, 0, 1 << 20), (1, u64::from(unread.length)));
}

#[test]
fn a_forged_part_with_valid_checksums_is_an_error() {
    let mut world = ChunkWorld::new(3, 1);
    let plain = compressible(3);
    let cases = [
        (Codec::None, true, 100, "block 0 was altered"),
        (Codec::Zstd, true, 100, "block 0 was altered"),
        (Codec::Lz4, true, 1, "table"),
        (Codec::Lz4, false, 3, "table"),
        (Codec::Zstd, false, 12, "block 0 cannot be decompressed"),
    ];
    for (number, (codec, is_sealed, at, expected)) in (1..).zip(cases) {
        let info = write(&mut world, number, target("copies=1", codec, is_sealed), &plain);
        forge(world.server(part_servers(&info)[0]), part(&info, 0), at);
        for length in [10, u32::MAX] {
            let error = read(&mut world, &info, 0, length).unwrap_err();
            assert!(matches!(&error, DataError::Lost { what, .. } if what.contains(expected)), "{error}");
        }
    }
}

#[test]
fn a_slice_without_its_clear_key_is_never_returned() {
    let mut world = ChunkWorld::new(4, 1);
    let plain = bytes(100);
    let [first, second] =
        [1, 2].map(|number| write(&mut world, number, target("copies=1", Codec::None, true), &plain));
    let inline = SliceInfo::inline(slice(3), FileClass::default(), plain);
    let wrapped = Some(SliceSecret::Wrapped(WrappedKey([0; WRAPPED_KEY_BYTES])));
    for (info, key) in [(&first, None), (&first, second.key), (&first, wrapped), (&inline, wrapped)] {
        let result = read(&mut world, &SliceInfo { key, ..info.clone() }, 0, 10);
        assert!(matches!(result, Err(DataError::Lost { .. })), "{info:?} with {key:?}");
    }
}

#[test]
fn a_rewrite_needs_all_its_parts() {
    let mut world = ChunkWorld::new(5, 3);
    world.servers[&1].state().full = true;
    let target = target("copies=3", Codec::Lz4, true);
    assert_eq!(part_servers(&write(&mut world, 1, target, &bytes(100))).len(), 2);
    let result = world.run(|store| async move { store.rewrite(slice(2), &target, bytes(100)).await });
    assert!(matches!(result, Err(DataError::NoSpace { .. })), "{result:?}");
}

/// Sends the table of a cluster with a default key after a second.
struct LateTable(Env, FixedServers);

impl ServerSource for LateTable {
    async fn chunk_servers(&self, _: bool) -> Result<ServerList, ClientError> {
        sleep(&self.0, Duration::from_secs(1)).await;
        Ok(ServerList { has_default_key: true, ..ServerList::from(self.1.0.clone()) })
    }
}

#[test]
fn a_new_mount_seals_its_first_write_and_its_cache_keeps_no_forged_block() {
    const MARKER: &[u8] = b"the moose is in the willows";
    let has_marker = |bytes: &[u8]| bytes.windows(MARKER.len()).any(|window| window == MARKER);
    let mut world = ChunkWorld::new(6, 1);
    let env = world.sim.env(world.client);
    let metadata = Arc::<Mutex<MetaState>>::default();
    metadata.lock().files.entry(inode(1)).or_default();
    let meta = Arc::new(FakeMeta::new(env.clone(), metadata, world.servers.clone()));
    let source = LateTable(env.clone(), world.server_source.clone());
    let server = world.servers[&1].clone();
    world.run(|_| async move {
        let disk_cache = Some(DiskCache::open(&env, env.clone(), ClusterId(1), 1 << 20).await);
        let config = FileConfig { disk_cache, inline_bytes_max: 0, ahead_max: 0, ..FileConfig::default() };
        let files = OpenFileSet::new(&env, config, SliceStore::new(&env, Default::default(), source), meta);
        let file = files.open(inode(1), "copies=1".parse().unwrap(), Size::default());
        file.write(0, MARKER).await.unwrap();
        file.fsync().await.unwrap();
        let (part, (stored, _)) = server.state().sealed.clone().pop_first().unwrap();
        assert!(!has_marker(&stored));
        forge(&server, part, 3);
        assert!(file.read(0, 100).await.is_err());
        forge(&server, part, 3);
        for expected_calls in [1, 0] {
            sleep(&env, Duration::from_secs(1)).await;
            server.state().reads = 0;
            assert_eq!(file.read(0, 100).await.unwrap(), MARKER);
            assert_eq!(server.state().reads, expected_calls);
        }
    });
    let entries = world.sim.control().files(world.client, "ranges");
    assert!(!entries.is_empty() && !entries.values().any(|entry| has_marker(&entry.bytes)));
}

#[test]
fn a_wide_class_gets_larger_slices() {
    let config = FileConfig {
        flush_bytes: 8_000,
        slice_bytes_max: 4_000,
        inline_bytes_max: 0,
        ..FileConfig::default()
    };
    for (class, expected) in [("copies=2", 4_000), ("ec=3+1", 6_000), ("ec=8+1", 16_000)] {
        let mut cluster = FakeCluster::new(7, 2, config.clone());
        cluster.run(|mount| async move {
            let file = mount.open(1, class);
            for offset in (0..48_000).step_by(1_000) {
                file.write(offset, &[7; 1_000]).await.unwrap();
            }
            file.fsync().await.unwrap();
        });
        let server = cluster.world.servers[&1].state();
        let lengths = Vec::from_iter(server.sealed.values().map(|(bytes, _)| bytes.len()));
        assert_eq!(lengths, vec![expected; 48_000 / expected], "{class}");
    }
}
