//! The bugs that are planted in the data path, and that each of them shows.

use crate::chunk::World;
use crate::cut_off::{
    a_waiting_change_blocks_no_others, a_write_under_a_lost_lock_is_refused, changes_are_applied_once,
    late_data_do_not_overwrite_newer_data, only_a_takeover_fences_other_files,
    the_kernel_drops_its_pages_within_a_lease, writes_wait_when_the_lease_has_expired,
};
use crate::data::{bytes, part, places, read, write};
use crate::file::{Cluster, inode};
use crate::locks::{self, READ_AND_WRITE};
use crate::numbers::a_number_stays_with_who_lives;
use crate::sharing::a_recall_writes_mapped_pages_back;
use mooseng_client::file::{FileConfig, FileError};
use mooseng_client::mount::WriteMode;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Name};
use mooseng_core::plant;
use std::collections::BTreeSet;

/// `true` if all is well.
type Look = fn() -> bool;

const PLANTED: &[(&str, Look)] = &[
    ("chunk-server-number-taken-over", a_number_stays_with_who_lives),
    ("commit-before-parts-durable", what_is_committed_is_kept),
    ("copy-misses-unwritten-data", a_copy_has_what_was_just_written),
    ("fsync-forgets-failed-flush", fsync_tells_what_failed),
    ("parity-from-stale-part", parity_brings_data_back),
    ("read-skips-checksum", rot_is_not_read),
    ("two-parts-on-one-server", every_part_has_its_own_server),
    ("upload-gives-up-on-hard-mount", || {
        a_commit_is_repeated(FileError::TimedOut { what: "silence".to_owned() })
    }),
    ("session-loss-drops-dirty-data", || a_commit_is_repeated(FileError::SessionLost)),
    ("pages-outlive-their-lease", the_kernel_drops_its_pages_within_a_lease),
    ("refused-change-keeps-its-place", a_waiting_change_blocks_no_others),
    ("append-at-the-known-end", an_append_follows_what_others_wrote),
    ("open-does-not-wait-for-write-back", an_open_shows_what_another_mount_has_buffered),
    ("applied-commit-repeated", changes_are_applied_once),
    ("write-outlives-its-lock", a_write_under_a_lost_lock_is_refused),
    ("fence-not-checked", late_data_do_not_overwrite_newer_data),
    ("fence-not-logged", late_data_do_not_overwrite_newer_data),
    ("write-lease-outlives-its-time", writes_wait_when_the_lease_has_expired),
    ("mapped-pages-not-written-back", a_recall_writes_mapped_pages_back),
    ("takeover-not-fenced", only_a_takeover_fences_other_files),
];

/// Small writes go to chunk servers first.
fn stored() -> FileConfig {
    FileConfig { inline_bytes_max: 0, ..FileConfig::default() }
}

fn what_is_committed_is_kept() -> bool {
    let mut cluster = Cluster::new(1, 3, stored());
    let mount = cluster.mount.clone();
    cluster.run(&mount, |mount| async move {
        let file = mount.open(1, "copies=2");
        file.write(0, b"kept").await.is_ok() && file.flush().await.is_ok()
    }) && cluster.books.lock().unwrap().unkept.is_empty()
}

fn a_copy_has_what_was_just_written() -> bool {
    let mut cluster = Cluster::new(1, 3, stored());
    let mount = cluster.mount.clone();
    cluster.run(&mount, |mount| async move {
        let (source, target) = (mount.open(1, "copies=2"), mount.open(2, "copies=2"));
        source.write(0, b"new").await.is_ok() && source.copy_range(0, (&target, 0), 3).await == Ok(3)
    })
}

fn an_append_follows_what_others_wrote() -> bool {
    let mut cluster = Cluster::new(1, 3, stored());
    cluster.books.lock().unwrap().shared = true;
    cluster.run(&cluster.mount.clone(), |mount| async move {
        let file = mount.open(1, "copies=2");
        mount.books.lock().unwrap().files.get_mut(&inode(1)).unwrap().size = 9;
        file.append(b"last", false).await == Ok(9)
    })
}

fn an_open_shows_what_another_mount_has_buffered() -> bool {
    let mut world = locks::World::new(1, 2);
    let file = world.run(0, |seats| async move {
        seats[0].pause(2_000).await;
        let (mount, place) = (&seats[0].mount, (InodeId::ROOT, Name::new("new").unwrap()));
        let (attr, handle) = mount.create(&Caller::ROOT, place, 0o644, READ_AND_WRITE, true).await.unwrap();
        mount.write(handle, 0, b"buffered", WriteMode::default()).await.unwrap();
        attr.inode
    });
    world.run(1, |seats| async move {
        let opened = seats[1].mount.open_file(&Caller::ROOT, file, READ_AND_WRITE).await.unwrap();
        seats[1].mount.read(opened.handle, 0, 9).await.unwrap() == "buffered"
    })
}

fn fsync_tells_what_failed() -> bool {
    let mut cluster = Cluster::new(1, 3, stored());
    cluster.books.lock().unwrap().commit_error = Some(FileError::Io { what: "refused".to_owned() });
    let mount = cluster.mount.clone();
    cluster.run(&mount, |mount| async move {
        let file = mount.open(1, "copies=2");
        file.write(0, b"lost").await.is_ok() && file.fsync().await.is_err()
    })
}

fn a_commit_is_repeated(error: FileError) -> bool {
    let mut cluster = Cluster::new(1, 3, stored());
    cluster.books.lock().unwrap().commit_error = Some(error);
    let mount = cluster.mount.clone();
    cluster.run(&mount, |mount| async move {
        let file = mount.open(1, "copies=2");
        file.write(0, b"kept").await.is_ok() && file.fsync().await.is_ok()
    })
}

fn parity_brings_data_back() -> bool {
    let mut world = World::new(1, 6);
    let data = bytes(500_000);
    let info = write(&mut world, 1, "ec=4+2", &data).expect("all servers are there");
    let servers = places(&info);
    world.server(servers[0]).kept().sealed.remove(&part(&info, 0));
    read(&mut world, &info, 0, u32::MAX).is_ok_and(|read| read == data)
}

fn rot_is_not_read() -> bool {
    let mut world = World::new(2, 2);
    let data = bytes(50_000);
    let info = write(&mut world, 1, "copies=2", &data).expect("all servers are there");
    for (server, index) in places(&info).into_iter().zip(0..) {
        world.server(server).rot(part(&info, index), 20_000 * (1 + usize::from(index)));
    }
    read(&mut world, &info, 0, u32::MAX).is_ok_and(|read| read == data)
}

fn every_part_has_its_own_server() -> bool {
    let mut world = World::new(3, 3);
    world.servers[&1].kept().full = true;
    (1..20).all(|number| {
        let info = write(&mut world, number, "copies=2", &bytes(5_000)).expect("two servers are enough");
        places(&info).into_iter().collect::<BTreeSet<_>>().len() == 2
    })
}

#[test]
fn every_planted_bug_shows() {
    for (name, look) in PLANTED {
        assert!(look(), "{name}: all is well without it");
        plant::activate(Some(name));
        let well = look();
        let reached = plant::reached();
        plant::activate(None);
        assert!(reached > 0, "{name} was never reached");
        assert!(!well, "{name} goes unseen");
    }
}
