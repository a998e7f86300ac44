//! A hard mount that is cut off for longer than its session lasts.

use crate::locks::{READ_AND_WRITE, Seat, World, fcntl};
use futures::future::{BoxFuture, Either, FutureExt, select};
use mooseng_client::WITHOUT_LIMIT;
use mooseng_client::cache::{Beyond, Dropped};
use mooseng_client::mount::{FsError, Handle, WriteMode};
use mooseng_core::env::timeout;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, Name, RenameMode};
use mooseng_sim::machine::Fault;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Starts `call` at mount 0, and cuts the mount off `delay` later, for two minutes. Runs `meanwhile`, and returns the
/// result of the call.
fn across_a_cut<T: Send + 'static, F>(
    world: &mut World,
    delay: Duration,
    call: impl FnOnce(Arc<Seat>) -> F + Send + 'static,
    meanwhile: impl FnOnce(&mut World),
) -> T
where
    F: Future<Output = T> + Send,
{
    let result = Arc::new(Mutex::new(None));
    let shared = result.clone();
    world.begin(0, |seat| async move {
        let returned = call(seat).await;
        *shared.lock().unwrap() = Some(returned);
    });
    world.sim.run_for(delay);
    world.sim.apply(&Fault::Isolate { node: "mount-0".into(), for_ms: Some(120_000) }).unwrap();
    meanwhile(world);
    world.sim.run_for(Duration::from_secs(140));
    result.lock().unwrap().take().expect("the call returns after the cut")
}

/// The cut comes before, while and after a change is applied.
pub(crate) fn changes_are_applied_once() -> bool {
    (0..8).all(|step| {
        let mut world = World::with_timeout(step, 1, WITHOUT_LIMIT);
        let make = |seat: Arc<Seat>| async move {
            for number in 0..20 {
                let name = Name::new(format!("d{number}")).unwrap();
                seat.mount.mkdir(&Caller::ROOT, InodeId::ROOT, name, 0o755).await?;
            }
            Ok::<_, FsError>(seat.mount.getattr(&Caller::ROOT, InodeId::ROOT).await?.links)
        };
        across_a_cut(&mut world, Duration::from_micros(step * 170), make, |_| {}) == Ok(22)
    })
}

pub(crate) fn a_write_under_a_lost_lock_is_refused() -> bool {
    let mut world = World::with_timeout(1, 2, WITHOUT_LIMIT);
    world.run(0, |seats| async move {
        seats[0].lock(0, fcntl(7), false).await.unwrap();
        seats[0].mount.write(seats[0].files[0], 0, b"one", WriteMode::default()).await.unwrap();
    });
    let write = |seat: Arc<Seat>| async move {
        seat.pause(1).await;
        seat.mount.write(seat.files[0], 0, b"old", WriteMode::default()).await
    };
    let late = across_a_cut(&mut world, Duration::ZERO, write, |world| {
        world.run(1, |seats| async move {
            seats[1].lock(0, fcntl(7), true).await.unwrap();
            seats[1].mount.write(seats[1].files[0], 0, b"new", WriteMode::default()).await.unwrap();
            seats[1].mount.fsync(seats[1].files[0]).await.unwrap();
        });
    });
    let read = world.run(1, |seats| async move { seats[1].mount.read(seats[1].files[0], 0, 9).await });
    late.is_err() && read.unwrap() == "new"
}

pub(crate) fn late_data_do_not_overwrite_newer_data() -> bool {
    let mut world = World::with_timeout(1, 2, WITHOUT_LIMIT);
    world.sim.run_for(Duration::from_secs(2));
    let table = world.run(0, |seats| async move { open(&seats[0], "table").await });
    let checkpoint = move |seat: Arc<Seat>| async move {
        seat.pause(1).await;
        assert!(seat.mount.is_delegated(table));
        seat.mount.write(table, 0, b"old", WriteMode::default()).await.unwrap();
        seat.mount.release(table).await
    };
    let closed = across_a_cut(&mut world, Duration::ZERO, checkpoint, |world| {
        world.run(1, |seats| async move {
            let table = open(&seats[1], "table").await;
            seats[1].mount.write(table, 0, b"new", WriteMode::default()).await.unwrap();
            seats[1].mount.release(table).await.unwrap();
        });
    });
    let read =
        world.run(1, |seats| async move { seats[1].mount.read(open(&seats[1], "table").await, 0, 9).await });
    closed.is_err() && read.unwrap() == "new"
}

