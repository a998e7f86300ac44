//! Mounts that use one file at the same time. Limits are in simulated time.

use crate::locks::{Host, MountWorld, READ_AND_WRITE, fcntl};
use crate::partition::open;
use futures::future::{BoxFuture, FutureExt};
use mooseng_client::WITHOUT_LIMIT;
use mooseng_client::cache::{CacheListener, Invalidation};
use mooseng_client::mount::{AccessMode, FsError, HandleId, NewFile};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{AttrChange, Caller, Limit, Name, Op, QuotaLimits, Refusal};
use mooseng_core::sync::Mutex;
use mooseng_sim_machine::Fault;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

async fn open_log_to_read(host: &Host) -> HandleId {
    let log = host.lookup("log").await;
    let mode = AccessMode { read: true, ..AccessMode::default() };
    host.mount.open_file(&Caller::ROOT, log.inode, mode).await.unwrap().handle
}

async fn read_number(host: &Host, file: HandleId, offset: u64) -> u64 {
    host.mount.read(file, offset, 8).await.unwrap().first_chunk().copied().map_or(0, u64::from_le_bytes)
}

async fn write_number(host: &Host, file: HandleId, offset: u64, number: u64) {
    host.write(file, offset, &number.to_le_bytes()).await.unwrap();
}

/// Crashes each metadata server in turn. Returns the smallest increase of `count` after a crash.
fn progress_across_failovers(world: &mut MountWorld, count: &AtomicU64) -> u64 {
    let growth = (1..=3).map(|server| {
        let before = count.load(Relaxed);
        world.sim.apply(&Fault::Crash { node: format!("meta-{server}"), restart_ms: Some(200) }).unwrap();
        world.sim.run_for(3 * SECOND);
        count.load(Relaxed) - before
    });
    growth.min().unwrap()
}

#[test]
fn an_idle_reader_does_not_slow_the_writer() {
    let mut world = MountWorld::new(1, 2);
    world.sim.run_for(SECOND);
    let writer = world.open(0, "log");
    let reader = world.run(1, |hosts| async move { open_log_to_read(&hosts[1]).await });
    for round in 1..4 {
        let spent = world.run(0, |hosts| async move {
            write_number(&hosts[0], writer, 0, 0).await;
            let start = hosts[0].env.clock().now();
            for number in 1..=100 {
                write_number(&hosts[0], writer, 0, round * number).await;
            }
            hosts[0].env.clock().now().since(start)
        });
        assert_eq!(spent, Duration::ZERO, "only the first write asks the leader");
        assert_eq!(world.run(1, |hosts| async move { read_number(&hosts[1], reader, 0).await }), round * 100);
    }
}

#[test]
fn busy_readers_see_each_write_and_do_not_starve_the_writer() {
    write_beside_busy_readers(1);
}

#[test]
#[ignore = "`.ci/long rare_bugs` runs it"]
fn long_search_finds_no_busy_reader_that_misses_a_write() {
    write_beside_busy_readers(4);
}

fn write_beside_busy_readers(seeds: u64) {
    for seed in 0..seeds {
        let mut world = MountWorld::with_timeout(seed, 4, WITHOUT_LIMIT);
        let writer = world.open(0, "log");
        let (written, seen) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
        for mount in 1..4 {
            let (written, seen) = (written.clone(), seen.clone());
            world.spawn(mount, |host| async move {
                let reader = open_log_to_read(&host).await;
                loop {
                    let min = written.load(Relaxed);
                    let number = read_number(&host, reader, 0).await;
                    assert!(number >= min, "seed {seed}: read {number} after {min} was written");
                    seen.fetch_max(number, Relaxed);
                }
            });
        }
        world.spawn(0, |host| async move {
            for number in 1.. {
                write_number(&host, writer, 0, number).await;
                written.store(number, Relaxed);
                host.pause(5).await;
            }
        });
        let progress = progress_across_failovers(&mut world, &seen);
        assert!(progress > 50, "seed {seed}: {progress} writes were read");
    }
}

/// As SQLite does: lock, read two pages, write both, unlock.
#[test]
fn transactions_under_a_lock_lose_no_update() {
    for seed in 0..4 {
        let mut world = MountWorld::with_timeout(seed, 3, WITHOUT_LIMIT);
        let done = Arc::new(AtomicU64::new(0));
        for mount in 0..3 {
            let done = done.clone();
            world.spawn(mount, |host| async move {
                loop {
                    host.lock(0, fcntl(7), true).await.unwrap();
                    let count = done.load(Relaxed);
                    for offset in [0, 4_096] {
                        assert_eq!(read_number(&host, host.files[0], offset).await, count, "seed {seed}");
                        write_number(&host, host.files[0], offset, count + 1).await;
                    }
                    done.store(count + 1, Relaxed);
                    host.unlock(0, fcntl(7)).await;
                }
            });
        }
        let progress = progress_across_failovers(&mut world, &done);
        assert!(progress > 20, "seed {seed}: {progress} transactions");
    }
}

