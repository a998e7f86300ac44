//! Checks that each planted bug in the data path is caught.

use crate::chunk::ChunkWorld;
use crate::data::{bytes, part, part_servers, read, write};
use crate::file::{Cluster, inode};
use crate::locks::{self, READ_AND_WRITE};

use crate::{members, partition, server_ids, sharing};
use mooseng_client::file::{FileConfig, FileError};
use mooseng_client::mount::{NewFile, WriteMode};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Name};
use mooseng_core::plant;
use std::collections::BTreeSet;

/// Returns `true` if the check passes.
type Check = fn() -> bool;

const PLANTED: &[(&str, Check)] = &[
    ("chunk-server-number-taken-over", server_ids::a_live_server_keeps_its_id),
    ("commit-before-parts-durable", committed_parts_are_stored),
    ("copy-misses-unwritten-data", a_copy_includes_dirty_data),
    ("fsync-forgets-failed-flush", fsync_reports_a_failed_commit),
    ("parity-from-stale-part", parity_recovers_a_lost_part),
    ("read-skips-checksum", corrupt_data_are_not_returned),
    ("two-parts-on-one-server", every_part_has_its_own_server),
    ("upload-gives-up-on-hard-mount", || {
        a_commit_is_retried(FileError::TimedOut { what: "silence".to_owned() })
    }),
    ("session-loss-drops-dirty-data", || a_commit_is_retried(FileError::SessionLost)),
    ("pages-outlive-their-lease", partition::the_kernel_drops_its_pages_within_a_lease),
    ("refused-change-keeps-its-place", partition::a_waiting_change_blocks_no_others),
    ("append-at-the-known-end", an_append_goes_to_the_current_end),
    ("open-does-not-wait-for-write-back", an_open_sees_dirty_data_of_another_mount),
    ("applied-commit-repeated", partition::changes_are_applied_once),
    ("unknown-fate-taken-for-unapplied", partition::a_change_of_unknown_fate_is_not_repeated),
    ("write-outlives-its-lock", partition::a_write_under_a_lost_lock_is_refused),
    ("fence-not-checked", partition::late_data_do_not_overwrite_newer_data),
    ("fence-not-logged", partition::late_data_do_not_overwrite_newer_data),
    ("write-lease-outlives-its-time", partition::writes_wait_when_the_lease_has_expired),
    ("mapped-pages-not-written-back", sharing::a_recall_writes_mapped_pages_back),
    ("closed-file-not-fenced", partition::only_a_takeover_fences_closed_files),
    ("dropped-data-stay-counted", partition::the_kernel_forgets_the_size_of_dropped_data),
    ("member-list-not-learned", members::the_configured_server_may_disappear),
    ("reopen-skips-permissions", sharing::a_local_open_checks_permissions),
    ("deferred-close-never-reported", sharing::a_removed_file_is_deleted_despite_a_deferred_close),
    ("takeover-not-fenced", partition::only_a_takeover_fences_other_files),
];

/// A cluster whose client makes no inline commits.
fn cluster() -> Cluster {
    Cluster::new(1, 3, FileConfig { inline_bytes_max: 0, ..FileConfig::default() })
}

fn committed_parts_are_stored() -> bool {
    let mut cluster = cluster();
    cluster.run(|mount| async move {
        let file = mount.open(1, "copies=2");
        file.write(0, b"kept").await.is_ok() && file.flush().await.is_ok()
    }) && cluster.meta().missing_parts.is_empty()
}

fn a_copy_includes_dirty_data() -> bool {
    let mut cluster = cluster();
    cluster.run(|mount| async move {
        let (source, target) = (mount.open(1, "copies=2"), mount.open(2, "copies=2"));
        source.write(0, b"new").await.is_ok()
            && source.copy_range(&Caller::ROOT, 0, (&target, 0), 3).await == Ok(3)
    })
}

fn an_append_goes_to_the_current_end() -> bool {
    let mut cluster = cluster();
    cluster.meta().shared = true;
    cluster.run(|mount| async move {
        let file = mount.open(1, "copies=2");
        mount.meta().files.get_mut(&inode(1)).unwrap().size = 9;
        file.append(b"last", false).await == Ok(9)
    })
}

fn an_open_sees_dirty_data_of_another_mount() -> bool {
    let mut world = locks::MountWorld::new(1, 2);
    let file = world.run(0, |hosts| async move {
        hosts[0].pause(2_000).await;
        let (mount, entry) = (&hosts[0].mount, (InodeId::ROOT, Name::new("new").unwrap()));
        let (attr, handle) = mount
            .create(
                &Caller::ROOT,
                NewFile { parent: entry.0, name: entry.1, permissions: 0o644, umasked: 0, exclusive: true },
                READ_AND_WRITE,
            )
            .await
            .unwrap();
        mount.write(handle, 0, b"buffered", WriteMode::default()).await.unwrap();
        attr.inode
    });
    world.run(1, |hosts| async move {
        let opened = hosts[1].mount.open_file(&Caller::ROOT, file, READ_AND_WRITE).await.unwrap();
        hosts[1].mount.read(opened.handle, 0, 9).await.unwrap() == "buffered"
    })
}

fn fsync_reports_a_failed_commit() -> bool {
    let mut cluster = cluster();
    cluster.meta().commit_error = Some(FileError::Io { what: "refused".to_owned() });
    cluster.run(|mount| async move {
        let file = mount.open(1, "copies=2");
        file.write(0, b"lost").await.is_ok() && file.fsync().await.is_err()
    })
}

fn a_commit_is_retried(error: FileError) -> bool {
    let mut cluster = cluster();
    cluster.meta().commit_error = Some(error);
    cluster.run(|mount| async move {
        let file = mount.open(1, "copies=2");
        file.write(0, b"kept").await.is_ok() && file.fsync().await.is_ok()
    })
}

fn parity_recovers_a_lost_part() -> bool {
    let mut world = ChunkWorld::new(1, 6);
    let data = bytes(500_000);
    let info = write(&mut world, 1, "ec=4+2", &data).expect("all servers are up");
    let servers = part_servers(&info);
    world.server(servers[0]).state().sealed.remove(&part(&info, 0));
    read(&mut world, &info, 0, u32::MAX).is_ok_and(|read| read == data)
}

fn corrupt_data_are_not_returned() -> bool {
    let mut world = ChunkWorld::new(2, 2);
    let data = bytes(50_000);
    let info = write(&mut world, 1, "copies=2", &data).expect("all servers are up");
    for (server, index) in part_servers(&info).into_iter().zip(0..) {
        world.server(server).corrupt(part(&info, index), 20_000 * (1 + usize::from(index)));
    }
    read(&mut world, &info, 0, u32::MAX).is_ok_and(|read| read == data)
}

fn every_part_has_its_own_server() -> bool {
    let mut world = ChunkWorld::new(3, 3);
    world.servers[&1].state().full = true;
    (1..20).all(|number| {
        let info = write(&mut world, number, "copies=2", &bytes(5_000)).expect("two servers are enough");
        part_servers(&info).into_iter().collect::<BTreeSet<_>>().len() == 2
    })
}

#[test]
fn every_planted_bug_is_caught() {
    for (name, check) in PLANTED {
        assert!(check(), "the check for {name} fails without the bug");
        plant::activate(Some(*name));
        let passed = check();
        let reached = plant::reached();
        plant::activate(None);
        assert!(reached > 0, "{name} was never reached");
        assert!(!passed, "{name} was not caught");
    }
}