#[test]
fn the_first_fsync_reports_a_loss_from_before_its_open() {
    let mut world = World::with_timeout(1, 2, WITHOUT_LIMIT);
    world.sim.run_for(Duration::from_secs(2));
    let table = world.run(0, |seats| async move { open(&seats[0], "table").await });
    let backend = move |seat: Arc<Seat>| async move {
        seat.pause(1).await;
        seat.mount.write(table, 0, b"old", WriteMode::default()).await.unwrap();
        seat.mount.flush(table).await
    };
    let flushed = across_a_cut(&mut world, Duration::ZERO, backend, |world| {
        world.run(1, |seats| async move {
            let table = open(&seats[1], "table").await;
            seats[1].mount.write(table, 0, b"new", WriteMode::default()).await.unwrap();
            seats[1].mount.release(table).await.unwrap();
        });
    });
    assert!(flushed.is_err());
    world.run(0, |seats| async move {
        let checkpointer = open(&seats[0], "table").await;
        assert!(seats[0].mount.fsync(checkpointer).await.is_err());
        seats[0].mount.fsync(checkpointer).await.unwrap();
    });
}

#[test]
fn the_size_of_buffered_data_is_cached_until_a_write_or_the_end_of_the_lease() {
    let mut world = World::with_timeout(1, 1, WITHOUT_LIMIT);
    world.sim.run_for(Duration::from_secs(2));
    let (file, inode) = world.run(0, |seats| async move {
        let (file, name) = (open(&seats[0], "log").await, Name::new("log").unwrap());
        (file, seats[0].mount.lookup(&Caller::ROOT, InodeId::ROOT, name).await.unwrap().inode)
    });
    world.sim.apply(&Fault::Isolate { node: "mount-0".into(), for_ms: None }).unwrap();
    world.run(0, |seats| async move {
        let mount = &seats[0].mount;
        mount.write(file, 0, b"one", WriteMode::default()).await.unwrap();
        let first = mount.getattr(&Caller::ROOT, inode).await.unwrap();
        assert!(first.size == 3 && !mount.attributes_true_for(&first).is_zero());
        mount.write(file, 3, b"two", WriteMode::default()).await.unwrap();
        assert!(mount.attributes_true_for(&first).is_zero());
        let second = mount.getattr(&Caller::ROOT, inode).await.unwrap();
        seats[0].pause(5_000).await;
        assert!(mount.attributes_true_for(&second).is_zero());
    });
}

/// After 5 s other mounts read without a recall. They would miss a write that returns from the buffer.
pub(crate) fn writes_wait_when_the_lease_has_expired() -> bool {
    let mut world = World::with_timeout(1, 1, WITHOUT_LIMIT);
    world.sim.run_for(Duration::from_secs(2));
    let file = world.run(0, |seats| async move { open(&seats[0], "log").await });
    world.sim.apply(&Fault::Isolate { node: "mount-0".into(), for_ms: None }).unwrap();
    world.run(0, |seats| async move {
        assert!(seats[0].mount.is_delegated(file));
        seats[0].pause(5_000).await;
        let write = seats[0].mount.write(file, 0, b"late", WriteMode::default());
        timeout(&seats[0].env, Duration::from_secs(1), write).await.is_err()
    })
}

/// A database holds its lock file, and has dirty pages of another file. Returns whether they are committed.
fn dirty_data_survive(is_taken_over: bool) -> bool {
    let mut world = World::with_timeout(1, 2, WITHOUT_LIMIT);
    world.sim.run_for(Duration::from_secs(2));
    let table = world.run(0, |seats| async move {
        seats[0].lock(0, fcntl(7), false).await.unwrap();
        open(&seats[0], "table").await
    });
    let checkpoint = move |seat: Arc<Seat>| async move {
        seat.pause(1).await;
        seat.mount.write(table, 0, b"old", WriteMode::default()).await.unwrap();
        seat.mount.release(table).await
    };
    let closed = across_a_cut(&mut world, Duration::ZERO, checkpoint, |world| {
        if is_taken_over {
            world.run(1, |seats| async move { seats[1].lock(0, fcntl(7), true).await.unwrap() });
        }
    });
    let read = world.run(0, |seats| async move {
        let (mount, table) = (&seats[0].mount, open(&seats[0], "table").await);
        mount.write(table, 3, b"!", WriteMode::default()).await.unwrap();
        mount.fsync(table).await.expect("the fence ends with the last close");
        mount.read(table, 0, 3).await.unwrap()
    });
    assert_eq!(closed.is_ok(), read == "old", "close reports the outcome");
    closed.is_ok()
}

pub(crate) fn only_a_takeover_fences_other_files() -> bool {
    dirty_data_survive(false) && !dirty_data_survive(true)
}

#[test]
fn a_first_lock_and_statfs_wait_for_the_next_session() {
    let mut world = World::with_timeout(1, 1, WITHOUT_LIMIT);
    let calls = |seat: Arc<Seat>| async move {
        seat.pause(1).await;
        futures::future::try_join(seat.lock(0, fcntl(7), false), seat.mount.space(InodeId::ROOT)).await
    };
    across_a_cut(&mut world, Duration::ZERO, calls, |_| {}).unwrap();
}

/// A kernel that records what it has to drop.
#[derive(Default)]
struct Kernel(Mutex<Vec<Dropped>>);

impl Beyond for Kernel {
    fn doubt(&self, _: &[InodeId]) {}

