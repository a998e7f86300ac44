//! A hard mount that is partitioned for longer than its session timeout.

use crate::cluster::{METADATA_SERVERS, add_chunk_servers, add_tuned_metadata_servers, metadata_addresses};
use crate::locks::{Host, MountWorld, READ_AND_WRITE, fcntl};
use futures::future::{BoxFuture, Either, FutureExt, select};
use mooseng_client::WITHOUT_LIMIT;
use mooseng_client::cache::{CacheListener, Invalidation};
use mooseng_client::mount::{FsError, HandleId, NewFile, Reserve, WriteMode};
use mooseng_core::env::timeout;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Name, Op, RenameMode};
use mooseng_core::plant;
use mooseng_core::sync::Mutex;
use mooseng_sim_machine::{Fault, MachineConfig, Sim};
use std::sync::Arc;
use std::time::Duration;

async fn mkdir(host: &Host, parent: InodeId, name: String) -> Result<InodeId, FsError> {
    let op = Op::Mkdir { parent, name: Name::new(name)?, mode: 0o755, umasked: 0, uid: 0, gid: 0 };
    Ok(host.mount.change_inode(&Caller::ROOT, &op).await?.inode)
}

pub(crate) async fn rename(host: &Host, source: &'static str, target: &'static str) -> Result<(), FsError> {
    let ((source_parent, source_name), (target_parent, target_name)) = (in_root(source), in_root(target));
    let op = Op::Rename {
        source_parent,
        source_name,
        target_parent,
        target_name,
        mode: RenameMode::Replace,
        expected: None,
    };
    host.mount.change(&Caller::ROOT, &op).await.map(drop)
}

/// Starts `call` on mount 0 and, after `delay`, isolates the mount for two minutes. Runs `meanwhile`, and
/// returns the result of the call.
pub(crate) fn across_partition<T: Send + 'static, F>(
    world: &mut MountWorld,
    delay: Duration,
    call: impl FnOnce(Arc<Host>) -> F + Send + 'static,
    meanwhile: impl FnOnce(&mut MountWorld),
) -> T
where
    F: Future<Output = T> + Send,
{
    let result = Arc::new(Mutex::new(None));
    let shared = result.clone();
    world.spawn(0, |host| async move {
        let returned = call(host).await;
        *shared.lock() = Some(returned);
    });
    world.sim.run_for(delay);
    world.sim.apply(&Fault::Isolate { node: "mount-0".into(), for_ms: Some(120_000) }).unwrap();
    meanwhile(world);
    world.sim.run_for(Duration::from_secs(140));
    result.lock().take().expect("the call returns after the partition heals")
}

/// The partition starts before, while and after a change is applied.
#[test]
fn changes_are_applied_once() {
    for step in 0..8 {
        let mut world = MountWorld::with_timeout(step, 1, WITHOUT_LIMIT);
        let mkdirs = |host: Arc<Host>| async move {
            for number in 0..20 {
                mkdir(&host, InodeId::ROOT, format!("d{number}")).await?;
            }
            Ok::<_, FsError>(host.mount.getattr(&Caller::ROOT, InodeId::ROOT).await?.links)
        };
        assert_eq!(across_partition(&mut world, Duration::from_micros(step * 170), mkdirs, |_| {}), Ok(22));
    }
}

/// After the session of mount 0 has expired, all servers take a snapshot and restart. Snapshots omit its replies.
fn forget_expired_sessions(world: &mut MountWorld) {
    world.sim.run_for(Duration::from_secs(100));
    world.run(1, |hosts| async move {
        for number in 0..50 {
            mkdir(&hosts[1], InodeId::ROOT, format!("other{number}")).await.unwrap();
        }
    });
    world.sim.run_for(Duration::from_secs(2));
    for number in 1..=METADATA_SERVERS {
        world.sim.apply(&Fault::Kill { node: format!("meta-{number}"), restart_ms: Some(20) }).unwrap();
    }
}

