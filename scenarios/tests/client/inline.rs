//! Small synchronous writes are committed inline, unless the metadata service refuses them.

use crate::file::{FakeCluster, inode};
use crate::locks::MountWorld;
use crate::partition::open;

use mooseng_client::file::{FileConfig, FileError};
use mooseng_client::mount::WriteMode;
use std::time::Duration;

fn cluster(seed: u64) -> FakeCluster {
    let config = FileConfig { inline_bytes_max: 1_000, map_age: Duration::ZERO, ..FileConfig::default() };
    FakeCluster::new(seed, 3, config)
}

impl FakeCluster {
    /// Is any of a file's data inline?
    fn is_inline(&self, number: u64) -> bool {
        let metadata = self.meta();
        let extents = &metadata.files[&inode(number)].extents;
        assert!(!extents.is_empty(), "file {number} has data");
        extents.iter().any(|extent| metadata.slices[&extent.slice].is_inline())
    }
}

#[test]
fn only_small_synchronous_writes_are_inline() {
    let mut cluster = cluster(31);
    let env = cluster.env();
    cluster.run(|mount| async move {
        let [small, large, background] = [1, 2, 3].map(|number| mount.open(number, "copies=2"));
        small.write(0, b"small").await.unwrap();
        small.fsync().await.unwrap();
        assert_eq!(small.read(1, 99).await.unwrap(), &b"mall"[..]);
        large.write(0, &[7; 1_001]).await.unwrap();
        large.fsync().await.unwrap();
        background.write(0, b"nobody waits").await.unwrap();
        mooseng_core::env::sleep(&env, Duration::from_secs(5)).await;
    });
    assert_eq!([1, 2, 3].map(|number| cluster.is_inline(number)), [true, false, false]);
}

#[test]
fn refused_inline_data_go_to_chunk_servers() {
    let mut cluster = cluster(32);
    cluster.meta().commit_error = Some(FileError::StoreFirst);
    cluster.run(|mount| async move {
        for (number, class) in [(1, "copies=2"), (2, "copies=2"), (3, "copies=3")] {
            let file = mount.open(number, class);
            file.write(0, b"kept").await.unwrap();
            file.fsync().await.unwrap();
            assert_eq!(file.read(0, 9).await.unwrap(), &b"kept"[..]);
        }
    });
    // After a refusal, the client stops inlining files of that class for a while.
    assert_eq!([1, 2, 3].map(|number| cluster.is_inline(number)), [false, false, true]);
    assert_eq!(cluster.meta().abandoned, [], "the slice ids are reused");
    assert_eq!(cluster.meta().missing_parts, []);
}

#[test]
fn an_inline_write_survives_session_loss() {
    let mut cluster = cluster(33);
    cluster.meta().commit_error = Some(FileError::SessionLost);
    cluster.run(|mount| async move {
        let file = mount.open(1, "copies=2");
        file.write(0, b"kept").await.unwrap();
        file.fsync().await.unwrap();
        assert_eq!(file.read(0, 9).await.unwrap(), &b"kept"[..]);
        // The file already contains the same bytes, so no further commit is needed.
        mount.meta().commit_error = Some(FileError::SessionLost);
        let commits = mount.meta().commits;
        file.write(1, b"ep").await.unwrap();
        file.fsync().await.unwrap();
        assert_eq!(mount.meta().commits, commits);
    });
}

#[test]
fn a_commit_starts_early_only_while_each_write_is_synced() {
    let mut world = MountWorld::leased(1);
    world.run(0, |hosts| async move {
        let (mount, log) = (&hosts[0].mount, open(&hosts[0], "log").await);
        for offset in 0..16 {
            mount.write(log, offset, b"a", WriteMode::default()).await.unwrap();
            mount.fsync(log).await.unwrap();
        }
        // Let the write-back timer end.
        hosts[0].pause(2_000).await;
        for is_expected in [true, false] {
            mount.write(log, 0, b"b", WriteMode::default()).await.unwrap();
            hosts[0].pause(200).await;
            assert_eq!(mount.stats().unwritten_bytes == 0, is_expected);
        }
    });
}
