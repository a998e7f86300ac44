//! File locks between mounts of one cluster: three metadata servers, a few mounts, files without data.

use crate::whole::{METADATA_SERVERS, add_metadata_servers, metadata};
use mooseng_client::SessionConfig;
use mooseng_client::mount::{FsError, Handle, Mount, MountConfig, OpenMode, WriteMode};
use mooseng_core::env::{Clock, Env, sleep, timeout};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Caller, FileLock, HeldRange, LockKind, LockOwner, LockRange, Name, Refusal};
use mooseng_core::plant;
use mooseng_sim::machine::{Fault, MachineConfig, NodeConfig, NodeId, Sim, SimEnv};
use std::sync::Arc;
use std::time::Duration;

pub(crate) const READ_AND_WRITE: OpenMode =
    OpenMode { read: true, write: true, execute: false, keeps_atime: false };
const LONG: Duration = Duration::from_secs(300);
const LOCKED: Result<bool, FsError> = Err(FsError::Refused(Refusal::Locked));

/// A mount with the files `0` and `1` open.
pub(crate) struct Seat {
    pub(crate) env: SimEnv,
    pub(crate) mount: Mount<SimEnv>,
    pub(crate) files: [Handle; 2],
}

impl Seat {
    async fn new(env: SimEnv, operation_timeout: Duration) -> Self {
        let session = SessionConfig::new((1..=METADATA_SERVERS).map(metadata).collect());
        let config = MountConfig::new(SessionConfig { operation_timeout, ..session });
        let mount = Mount::open(&env, config).await.unwrap();
        let open = |name: &'static str| {
            let (place, mount) = ((InodeId::ROOT, Name::new(name).unwrap()), &mount);
            async move { mount.create(&Caller::ROOT, place, 0o644, READ_AND_WRITE, false).await.unwrap().1 }
        };
        let files = [open("0").await, open("1").await];
        Self { env, mount, files }
    }

    /// Locks the whole of a file, for a process or an open file of that number.
    pub(crate) async fn lock(&self, file: usize, owner: LockOwner, waits: bool) -> Result<bool, FsError> {
        let held = HeldRange { range: LockRange::ALL, exclusive: true, pid: 1 };
        self.mount.lock(self.files[file], FileLock { owner, held }, waits).await
    }

    pub(crate) async fn unlock(&self, file: usize, owner: LockOwner) {
        self.mount.unlock(self.files[file], owner, LockRange::ALL).await.unwrap();
    }

    pub(crate) async fn pause(&self, ms: u64) {
        sleep(&self.env, Duration::from_millis(ms)).await;
    }
}

fn flock(number: u64) -> LockOwner {
    LockOwner { kind: LockKind::Flock, number }
}

pub(crate) fn fcntl(number: u64) -> LockOwner {
    LockOwner { kind: LockKind::Fcntl, number }
}

pub(crate) struct World {
    pub(crate) sim: Sim,
    nodes: Vec<NodeId>,
    seats: Vec<Arc<Seat>>,
}

impl World {
    pub(crate) fn new(seed: u64, mounts: usize) -> Self {
        Self::with_timeout(seed, mounts, Duration::from_secs(60))
    }

    pub(crate) fn with_timeout(seed: u64, mounts: usize, operation_timeout: Duration) -> Self {
        let mut sim = Sim::new(seed, MachineConfig::calm());
        add_metadata_servers(&mut sim);
        let (mut nodes, mut seats) = (Vec::new(), Vec::new());
        for number in 0..mounts {
            let node = sim.add_node(&format!("mount-{number}"), NodeConfig::default());
            sim.boot_idle(node);
            let seat = Seat::new(sim.env(node), operation_timeout);
            seats.push(Arc::new(sim.run(node, LONG, seat).expect("it is mounted")));
            nodes.push(node);
        }
        Self { sim, nodes, seats }
    }

    /// Does something at one of the mounts, with all of them at hand.
    pub(crate) fn run<T, F>(&mut self, at: usize, work: impl FnOnce(Vec<Arc<Seat>>) -> F) -> T
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        self.sim.run(self.nodes[at], LONG, work(self.seats.clone())).expect("it comes to an end")
    }

    /// Begins something at one of the mounts that goes on by itself.
    pub(crate) fn begin<F>(&mut self, at: usize, work: impl FnOnce(Arc<Seat>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.sim.spawn(self.nodes[at], "lock", work(self.seats[at].clone()));
    }
}

