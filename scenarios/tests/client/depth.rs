//! Concurrent requests on one handle, as libaio and io_uring send them.

use crate::file::FakeCluster;
use futures::future::{join_all, try_join_all};
use mooseng_client::file::FileConfig;
use mooseng_core::env::timeout;
use std::collections::BTreeSet;
use std::time::Duration;

const DEPTH: u64 = 32;

/// Scattered pages of the first MiB.
fn offsets() -> impl Iterator<Item = u64> {
    (0..DEPTH).map(|number| number * 13 % DEPTH * 32_768)
}

#[test]
fn all_reads_reach_the_chunk_servers_before_the_first_reply() {
    for shared in [false, true] {
        let mut cluster = FakeCluster::new(1, 3, FileConfig { ahead_max: 0, ..FileConfig::default() });
        cluster.meta().shared = shared;
        cluster.world.servers.values().for_each(|server| server.state().held_reads = Some(Vec::new()));
        let env = cluster.env();
        cluster.run(|mount| async move {
            let file = mount.open(1, "copies=2");
            file.write(0, &vec![7; 1 << 20]).await.unwrap();
            file.fsync().await.unwrap();
            let reads = try_join_all(offsets().map(|offset| file.read(offset, 4_096)));
            assert!(timeout(&env, Duration::from_millis(200), reads).await.is_err());
        });
        let held =
            cluster.world.servers.values().flat_map(|server| server.state().held_reads.take().unwrap());
        assert_eq!(held.map(u64::from).collect::<BTreeSet<_>>(), offsets().collect(), "shared: {shared}");
    }
}

#[test]
fn synchronous_writes_share_commits() {
    for shared in [false, true] {
        let mut cluster = FakeCluster::new(2, 3, FileConfig { inline_bytes_max: 0, ..FileConfig::default() });
        cluster.meta().shared = shared;
        cluster.run(|mount| async move {
            let (file, metadata) = (&mount.open(1, "copies=2"), &mount.metadata);
            let before = file.version();
            let writes = offsets().map(|offset| async move {
                file.write(offset, &[7; 4_096]).await.unwrap();
                file.fsync().await.unwrap();
                let metadata = metadata.lock();
                assert!(metadata.files[&file.inode()].extents.iter().any(|extent| extent.offset == offset));
            });
            join_all(writes).await;
            let commits = file.version() - before;
            assert!(commits <= 4, "{commits} commits for {DEPTH} writes, shared: {shared}");
        });
    }
}
