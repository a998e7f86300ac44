//! The cost of reads: calls to chunk servers, and read-ahead memory.

use crate::file::{FakeCluster, inode};
use mooseng_client::file::FileConfig;
use mooseng_core::env::sleep;
use mooseng_core::id::{PartId, ServerId};
use std::time::Duration;

const PAGES: usize = 240;

fn contents() -> Vec<u8> {
    (0..PAGES * 4_096).map(|at| (at % 251) as u8).collect()
}

/// A cluster of three servers whose file 1 has each page in a slice of its own.
fn fragmented() -> FakeCluster {
    let config = FileConfig { inline_bytes_max: 0, ahead_max: 0, ..FileConfig::default() };
    let mut cluster = FakeCluster::new(1, 3, config);
    cluster.run(|mount| async move {
        let file = mount.open(1, "copies=2");
        for (page, bytes) in (0..).zip(contents().chunks(4_096)) {
            file.write(page * 4_096, bytes).await.unwrap();
            file.fsync().await.unwrap();
        }
    });
    cluster
}

fn reads_correctly(cluster: &mut FakeCluster) -> bool {
    cluster.run(|mount| async move {
        mount.open(1, "copies=2").read(100, 1 << 20).await.unwrap() == contents()[100..]
    })
}

fn calls(cluster: &FakeCluster) -> u32 {
    cluster.world.servers.values().map(|server| server.state().reads).sum()
}

#[test]
fn a_fragmented_file_takes_few_calls_and_survives_a_dead_server() {
    let mut cluster = fragmented();
    assert!(reads_correctly(&mut cluster));
    assert!(calls(&cluster) <= 6, "{} calls for {PAGES} pages", calls(&cluster));
    cluster.world.kill(2);
    assert!(reads_correctly(&mut cluster));
}

#[test]
fn a_batch_delivers_no_damaged_page() {
    let mut cluster = fragmented();
    let server = cluster.world.server(ServerId(1)).clone();
    let parts: Vec<PartId> = server.state().sealed.keys().copied().step_by(3).collect();
    parts.iter().for_each(|part| server.corrupt(*part, 2_000));
    assert!(reads_correctly(&mut cluster));
    assert!(!server.state().reported.is_empty(), "the server learns of the damage");
}

#[test]
fn idle_readers_release_their_read_ahead_memory() {
    let mut cluster = FakeCluster::new(2, 3, FileConfig { ahead_max: 4 << 20, ..FileConfig::default() });
    let env = cluster.env();
    let _idle = cluster.run(|mount| async move {
        let handles: Vec<_> = (0..40).map(|_| mount.open(1, "copies=1")).collect();
        handles[0].write(0, &contents()).await.unwrap();
        handles[0].fsync().await.unwrap();
        for handle in &handles {
            handle.read(0, 4_096).await.unwrap();
        }
        sleep(&env, Duration::from_secs(2)).await;
        handles
    });
    let before = calls(&cluster);
    cluster.run(|mount| async move {
        let file = mount.open(1, "copies=1");
        for page in 0..PAGES as u64 {
            file.read(page * 4_096, 4_096).await.unwrap();
        }
    });
    assert!(calls(&cluster) - before < 10, "{} calls for {PAGES} pages", calls(&cluster) - before);
}

/// The map takes 12 replies. Each commit of another client gives the first and the last page the same new contents,
/// or changes nothing in the range.
#[test]
fn a_long_map_shows_one_version_of_a_busy_file() {
    for overwrites in [true, false] {
        let mut cluster = fragmented();
        let (metadata, env) = (cluster.metadata.clone(), cluster.env());
        cluster.world.sim.spawn(cluster.world.client, "writer", async move {
            for page in (1..PAGES - 1).cycle() {
                metadata.lock().files.entry(inode(1)).and_modify(|file| {
                    let slice = file.extents[if overwrites { page } else { 0 }].slice;
                    (file.extents[0].slice, file.extents[PAGES - 1].slice) = (slice, slice);
                    file.version += 1;
                });
                sleep(&env, Duration::from_micros(100)).await;
            }
        });
        cluster.world.sim.run_for(Duration::from_millis(1));
        let read =
            cluster.run(|mount| async move { mount.open(1, "copies=2").read(0, 1 << 20).await.unwrap() });
        assert!(read[..4_096] == read[(PAGES - 1) * 4_096..], "a commit is partially visible");
        let queries = cluster.meta().map_queries;
        assert!(queries <= 48, "{queries} queries");
    }
}