    fn forget(&self, dropped: Dropped) -> BoxFuture<'static, ()> {
        self.0.lock().unwrap().push(dropped);
        async {}.boxed()
    }
}

pub(crate) fn the_kernel_drops_its_pages_within_a_lease() -> bool {
    let mut world = World::with_timeout(1, 1, WITHOUT_LIMIT);
    let watch = |seat: Arc<Seat>| async move {
        let kernel = Arc::new(Kernel::default());
        seat.mount.cache().unwrap().tell(kernel.clone());
        seat.pause(5_000).await;
        kernel.0.lock().unwrap().contains(&Dropped::Everything)
    };
    world.sim.run_for(Duration::from_secs(1));
    across_a_cut(&mut world, Duration::ZERO, watch, |_| {})
}

/// A `mkdir` waits for the lease of a mount that is cut off. More changes than the window holds overtake it.
pub(crate) fn a_waiting_change_blocks_no_others() -> bool {
    async fn mkdir(seat: &Seat, parent: InodeId, name: String) -> InodeId {
        seat.mount.mkdir(&Caller::ROOT, parent, Name::new(name).unwrap(), 0o755).await.unwrap().inode
    }
    let mut world = World::new(1, 2);
    let free = world.run(1, |seats| async move { mkdir(&seats[1], InodeId::ROOT, "free".into()).await });
    world.run(0, |seats| async move {
        // A recalled inode is not leased for a second.
        seats[0].pause(2_000).await;
        seats[0].mount.getattr(&Caller::ROOT, InodeId::ROOT).await.unwrap();
    });
    world.sim.apply(&Fault::Isolate { node: "mount-0".into(), for_ms: None }).unwrap();
    world.run(1, |seats| async move {
        let waiting = mkdir(&seats[1], InodeId::ROOT, "waiting".into());
        let others = async {
            for number in 0..200 {
                mkdir(&seats[1], free, number.to_string()).await;
            }
        };
        matches!(select(waiting.boxed(), others.boxed()).await, Either::Right(_))
    })
}

fn in_root(name: &'static str) -> (InodeId, Name) {
    (InodeId::ROOT, Name::new(name).unwrap())
}

/// Opens a file, and creates it if it is missing.
pub(crate) async fn open(seat: &Seat, name: &'static str) -> Handle {
    seat.mount.create(&Caller::ROOT, in_root(name), 0o644, READ_AND_WRITE, false).await.unwrap().1
}

#[test]
fn a_rename_flushes_a_file_whose_name_is_not_cached() {
    let mut world = World::new(1, 2);
    world.sim.run_for(Duration::from_secs(2));
    let file = world.run(0, |seats| async move { open(&seats[0], "temp").await });
    // This recalls the lease on the directory.
    world.run(1, |seats| async move { open(&seats[1], "other").await });
    world.run(0, |seats| async move {
        let mount = &seats[0].mount;
        assert!(mount.is_delegated(file));
        mount.write(file, 0, b"saved", WriteMode::default()).await.unwrap();
        mount.rename(&Caller::ROOT, in_root("temp"), in_root("final"), RenameMode::Replace).await.unwrap();
    });
    world.sim.apply(&Fault::Kill { node: "mount-0".into(), restart_ms: None }).unwrap();
    let read =
        world.run(1, |seats| async move { seats[1].mount.read(open(&seats[1], "final").await, 0, 9).await });
    assert_eq!(read.unwrap(), "saved");
}

#[test]
fn a_rename_during_an_outage_keeps_the_dirty_data_of_its_mount() {
    let mut world = World::with_timeout(1, 1, WITHOUT_LIMIT);
    world.sim.run_for(Duration::from_secs(2));
    let file = world.run(0, |seats| async move { open(&seats[0], "temp").await });
    let save = move |seat: Arc<Seat>| async move {
        seat.pause(1).await;
        let mount = &seat.mount;
        assert!(mount.is_delegated(file));
        mount.write(file, 0, b"saved", WriteMode::default()).await?;
        let root = Caller::ROOT;
        let rename = mount.rename(&root, in_root("temp"), in_root("final"), RenameMode::Replace);
        futures::future::try_join(rename, mount.fsync(file)).await?;
        mount.read(file, 0, 9).await
    };
    assert_eq!(across_a_cut(&mut world, Duration::ZERO, save, |_| {}).unwrap(), "saved");
}

#[test]
fn changes_that_wait_for_the_window_outlast_their_session() {
    let mut world = World::with_timeout(1, 1, WITHOUT_LIMIT);
    let calls = |seat: Arc<Seat>| async move {
        seat.pause(1).await;
        let root = Caller::ROOT;
        let names = (0..300).map(|number| Name::new(format!("d{number}")).unwrap());
        futures::future::try_join_all(names.map(|name| seat.mount.mkdir(&root, InodeId::ROOT, name, 0o755)))
            .await
    };
    across_a_cut(&mut world, Duration::ZERO, calls, |_| {}).unwrap();
}