/// A kernel with one dirty mapped page, which it writes back at the first recall.
struct Mapping {
    host: Weak<Host>,
    dirty: Mutex<Option<HandleId>>,
}

impl CacheListener for Mapping {
    fn before_change(&self, _: &[InodeId]) {}

    fn invalidate(&self, _: Invalidation) -> BoxFuture<'static, ()> {
        let dirty = self.host.upgrade().zip(self.dirty.lock().take());
        async move {
            if let Some((host, file)) = dirty {
                write_number(&host, file, 0, 7).await;
            }
        }
        .boxed()
    }
}

#[test]
fn a_recall_writes_mapped_pages_back() {
    let mut world = MountWorld::new(1, 2);
    world.sim.run_for(2 * SECOND);
    world.run(0, |hosts| async move {
        let file = open(&hosts[0], "log").await;
        assert!(hosts[0].mount.is_delegated(file));
        let kernel = Mapping { host: Arc::downgrade(&hosts[0]), dirty: Mutex::new(Some(file)) };
        hosts[0].mount.cache().unwrap().set_listener(Arc::new(kernel));
    });
    let number = world
        .run(1, |hosts| async move { read_number(&hosts[1], open_log_to_read(&hosts[1]).await, 0).await });
    assert_eq!(number, 7);
}

/// The reply to the reader arrives after this mount has become a writer, too.
#[test]
fn concurrent_opens_both_learn_of_another_writer() {
    let mut world = MountWorld::leased(2);
    world.open(0, "log");
    world.run(1, |hosts| async move {
        let (mount, root) = (&hosts[1].mount, Caller::ROOT);
        let log = hosts[1].lookup("log").await;
        let open = |write| {
            mount.open_file(&root, log.inode, AccessMode { read: true, write, ..AccessMode::default() })
        };
        let (writer, reader) = futures::future::try_join(open(true), open(false)).await.unwrap();
        assert!(writer.has_other_writer && reader.has_other_writer);
    });
}

#[test]
fn a_file_is_opened_again_without_a_request_until_another_mount_writes() {
    let mut world = MountWorld::new(1, 2);
    let read_log = |world: &mut MountWorld| {
        world.run(1, |hosts| async move {
            let start = hosts[1].env.clock().now();
            let file = open_log_to_read(&hosts[1]).await;
            let is_local = hosts[1].env.clock().now() == start;
            let number = read_number(&hosts[1], file, 0).await;
            hosts[1].mount.release(file).await.unwrap();
            (number, is_local)
        })
    };
    for number in 1..4 {
        let writer = world.run(0, |hosts| async move {
            let file = open(&hosts[0], "log").await;
            write_number(&hosts[0], file, 0, number).await;
            file
        });
        assert_eq!([read_log(&mut world), read_log(&mut world)], [(number, false); 2]);
        world.run(0, |hosts| async move { hosts[0].mount.release(writer).await.unwrap() });
        world.sim.run_for(2 * SECOND);
        assert_eq!([read_log(&mut world), read_log(&mut world)], [(number, false), (number, true)]);
    }
}

#[test]
fn mounts_that_work_in_one_directory_never_wait_for_a_lease_to_expire() {
    let mut world = MountWorld::new(1, 2);
    let rounds = Arc::new(AtomicU64::new(0));
    for mount in 0..2 {
        let rounds = rounds.clone();
        world.spawn(mount, move |host| async move {
            for round in 0..60 {
                let (start, name) = (host.env.clock().now(), Name::new(format!("{mount}-{round}")).unwrap());
                let mkdir = Op::Mkdir {
                    parent: InodeId::ROOT,
                    name: name.clone(),
                    mode: 0o755,
                    umasked: 0,
                    uid: 0,
                    gid: 0,
                };
                host.mount.change(&Caller::ROOT, &mkdir).await.unwrap();
                host.mount.lookup(&Caller::ROOT, InodeId::ROOT, name).await.unwrap();
                let took = host.env.clock().now().since(start);
                assert!(took < SECOND / 10, "round {round} of mount {mount} took {took:?}");
                rounds.fetch_add(1, Relaxed);
                host.pause(round * 40).await;
            }
        });
    }
    world.sim.run_for(90 * SECOND);
    assert_eq!(rounds.load(Relaxed), 120);
}