/// A `mkdir` that was repeated would find its own directory.
#[test]
fn a_change_of_unknown_fate_is_not_repeated() {
    for step in 0..8 {
        let mut sim = Sim::new(step, MachineConfig::calm());
        add_tuned_metadata_servers(&mut sim, |config| config.driver.snapshot_every_entries = 16);
        let mut world = MountWorld::on(sim, 2, WITHOUT_LIMIT);
        let parent =
            world.run(0, |hosts| async move { mkdir(&hosts[0], InodeId::ROOT, "own".into()).await.unwrap() });
        let mkdirs = move |host: Arc<Host>| async move {
            for number in 0..20 {
                mkdir(&host, parent, format!("d{number}")).await?;
            }
            Ok::<_, FsError>(())
        };
        let delay = Duration::from_micros(step * 170);
        let result = across_partition(&mut world, delay, mkdirs, forget_expired_sessions);
        assert!(matches!(result, Ok(()) | Err(FsError::SessionLost)));
    }
}

#[test]
fn a_write_under_a_lost_lock_is_refused() {
    let mut world = MountWorld::with_timeout(1, 2, WITHOUT_LIMIT);
    world.run(0, |hosts| async move {
        hosts[0].lock(0, fcntl(7), false).await.unwrap();
        hosts[0].write(hosts[0].files[0], 0, b"one").await.unwrap();
    });
    let write = |host: Arc<Host>| async move {
        host.pause(1).await;
        host.write(host.files[0], 0, b"old").await
    };
    let late = across_partition(&mut world, Duration::ZERO, write, |world| {
        world.run(1, |hosts| async move {
            hosts[1].lock(0, fcntl(7), true).await.unwrap();
            hosts[1].write(hosts[1].files[0], 0, b"new").await.unwrap();
            hosts[1].mount.fsync(hosts[1].files[0]).await.unwrap();
        });
    });
    let read = world.run(1, |hosts| async move { hosts[1].mount.read(hosts[1].files[0], 0, 9).await });
    assert!(late.is_err());
    assert_eq!(read.unwrap(), "new");
}

/// Mount 1 takes over the file `table` and overwrites it.
pub(crate) fn overwrite_table(world: &mut MountWorld) {
    world.run(1, |hosts| async move {
        let table = open(&hosts[1], "table").await;
        hosts[1].write(table, 0, b"new").await.unwrap();
        hosts[1].mount.release(table).await.unwrap();
    });
}

#[test]
fn late_data_do_not_overwrite_newer_data() {
    let mut world = MountWorld::leased(2);
    let table = world.open(0, "table");
    let checkpoint = move |host: Arc<Host>| async move {
        host.pause(1).await;
        assert!(host.mount.is_delegated(table));
        host.write(table, 0, b"old").await.unwrap();
        host.mount.release(table).await
    };
    let closed = across_partition(&mut world, Duration::ZERO, checkpoint, overwrite_table);
    let read =
        world.run(1, |hosts| async move { hosts[1].mount.read(open(&hosts[1], "table").await, 0, 9).await });
    assert!(closed.is_err());
    assert_eq!(read.unwrap(), "new");
}

#[test]
fn the_first_fsync_reports_a_loss_from_before_its_open() {
    let mut world = MountWorld::leased(2);
    let table = world.open(0, "table");
    let backend = move |host: Arc<Host>| async move {
        host.pause(1).await;
        host.write(table, 0, b"old").await.unwrap();
        host.mount.flush(table).await
    };
    let flushed = across_partition(&mut world, Duration::ZERO, backend, overwrite_table);
    assert!(flushed.is_err());
    world.run(0, |hosts| async move {
        let checkpointer = open(&hosts[0], "table").await;
        assert!(hosts[0].mount.fsync(checkpointer).await.is_err());
        hosts[0].mount.fsync(checkpointer).await.unwrap();
    });
}

#[test]
fn a_sync_of_the_mount_waits_for_its_data_and_reports_a_loss_once() {
    for is_overwritten in [false, true] {
        let mut world = MountWorld::leased(2);
        let table = world.open(0, "table");
        let program = move |host: Arc<Host>| async move {
            host.pause(1).await;
            assert_eq!(host.mount.sync().now_or_never(), Some(Ok(())), "nothing is buffered");
            host.write(table, 0, b"old").await.unwrap();
            assert!(timeout(&host.env, Duration::from_secs(100), host.mount.sync()).await.is_err());
            [host.mount.sync().await, host.mount.report_loss(), host.mount.report_loss()]
        };
        let results = across_partition(&mut world, Duration::ZERO, program, |world| {
            if is_overwritten {
                overwrite_table(world);
            }
        });
        assert_eq!(results.map(|result| result.is_err()), [is_overwritten, is_overwritten, false]);
    }
}