#[test]
fn a_lock_holds_on_all_mounts_and_over_a_change_of_leader() {
    let mut world = World::new(1, 2);
    assert!(world.run(0, |seats| async move { seats[0].lock(0, flock(7), false).await }).is_ok());
    for server in 1..=METADATA_SERVERS {
        let node = format!("meta-{server}");
        world.sim.apply(&Fault::Crash { node, restart_ms: Some(200) }).unwrap();
        let seen = world.run(1, |seats| async move {
            let seen = seats[1].lock(0, flock(7), false).await;
            seats[1].pause(1_000).await;
            seen
        });
        assert_eq!(seen, LOCKED, "after meta-{server} was lost");
    }
    assert!(world.run(1, |seats| async move { seats[1].lock(0, fcntl(7), false).await }).is_ok());
    world.begin(0, |seat| async move {
        seat.pause(700).await;
        seat.unlock(0, flock(7)).await;
    });
    let waited = world.run(1, |seats| async move {
        let asked = seats[1].env.clock().now();
        seats[1].lock(0, flock(7), true).await.unwrap();
        seats[1].env.clock().now().since(asked)
    });
    let expected = Duration::from_millis(700)..Duration::from_millis(800);
    assert!(expected.contains(&waited), "it is told at once: {waited:?}");
}

#[test]
fn locks_of_a_dead_mount_end_with_its_session() {
    let mut world = World::new(2, 2);
    assert!(world.run(0, |seats| async move { seats[0].lock(0, fcntl(7), false).await }).is_ok());
    world.sim.apply(&Fault::Kill { node: "mount-0".into(), restart_ms: None }).unwrap();
    assert_eq!(world.run(1, |seats| async move { seats[1].lock(0, fcntl(7), false).await }), LOCKED);
    assert!(world.run(1, |seats| async move { seats[1].lock(0, fcntl(7), true).await }).is_ok());
}

#[test]
fn who_was_cut_off_learns_that_its_lock_is_lost() {
    let mut world = World::new(3, 2);
    let locked = world.run(0, |seats| async move {
        seats[0].lock(0, fcntl(7), false).await.unwrap();
        seats[0].mount.read(seats[0].files[0], 0, 9).await
    });
    assert!(locked.is_ok());
    world.sim.apply(&Fault::Isolate { node: "mount-0".into(), for_ms: Some(90_000) }).unwrap();
    assert!(world.run(1, |seats| async move { seats[1].lock(0, fcntl(7), true).await }).is_ok());
    let after = world.run(0, |seats| async move {
        seats[0].pause(90_000).await;
        let (mount, file) = (&seats[0].mount, seats[0].files[0]);
        // It finds out when it next speaks to the cluster.
        let _ = mount.getattr(&Caller::ROOT, InodeId::ROOT).await;
        let read = mount.read(file, 0, 9).await;
        let written = mount.write(file, 0, b"late", WriteMode::default()).await;
        let locked = seats[0].lock(0, fcntl(7), false).await;
        seats[0].unlock(0, fcntl(7)).await;
        (read, written, locked, mount.read(file, 0, 9).await.is_ok())
    });
    let lost = FsError::SessionLost;
    assert_eq!(after, (Err(lost.clone()), Err(lost.clone()), Err(lost), true));
}

/// Interrupts one attempt after the other to take a lock that comes and goes. Is it free in the end?
fn interrupted_waits_leave_nothing() -> bool {
    let mut world = World::new(4, 2);
    world.begin(0, |seat| async move {
        for _ in 0..60 {
            seat.lock(0, flock(1), true).await.unwrap();
            seat.pause(2).await;
            seat.unlock(0, flock(1)).await;
            seat.pause(3).await;
        }
    });
    world.run(1, |seats| async move {
        for number in 0..60 {
            // Each its own: the next would give back what an earlier one has kept.
            let (patience, owner) = (Duration::from_micros(200 + 97 * number), flock(10 + number));
            if timeout(&seats[1].env, patience, seats[1].lock(0, owner, true)).await.is_ok() {
                seats[1].unlock(0, owner).await;
            }
        }
        seats[1].pause(5_000).await;
    });
    world.run(0, |seats| async move { seats[0].lock(0, flock(3), false).await.is_ok() })
}

/// A process that closes any descriptor of a file gives up its locks on it.
fn a_close_releases_the_locks_of_the_process() -> bool {
    let mut world = World::new(5, 2);
    let other = world.run(0, |seats| async move {
        let Seat { mount, .. } = &*seats[0];
        seats[0].lock(0, fcntl(7), false).await.unwrap();
        seats[0].lock(0, flock(8), false).await.unwrap();
        let file = mount.lookup(&Caller::ROOT, InodeId::ROOT, Name::new("0").unwrap()).await.unwrap();
        let reader = OpenMode { read: true, ..OpenMode::default() };
        let other = mount.open_file(&Caller::ROOT, file.inode, reader).await.unwrap().handle;
        mount.close_descriptor(other, 9).await.unwrap();
        other
    });
    let found = world.run(1, |seats| async move {
        seats[1].mount.lock_in_the_way(seats[1].files[0], whole(fcntl(1))).await
    });
    assert_eq!(found, Ok(Some(whole(fcntl(7)))), "another process has closed it");
    world.run(0, |seats| async move { seats[0].mount.close_descriptor(other, 7).await.unwrap() });
    let seen = world.run(1, |seats| async move {
        (seats[1].lock(0, fcntl(7), false).await.is_ok(), seats[1].lock(0, flock(7), false).await)
    });
    assert_eq!(seen.1, LOCKED, "it is of the open file, which stays");
    world.run(0, |seats| async move { seats[0].mount.release(seats[0].files[0]).await.unwrap() });
    seen.0 && world.run(1, |seats| async move { seats[1].lock(0, flock(7), false).await }).is_ok()
}

