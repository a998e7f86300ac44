//! Small writes that somebody waits for: they are committed with their bytes, unless the metadata service refuses that.

use crate::file::{Cluster, inode};
use mooseng_client::file::{FileConfig, FileError};
use std::time::Duration;

fn cluster(seed: u64) -> Cluster {
    let config = FileConfig { inline_bytes_max: 1_000, map_age: Duration::ZERO, ..FileConfig::default() };
    Cluster::new(seed, 3, config)
}

impl Cluster {
    /// Is any of a file's data inline?
    fn is_inline(&self, number: u64) -> bool {
        let books = self.books.lock().unwrap();
        let extents = &books.files[&inode(number)].extents;
        assert!(!extents.is_empty(), "file {number} has data");
        extents.iter().any(|extent| books.slices[&extent.slice].is_inline())
    }
}

#[test]
fn a_small_write_is_committed_with_its_bytes_when_somebody_waits() {
    let mut cluster = cluster(31);
    let mount = cluster.mount.clone();
    let env = cluster.world.sim.env(cluster.world.client);
    cluster.run(&mount, |mount| async move {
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
fn what_the_metadata_service_does_not_take_goes_to_chunk_servers() {
    let mut cluster = cluster(32);
    cluster.books.lock().unwrap().commit_error = Some(FileError::StoreFirst);
    let mount = cluster.mount.clone();
    cluster.run(&mount, |mount| async move {
        for (number, class) in [(1, "copies=2"), (2, "copies=2"), (3, "copies=3")] {
            let file = mount.open(number, class);
            file.write(0, b"kept").await.unwrap();
            file.fsync().await.unwrap();
            assert_eq!(file.read(0, 9).await.unwrap(), &b"kept"[..]);
        }
    });
    // For a while others of the same class are not even offered.
    assert_eq!([1, 2, 3].map(|number| cluster.is_inline(number)), [false, false, true]);
    assert_eq!(cluster.books.lock().unwrap().abandoned, [], "their numbers are used for what is stored");
    assert_eq!(cluster.books.lock().unwrap().unkept, []);
}

#[test]
fn a_small_write_outlives_its_session() {
    let mut cluster = cluster(33);
    cluster.books.lock().unwrap().commit_error = Some(FileError::SessionLost);
    let mount = cluster.mount.clone();
    cluster.run(&mount, |mount| async move {
        let file = mount.open(1, "copies=2");
        file.write(0, b"kept").await.unwrap();
        file.fsync().await.unwrap();
        assert_eq!(file.read(0, 9).await.unwrap(), &b"kept"[..]);
        // Another client has written the same meanwhile: there is nothing left to do.
        mount.books.lock().unwrap().commit_error = Some(FileError::SessionLost);
        let commits = mount.books.lock().unwrap().commits;
        file.write(1, b"ep").await.unwrap();
        file.fsync().await.unwrap();
        assert_eq!(mount.books.lock().unwrap().commits, commits);
    });
}