#[test]
fn the_last_flush_reports_data_that_it_drops() {
    let mut world = MountWorld::with_timeout(1, 1, Duration::from_secs(5));
    world.sim.run_for(Duration::from_secs(2));
    let file = world.open(0, "log");
    let unmount = move |host: Arc<Host>| async move {
        host.pause(1).await;
        host.write(file, 0, b"late").await.unwrap();
        host.mount.flush_all(host.pause(60_000)).await
    };
    assert_eq!(across_partition(&mut world, Duration::ZERO, unmount, |_| {}).len(), 1);
}

#[test]
fn the_size_of_buffered_data_is_cached_until_a_write_or_the_end_of_the_lease() {
    let mut world = MountWorld::leased(1);
    let (file, inode) = world
        .run(0, |hosts| async move { (open(&hosts[0], "log").await, hosts[0].lookup("log").await.inode) });
    world.sim.apply(&Fault::Isolate { node: "mount-0".into(), for_ms: None }).unwrap();
    world.run(0, |hosts| async move {
        let mount = &hosts[0].mount;
        mount.write(file, 0, b"one", WriteMode::default()).await.unwrap();
        let first = mount.getattr(&Caller::ROOT, inode).await.unwrap();
        assert!(first.size == 3 && !mount.attr_ttl(&first).is_zero());
        mount.write(file, 3, b"two", WriteMode::default()).await.unwrap();
        assert!(mount.attr_ttl(&first).is_zero());
        let second = mount.getattr(&Caller::ROOT, inode).await.unwrap();
        hosts[0].pause(5_000).await;
        assert!(mount.attr_ttl(&second).is_zero());
    });
}

/// After 5 s other mounts read without a recall. They would miss a write that returns from the buffer.
#[test]
fn writes_wait_when_the_lease_has_expired() {
    let mut world = MountWorld::leased(1);
    let file = world.open(0, "log");
    world.sim.apply(&Fault::Isolate { node: "mount-0".into(), for_ms: None }).unwrap();
    world.run(0, |hosts| async move {
        assert!(hosts[0].mount.is_delegated(file));
        hosts[0].pause(5_000).await;
        let write = hosts[0].write(file, 0, b"late");
        assert!(timeout(&hosts[0].env, Duration::from_secs(1), write).await.is_err());
    });
}

/// A database holds its lock file, and has dirty pages of another file. Returns whether they are committed.
fn dirty_data_survive(is_taken_over: bool) -> bool {
    let mut world = MountWorld::leased(2);
    let table = world.run(0, |hosts| async move {
        hosts[0].lock(0, fcntl(7), false).await.unwrap();
        open(&hosts[0], "table").await
    });
    let checkpoint = move |host: Arc<Host>| async move {
        host.pause(1).await;
        host.write(table, 0, b"old").await.unwrap();
        host.mount.release(table).await
    };
    let closed = across_partition(&mut world, Duration::ZERO, checkpoint, |world| {
        if is_taken_over {
            world.lock(1, fcntl(7), true).unwrap();
        }
    });
    let read = world.run(0, |hosts| async move {
        let (mount, table) = (&hosts[0].mount, open(&hosts[0], "table").await);
        mount.write(table, 3, b"!", WriteMode::default()).await.unwrap();
        mount.fsync(table).await.expect("the fence ends with the last close");
        mount.read(table, 0, 3).await.unwrap()
    });
    assert_eq!(closed.is_ok(), read == "old", "close reports the outcome");
    closed.is_ok()
}

#[test]
fn only_a_takeover_fences_other_files() {
    assert!(dirty_data_survive(false));
    assert!(!dirty_data_survive(true));
}

