//! Writes whose commit is late, because their mount is cut off or finds no space.

use crate::cluster::{add_chunk_servers, metadata_addresses};
use crate::locks::{Host, MountWorld};
use crate::partition::{across_partition, open, overwrite_table, rename};
use bytes::Bytes;
use mooseng_client::mount::{FsError, WriteMode};
use mooseng_core::namespace::{AttrChange, Caller, NewTime};
use mooseng_core::plant;
use std::sync::Arc;
use std::time::Duration;

/// Too long for an inline write, so it needs chunk servers.
const RECORD_BYTES: usize = 100_000;

fn change_attributes(world: &mut MountWorld) {
    world.run(1, |hosts| async move {
        let inode = hosts[1].lookup("table").await.inode;
        let change = AttrChange { mode: Some(0o600), mtime: Some(NewTime::Now), ..AttrChange::default() };
        hosts[1].mount.setattr(&Caller::ROOT, inode, None, change).await.unwrap();
        rename(&hosts[1], "table", "moved").await.unwrap();
        rename(&hosts[1], "moved", "table").await.unwrap();
    });
}

fn add_space(world: &mut MountWorld) {
    add_chunk_servers(&mut world.sim, &metadata_addresses());
    world.sim.run_for(Duration::from_secs(40));
}

fn read_table(world: &mut MountWorld) -> Bytes {
    world.run(1, |hosts| async move {
        hosts[1].mount.read(open(&hosts[1], "table").await, 0, 1 << 20).await.unwrap()
    })
}

#[test]
fn changed_attributes_keep_the_data_of_a_mount_that_is_cut_off() {
    let mut world = MountWorld::leased(2);
    let table = world.open(0, "table");
    let save = move |host: Arc<Host>| async move {
        host.pause(1).await;
        assert!(host.mount.is_delegated(table));
        host.write(table, 0, b"old").await.unwrap();
        host.mount.fsync(table).await
    };
    assert_eq!(across_partition(&mut world, Duration::ZERO, save, change_attributes), Ok(()));
    assert_eq!(read_table(&mut world), "old");
}

#[test]
fn changed_attributes_keep_data_that_wait_for_space() {
    let mut world = MountWorld::leased(2);
    let table = world.open(0, "table");
    world.run(0, move |hosts| async move {
        hosts[0].write(table, 0, &[7; RECORD_BYTES]).await.unwrap();
        hosts[0].mount.fsync(table).await.expect_err("there is no chunk server");
    });
    change_attributes(&mut world);
    add_space(&mut world);
    assert_eq!(read_table(&mut world).len(), RECORD_BYTES);
}

fn records_after_a_repeated_append() -> usize {
    let mut world = MountWorld::leased(2);
    let table = world.open(0, "table");
    let append = |world: &mut MountWorld| {
        let mode = WriteMode { append: true, sync: true, ..WriteMode::default() };
        world.run(
            0,
            move |hosts| async move { hosts[0].mount.write(table, 0, &[7; RECORD_BYTES], mode).await },
        )
    };
    assert!(matches!(append(&mut world), Err(FsError::NoSpace { .. })));
    add_space(&mut world);
    append(&mut world).unwrap();
    read_table(&mut world).len() / RECORD_BYTES
}

#[test]
fn a_synchronous_write_that_finds_no_space_is_never_committed() {
    assert_eq!(records_after_a_repeated_append(), 1);
    assert_eq!(plant::with_bug("failed-sync-write-stays-buffered", records_after_a_repeated_append), 2);
}

/// Mount 0 writes a page back after it has lost the lease of that page, and has seen what happened meanwhile.
fn late_mapped_page_is_committed(meanwhile: fn(&mut MountWorld)) -> bool {
    let mut world = MountWorld::leased(2);
    let table = world.open(0, "table");
    let load = move |host: Arc<Host>| async move {
        host.pause(1).await;
        assert!(host.mount.cache_pages(table));
    };
    across_partition(&mut world, Duration::ZERO, load, meanwhile);
    let synced = world.run(0, move |hosts| async move {
        let mount = &hosts[0].mount;
        mount.read(table, 0, 3).await?;
        mount.write(table, 0, b"old", WriteMode { mapped: true, ..WriteMode::default() }).await?;
        mount.fsync(table).await
    });
    assert_eq!(synced.is_ok(), read_table(&mut world) == "old", "msync reports the outcome");
    synced.is_ok()
}

#[test]
fn only_a_write_fences_a_late_mapped_page() {
    assert!(late_mapped_page_is_committed(change_attributes));
    let replaces_write = || late_mapped_page_is_committed(overwrite_table);
    assert!(!replaces_write());
    assert!(plant::with_bug("mapped-page-takes-the-newest-version", replaces_write));
}
