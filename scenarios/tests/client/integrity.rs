//! What the data path guarantees about committed, dirty and damaged data.

use crate::chunk::ChunkWorld;
use crate::data::{bytes, part, part_servers, read, write};
use crate::file::{FakeCluster, inode};
use crate::locks::{self, READ_AND_WRITE};
use mooseng_client::file::{FileConfig, FileError};
use mooseng_client::mount::{NewFile, WriteMode};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Name};
use mooseng_core::plant;
use std::collections::BTreeSet;

/// A cluster whose client makes no inline commits.
fn cluster() -> FakeCluster {
    FakeCluster::new(1, 3, FileConfig { inline_bytes_max: 0, ..FileConfig::default() })
}

#[test]
fn committed_parts_are_stored() {
    let mut cluster = cluster();
    cluster.run(|mount| async move {
        let file = mount.open(1, "copies=2");
        assert!(file.write(0, b"kept").await.is_ok());
        assert!(file.flush().await.is_ok());
    });
    assert!(cluster.meta().missing_parts.is_empty());
}

#[test]
fn a_copy_includes_dirty_data() {
    let mut cluster = cluster();
    cluster.run(|mount| async move {
        let (source, target) = (mount.open(1, "copies=2"), mount.open(2, "copies=2"));
        assert!(source.write(0, b"new").await.is_ok());
        assert_eq!(source.copy_range(&Caller::ROOT, 0, (&target, 0), 3).await, Ok(3));
    });
}

#[test]
fn an_append_goes_to_the_current_end() {
    let mut cluster = cluster();
    cluster.meta().shared = true;
    cluster.run(|mount| async move {
        let file = mount.open(1, "copies=2");
        mount.meta().files.get_mut(&inode(1)).unwrap().size = 9;
        assert_eq!(file.append(b"last", WriteMode::default()).await, Ok(9));
    });
}

#[test]
fn an_open_sees_dirty_data_of_another_mount() {
    let mut world = locks::MountWorld::new(1, 2);
    let file = world.run(0, |hosts| async move {
        hosts[0].pause(2_000).await;
        let (mount, entry) = (&hosts[0].mount, (InodeId::ROOT, Name::new("new").unwrap()));
        let (attr, handle) = mount
            .create(
                &Caller::ROOT,
                NewFile {
                    parent: entry.0,
                    name: entry.1,
                    permissions: 0o644,
                    umasked: 0,
                    exclusive: true,
                    owner: None,
                },
                READ_AND_WRITE,
            )
            .await
            .unwrap();
        mount.write(handle, 0, b"buffered", WriteMode::default()).await.unwrap();
        attr.inode
    });
    world.run(1, |hosts| async move {
        let opened = hosts[1].mount.open_file(&Caller::ROOT, file, READ_AND_WRITE).await.unwrap();
        assert_eq!(hosts[1].mount.read(opened.handle, 0, 9).await.unwrap(), "buffered");
    });
}

#[test]
fn fsync_reports_a_failed_commit() {
    let mut cluster = cluster();
    cluster.meta().commit_error = Some(FileError::Io { what: "refused".to_owned() });
    cluster.run(|mount| async move {
        let file = mount.open(1, "copies=2");
        assert!(file.write(0, b"lost").await.is_ok());
        assert!(file.fsync().await.is_err());
    });
}

#[test]
fn a_commit_is_retried() {
    for error in [FileError::TimedOut { what: "silence".to_owned() }, FileError::SessionLost] {
        let mut cluster = cluster();
        cluster.meta().commit_error = Some(error);
        cluster.run(|mount| async move {
            let file = mount.open(1, "copies=2");
            assert!(file.write(0, b"kept").await.is_ok());
            assert!(file.fsync().await.is_ok());
        });
    }
}

fn reads_without_its_first_part() -> bool {
    let mut world = ChunkWorld::new(1, 6);
    let data = bytes(500_000);
    let info = write(&mut world, 1, "ec=4+2", &data).expect("all servers are up");
    let servers = part_servers(&info);
    world.server(servers[0]).state().sealed.remove(&part(&info, 0));
    read(&mut world, &info, 0, u32::MAX).is_ok_and(|read| read == data)
}

#[test]
fn parity_recovers_a_lost_part() {
    assert!(reads_without_its_first_part());
    assert!(!plant::with_bug("parity-from-stale-part", reads_without_its_first_part));
}

#[test]
fn corrupt_data_are_not_returned() {
    let mut world = ChunkWorld::new(2, 2);
    let data = bytes(50_000);
    let info = write(&mut world, 1, "copies=2", &data).expect("all servers are up");
    for (server, index) in part_servers(&info).into_iter().zip(0..) {
        world.server(server).corrupt(part(&info, index), 20_000 * (1 + usize::from(index)));
    }
    assert!(read(&mut world, &info, 0, u32::MAX).is_ok_and(|read| read == data));
}

#[test]
fn every_part_has_its_own_server() {
    let mut world = ChunkWorld::new(3, 3);
    world.servers[&1].state().full = true;
    for number in 1..20 {
        let info = write(&mut world, number, "copies=2", &bytes(5_000)).expect("two servers are enough");
        assert_eq!(part_servers(&info).into_iter().collect::<BTreeSet<_>>().len(), 2);
    }
}