#[test]
fn a_fenced_file_cannot_grow() {
    for (is_taken_over, size) in [(false, 9), (true, 0)] {
        let mut world = MountWorld::leased(2);
        add_chunk_servers(&mut world.sim, &metadata_addresses());
        let table = world.run(0, |hosts| async move {
            hosts[0].lock(0, fcntl(7), false).await.unwrap();
            open(&hosts[0], "table").await
        });
        let take_over = |world: &mut MountWorld| {
            if is_taken_over {
                world.lock(1, fcntl(7), true).unwrap();
            }
        };
        across_partition(&mut world, Duration::ZERO, |_| async {}, take_over);
        let grown = world.run(0, move |hosts| async move {
            hosts[0].mount.reserve(&Caller::ROOT, table, 0, 9, Reserve::Grow).await
        });
        assert_eq!(grown.is_err(), is_taken_over);
        assert_eq!(world.run(1, |hosts| async move { hosts[1].lookup("table").await.size }), size);
    }
}

/// Like [`dirty_data_survive`], for a file that was closed while its data waited for space.
fn data_of_a_closed_file_survive(is_taken_over: bool) -> bool {
    let mut world = MountWorld::leased(2);
    world.run(0, |hosts| async move {
        hosts[0].lock(0, fcntl(7), false).await.unwrap();
        let table = open(&hosts[0], "table").await;
        hosts[0].write(table, 0, &[7; 100_000]).await.unwrap();
        hosts[0].mount.release(table).await.expect_err("there is no chunk server");
    });
    let add_space = |world: &mut MountWorld| {
        add_chunk_servers(&mut world.sim, &metadata_addresses());
        if is_taken_over {
            world.lock(1, fcntl(7), true).unwrap();
        }
    };
    across_partition(&mut world, Duration::ZERO, |_| async {}, add_space);
    world.run(1, |hosts| async move { hosts[1].lookup("table").await.size > 0 })
}

#[test]
fn only_a_takeover_fences_closed_files() {
    assert!(data_of_a_closed_file_survive(false));
    assert!(!data_of_a_closed_file_survive(true));
}

#[test]
fn a_first_lock_and_statfs_wait_for_the_next_session() {
    let mut world = MountWorld::with_timeout(1, 1, WITHOUT_LIMIT);
    let calls = |host: Arc<Host>| async move {
        host.pause(1).await;
        futures::future::try_join(host.lock(0, fcntl(7), false), host.mount.space(InodeId::ROOT)).await
    };
    across_partition(&mut world, Duration::ZERO, calls, |_| {}).unwrap();
}

/// A fake kernel that records invalidations.
#[derive(Default)]
struct Kernel(Mutex<Vec<Invalidation>>);

impl CacheListener for Kernel {
    fn before_change(&self, _: &[InodeId]) {}

    fn invalidate(&self, invalidation: Invalidation) -> BoxFuture<'static, ()> {
        self.0.lock().push(invalidation);
        async {}.boxed()
    }
}

/// A fake kernel that caches one file's size.
struct CachedSize(Mutex<Option<u64>>);

impl CacheListener for CachedSize {
    fn before_change(&self, inodes: &[InodeId]) {
        self.0.lock().take_if(|_| !inodes.is_empty());
    }

    fn invalidate(&self, _: Invalidation) -> BoxFuture<'static, ()> {
        *self.0.lock() = None;
        async {}.boxed()
    }
}

/// A soft mount gives up on data for which there is no chunk server.
#[test]
fn the_kernel_forgets_the_size_of_dropped_data() {
    let mut world = MountWorld::with_timeout(1, 1, Duration::from_secs(2));
    world.sim.run_for(Duration::from_secs(2));
    world.run(0, |hosts| async move {
        let (mount, file) = (&hosts[0].mount, open(&hosts[0], "log").await);
        mount.write(file, 0, &[7; 100_000], WriteMode::default()).await.unwrap();
        let kernel = Arc::new(CachedSize(Mutex::new(Some(100_000))));
        mount.cache().unwrap().set_listener(kernel.clone());
        assert_eq!(mount.flush_all(hosts[0].pause(60_000)).await.len(), 1);
        assert!(kernel.0.lock().is_none());
    });
}

