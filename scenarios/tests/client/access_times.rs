//! Access time updates from mounts to the metadata servers, with the default delay of five seconds.

use crate::cluster::metadata_addresses;
use crate::locks::{Host, MountWorld, READ_AND_WRITE};
use mooseng_client::mount::{NewFile, Reserve};
use mooseng_client::{Session, SessionConfig};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Attr, AttrChange, Caller, Name, NewTime, Query};

/// Long enough for a mount to report its reads.
const REPORTED_MS: u64 = 7_000;

/// A session that bypasses the mount and its cache.
struct Uncached(Session);

impl Uncached {
    async fn new(host: &Host) -> Self {
        let config = SessionConfig::new(metadata_addresses());
        Self(Session::open(&host.env, config).await.unwrap())
    }

    /// Returns the stored attributes and the current log index.
    async fn getattr(&self, inode: InodeId) -> (Attr, u64) {
        let reply = self.0.query(&Query::GetAttr { inode }).await.unwrap();
        match reply.outcome {
            Ok(Answer::Attr(attr)) => (attr, reply.index),
            other => panic!("attributes: {other:?}"),
        }
    }
}

#[test]
fn a_read_updates_atime_locally_at_once_and_on_the_server_later() {
    let mut world = MountWorld::new(11, 1);
    let (before, local, stored) = world.run(0, |hosts| async move {
        let host = &hosts[0];
        host.pause(1_000).await;
        let before = host.lookup("0").await;
        host.mount.read(host.files[0], 0, 9).await.unwrap();
        let local = host.lookup("0").await;
        host.pause(REPORTED_MS).await;
        (before, local, Uncached::new(host).await.getattr(before.inode).await.0)
    });
    assert!(local.atime > before.atime);
    assert_eq!(local, Attr { atime: local.atime, ..before }, "nothing else changes");
    assert_eq!(stored, local);
}

#[test]
fn a_copy_by_reference_updates_the_source_atime() {
    let mut world = MountWorld::new(15, 1);
    let (before, after) = world.run(0, |hosts| async move {
        let (host, [source, target]) = (&hosts[0], hosts[0].files);
        host.mount.reserve(&Caller::ROOT, source, 0, 1 << 20, Reserve::Grow).await.unwrap();
        host.pause(1_000).await;
        let before = host.lookup("0").await;
        let copied = host.mount.copy_range(&Caller::ROOT, (source, 0), (target, 0), 1 << 20).await;
        assert_eq!(copied, Ok(1 << 20));
        (before, host.lookup("0").await)
    });
    assert!(after.atime > before.atime);
}

#[test]
fn unmount_reports_pending_access_times() {
    let mut world = MountWorld::new(14, 1);
    let (local, stored) = world.run(0, |hosts| async move {
        let host = &hosts[0];
        host.pause(1_000).await;
        host.mount.read(host.files[0], 0, 9).await.unwrap();
        let local = host.lookup("0").await;
        host.mount.close().await.unwrap();
        (local, Uncached::new(host).await.getattr(local.inode).await.0)
    });
    assert_eq!(stored, local);
}

/// Reads and restores the access time, as backup tools do. The longer pauses race with the report of the
/// read.
#[test]
fn a_restored_atime_is_not_overwritten() {
    let mut world = MountWorld::new(12, 1);
    for pause_ms in [0, 2_500, 4_999, 5_000, 5_001, 5_002, 5_004, 5_010] {
        let (before, after) = world.run(0, move |hosts| async move {
            let host = &hosts[0];
            host.pause(1_000).await;
            let before = host.lookup("0").await;
            host.mount.read(host.files[0], 0, 9).await.unwrap();
            host.pause(pause_ms).await;
            let change = AttrChange { atime: Some(NewTime::At(before.atime)), ..AttrChange::default() };
            let set = host.mount.setattr(&Caller::ROOT, before.inode, None, change).await.unwrap();
            assert_eq!(set.atime, before.atime);
            host.pause(2 * REPORTED_MS).await;
            (before, Uncached::new(host).await.getattr(before.inode).await.0)
        });
        assert_eq!(after.atime, before.atime, "set after {pause_ms} ms");
    }
}

#[test]
fn atime_updates_are_batched() {
    const FILES: u64 = 600;
    let mut world = MountWorld::new(13, 1);
    let (before, after, unread) = world.run(0, |hosts| async move {
        let (host, mut created) = (&hosts[0], Vec::new());
        let uncached = Uncached::new(host).await;
        for number in 0..FILES {
            let entry = (InodeId::ROOT, Name::new(format!("file {number}")).unwrap());
            created.push(
                host.mount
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
                    .unwrap(),
            );
        }
        host.pause(1_000).await;
        let before = uncached.getattr(InodeId::ROOT).await.1;
        for (_, handle) in &created {
            host.mount.read(*handle, 0, 9).await.unwrap();
        }
        host.pause(REPORTED_MS).await;
        let after = uncached.getattr(InodeId::ROOT).await.1;
        let mut unread = 0;
        for (attr, _) in &created {
            unread += u64::from(uncached.getattr(attr.inode).await.0.atime == attr.atime);
        }
        (before, after, unread)
    });
    assert_eq!(unread, 0);
    assert!(after - before < 20, "{} log entries", after - before);
}