/// Mount 1 has read and closed a file that only root may read.
fn with_a_deferred_close() -> (MountWorld, InodeId) {
    let mut world = MountWorld::new(1, 2);
    let inode = world.run(0, |hosts| async move {
        let (mount, entry) = (&hosts[0].mount, (InodeId::ROOT, Name::new("log").unwrap()));
        let (attr, file) = mount
            .create(
                &Caller::ROOT,
                NewFile {
                    parent: entry.0,
                    name: entry.1,
                    permissions: 0o600,
                    umasked: 0,
                    exclusive: true,
                    owner: None,
                },
                READ_AND_WRITE,
            )
            .await
            .unwrap();
        mount.release(file).await.unwrap();
        attr.inode
    });
    world.sim.run_for(2 * SECOND);
    world.run(
        1,
        |hosts| async move { hosts[1].mount.release(open_log_to_read(&hosts[1]).await).await.unwrap() },
    );
    (world, inode)
}

/// Creates a file of this size in the root directory, and closes it.
async fn create_sparse(host: &Host, name: &'static str, size: u64) -> Result<(), FsError> {
    let new = NewFile::plain(InodeId::ROOT, Name::new(name).unwrap());
    let (attr, file) = host.mount.create(&Caller::ROOT, new, READ_AND_WRITE).await?;
    let change = AttrChange { size: Some(size), ..AttrChange::default() };
    let resized = host.mount.setattr(&Caller::ROOT, attr.inode, Some(file), change).await;
    host.mount.release(file).await?;
    resized.map(drop)
}

async fn unlink(host: &Host, name: &'static str) {
    let op = Op::Unlink { parent: InodeId::ROOT, name: Name::new(name).unwrap(), expected: None };
    host.mount.change(&Caller::ROOT, &op).await.unwrap();
}

#[test]
fn a_full_quota_refuses_at_once_until_any_mount_removes_a_file() {
    let mut world = MountWorld::leased(2);
    world.run(0, |hosts| async move {
        let host = &hosts[0];
        let limits = QuotaLimits { bytes: Limit { soft: None, hard: Some(100) }, ..QuotaLimits::default() };
        host.mount.change(&Caller::ROOT, &Op::SetQuota { directory: InodeId::ROOT, limits }).await.unwrap();
        create_sparse(host, "big", 100).await.unwrap();
        let start = host.env.clock().now();
        for _ in 0..3 {
            assert_eq!(create_sparse(host, "new", 1).await, Err(FsError::Refused(Refusal::QuotaExceeded)));
            unlink(host, "new").await;
        }
        assert!(host.env.clock().now() < start + SECOND);
    });
    world.run(1, |hosts| async move { unlink(&hosts[1], "big").await });
    world.run(0, |hosts| async move { create_sparse(&hosts[0], "new", 100).await.unwrap() });
}

#[test]
fn a_local_open_checks_permissions() {
    let (mut world, inode) = with_a_deferred_close();
    world.run(1, |hosts| async move {
        let (user, mode) = (
            Caller { uid: 7, gid: 7, groups: Vec::new() },
            AccessMode { read: true, ..AccessMode::default() },
        );
        assert!(hosts[1].mount.open_file(&user, inode, mode).await.is_err());
    });
}

#[test]
fn a_mount_that_dies_when_idle_keeps_no_removed_file() {
    let (mut world, inode) = with_a_deferred_close();
    world.sim.run_for(8 * SECOND);
    world.sim.apply(&Fault::Kill { node: "mount-1".into(), restart_ms: None }).unwrap();
    world.run(0, |hosts| async move {
        unlink(&hosts[0], "log").await;
        hosts[0].pause(15_000).await;
        assert!(hosts[0].mount.getattr(&Caller::ROOT, inode).await.is_err());
    });
}

#[test]
fn a_removed_file_is_deleted_despite_a_deferred_close() {
    for remover in 0..2 {
        let (mut world, inode) = with_a_deferred_close();
        world.run(remover, |hosts| async move {
            let mount = &hosts[remover].mount;
            let unlink =
                Op::Unlink { parent: InodeId::ROOT, name: Name::new("log").unwrap(), expected: None };
            mount.change(&Caller::ROOT, &unlink).await.unwrap();
            hosts[remover].pause(5_000).await;
            assert!(mount.getattr(&Caller::ROOT, inode).await.is_err());
        });
    }
}