#[test]
fn the_kernel_drops_its_pages_within_a_lease() {
    let mut world = MountWorld::with_timeout(1, 1, WITHOUT_LIMIT);
    let watch = |host: Arc<Host>| async move {
        let kernel = Arc::new(Kernel::default());
        host.mount.cache().unwrap().set_listener(kernel.clone());
        host.pause(5_000).await;
        kernel.0.lock().contains(&Invalidation::Everything)
    };
    world.sim.run_for(Duration::from_secs(1));
    assert!(across_partition(&mut world, Duration::ZERO, watch, |_| {}));
}

/// A `mkdir` waits for the lease of an isolated mount. More changes than the window holds overtake it.
fn others_pass_a_waiting_change() -> bool {
    let mut world = MountWorld::new(1, 2);
    let free =
        world.run(1, |hosts| async move { mkdir(&hosts[1], InodeId::ROOT, "free".into()).await.unwrap() });
    world.run(0, |hosts| async move {
        // A recalled inode is not leased for a second.
        hosts[0].pause(2_000).await;
        hosts[0].mount.getattr(&Caller::ROOT, InodeId::ROOT).await.unwrap();
    });
    world.sim.apply(&Fault::Isolate { node: "mount-0".into(), for_ms: None }).unwrap();
    world.run(1, |hosts| async move {
        let waiting = mkdir(&hosts[1], InodeId::ROOT, "waiting".into());
        let others = async {
            for number in 0..200 {
                mkdir(&hosts[1], free, number.to_string()).await.unwrap();
            }
        };
        matches!(select(waiting.boxed(), others.boxed()).await, Either::Right(_))
    })
}

#[test]
fn a_waiting_change_blocks_no_others() {
    assert!(others_pass_a_waiting_change());
    assert!(!plant::with_bug("refused-change-keeps-its-place", others_pass_a_waiting_change));
}

fn in_root(name: &'static str) -> (InodeId, Name) {
    (InodeId::ROOT, Name::new(name).unwrap())
}

/// Opens a file, and creates it if it is missing.
pub(crate) async fn open(host: &Host, name: &'static str) -> HandleId {
    let (parent, name) = in_root(name);
    host.mount.create(&Caller::ROOT, NewFile::plain(parent, name), READ_AND_WRITE).await.unwrap().1
}

#[test]
fn a_rename_flushes_a_file_whose_name_is_not_cached() {
    let mut world = MountWorld::new(1, 2);
    world.sim.run_for(Duration::from_secs(2));
    let file = world.open(0, "temp");
    // This recalls the lease on the directory.
    world.open(1, "other");
    world.run(0, |hosts| async move {
        let mount = &hosts[0].mount;
        assert!(mount.is_delegated(file));
        mount.write(file, 0, b"saved", WriteMode::default()).await.unwrap();
        rename(&hosts[0], "temp", "final").await.unwrap();
    });
    world.sim.apply(&Fault::Kill { node: "mount-0".into(), restart_ms: None }).unwrap();
    let read =
        world.run(1, |hosts| async move { hosts[1].mount.read(open(&hosts[1], "final").await, 0, 9).await });
    assert_eq!(read.unwrap(), "saved");
}

#[test]
fn a_rename_during_an_outage_keeps_the_dirty_data_of_its_mount() {
    let mut world = MountWorld::leased(1);
    let file = world.open(0, "temp");
    let save = move |host: Arc<Host>| async move {
        host.pause(1).await;
        let mount = &host.mount;
        assert!(mount.is_delegated(file));
        mount.write(file, 0, b"saved", WriteMode::default()).await?;
        futures::future::try_join(rename(&host, "temp", "final"), mount.fsync(file)).await?;
        mount.read(file, 0, 9).await
    };
    assert_eq!(across_partition(&mut world, Duration::ZERO, save, |_| {}).unwrap(), "saved");
}

#[test]
fn changes_that_wait_for_the_window_outlast_their_session() {
    let mut world = MountWorld::with_timeout(1, 1, WITHOUT_LIMIT);
    let calls = |host: Arc<Host>| async move {
        host.pause(1).await;
        let calls = (0..300).map(|number| mkdir(&host, InodeId::ROOT, format!("d{number}")));
        futures::future::try_join_all(calls).await
    };
    across_partition(&mut world, Duration::ZERO, calls, |_| {}).unwrap();
}