/// A process locks, closes, opens and locks again. Only then the kernel releases the first handle.
fn a_late_release_leaves_newer_locks() -> bool {
    let mut world = World::new(9, 2);
    world.run(0, |seats| async move {
        let mount = &seats[0].mount;
        let file = mount.lookup(&Caller::ROOT, InodeId::ROOT, Name::new("0").unwrap()).await.unwrap();
        let first = mount.open_file(&Caller::ROOT, file.inode, READ_AND_WRITE).await.unwrap().handle;
        mount.lock(first, whole(fcntl(7)), false).await.unwrap();
        mount.close_descriptor(first, 7).await.unwrap();
        seats[0].lock(0, fcntl(7), false).await.unwrap();
        mount.release(first).await.unwrap();
    });
    world.run(1, |seats| async move { seats[1].lock(0, fcntl(8), false).await }) == LOCKED
}

fn whole(owner: LockOwner) -> FileLock {
    FileLock { owner, held: HeldRange { range: LockRange::ALL, exclusive: true, pid: 1 } }
}

#[test]
fn locks_are_given_back() {
    for (bug, look) in [
        ("cancelled-wait-keeps-lock", interrupted_waits_leave_nothing as fn() -> bool),
        ("close-keeps-fcntl-lock", a_close_releases_the_locks_of_the_process),
        ("lock-outlives-its-handle", a_close_releases_the_locks_of_the_process),
        ("late-release-drops-new-lock", a_late_release_leaves_newer_locks),
    ] {
        assert!(look(), "{bug}: all is well without it");
        plant::activate(Some(bug));
        let well = look();
        plant::activate(None);
        assert!(!well, "{bug} goes unseen");
    }
}

/// The kernel closes the files of a killed process, and soon nobody waits for its data. Without chunk servers a flush
/// fails after 30 s.
#[test]
fn a_killed_process_leaves_no_locks() {
    let mut world = World::new(8, 1);
    let (closed, locked) = world.run(0, |seats| async move {
        let Seat { env, mount, files } = &*seats[0];
        let soon = Duration::from_millis(200);
        seats[0].lock(0, fcntl(7), false).await.unwrap();
        // More than goes with a commit.
        let unwritten = vec![7; 100 << 10];
        let _ = timeout(env, soon, mount.write(files[0], 0, &unwritten, WriteMode::default())).await;
        let closed = timeout(env, soon, mount.close_descriptor(files[0], 7)).await;
        (closed, timeout(env, Duration::from_secs(120), seats[0].lock(0, fcntl(8), true)).await)
    });
    assert!(closed.is_err(), "its data take longer");
    assert!(locked.is_ok_and(|locked| locked.is_ok()), "another process gets the lock");
}

#[test]
fn two_mounts_that_wait_for_each_other_are_told() {
    let mut world = World::new(6, 2);
    assert!(world.run(0, |seats| async move { seats[0].lock(0, fcntl(1), false).await }).is_ok());
    assert!(world.run(1, |seats| async move { seats[1].lock(1, fcntl(1), false).await }).is_ok());
    world.begin(0, |seat| async move {
        seat.lock(1, fcntl(1), true).await.unwrap();
    });
    let seen = world.run(1, |seats| async move {
        seats[1].pause(100).await;
        let seen = seats[1].lock(0, fcntl(1), true).await;
        seats[1].unlock(1, fcntl(1)).await;
        seats[1].pause(100).await;
        (seen, seats[1].lock(1, fcntl(1), false).await)
    });
    assert_eq!(seen, (Err(FsError::Refused(Refusal::Deadlock)), LOCKED));
}

/// flock(2) gives a shared lock up when it is to be exclusive and cannot be at once.
#[test]
fn two_that_share_a_lock_can_both_want_it_alone() {
    let mut world = World::new(7, 2);
    let held = HeldRange { range: LockRange::ALL, exclusive: false, pid: 1 };
    let lock = FileLock { owner: flock(1), held };
    for at in 0..2 {
        let shared =
            world.run(at, |seats| async move { seats[at].mount.lock(seats[at].files[0], lock, false).await });
        assert!(shared.is_ok());
    }
    world.begin(0, |seat| async move {
        seat.lock(0, flock(1), true).await.unwrap();
        seat.unlock(0, flock(1)).await;
    });
    assert!(world.run(1, |seats| async move { seats[1].lock(0, flock(1), true).await }).is_ok());
}
