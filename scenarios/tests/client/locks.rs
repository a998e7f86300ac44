//! File locks between mounts of one cluster: three metadata servers, a few mounts, files without data.

use crate::cluster::{METADATA_SERVERS, add_idle_node, add_metadata_servers, metadata_addresses};
use crate::partition::open;
use mooseng_client::mount::{AccessMode, FsError, HandleId, Mount, MountConfig, NewFile, WriteMode};
use mooseng_client::{SessionConfig, WITHOUT_LIMIT};
use mooseng_core::env::{Env, sleep, timeout};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{
    Attr, Caller, FileLock, HeldRange, LockKind, LockOwner, LockRange, Name, Refusal,
};
use mooseng_sim_machine::{Fault, MachineConfig, NodeId, Sim};
use std::sync::Arc;
use std::time::Duration;

pub(crate) const READ_AND_WRITE: AccessMode =
    AccessMode { read: true, write: true, execute: false, append: false, keeps_atime: false };
const LONG: Duration = Duration::from_secs(300);
const LOCKED: Result<bool, FsError> = Err(FsError::Refused(Refusal::Locked));

/// A client host whose mount has the files `0` and `1` open.
pub(crate) struct Host {
    pub(crate) env: Env,
    pub(crate) mount: Mount,
    pub(crate) files: [HandleId; 2],
}

impl Host {
    async fn new(env: Env, config: MountConfig) -> Self {
        let mount = Mount::open(&env, config).await.unwrap();
        let open = |name: &'static str| {
            let (entry, mount) = ((InodeId::ROOT, Name::new(name).unwrap()), &mount);
            async move {
                mount.create(&Caller::ROOT, NewFile::plain(entry.0, entry.1), READ_AND_WRITE).await.unwrap().1
            }
        };
        let files = [open("0").await, open("1").await];
        Self { env, mount, files }
    }

    /// Takes an exclusive lock on the whole file.
    pub(crate) async fn lock(&self, file: usize, owner: LockOwner, waits: bool) -> Result<bool, FsError> {
        self.mount.lock(self.files[file], whole_file_lock(owner), waits).await
    }

    /// Looks up a name in the root directory.
    pub(crate) async fn lookup(&self, name: &'static str) -> Attr {
        self.mount.lookup(&Caller::ROOT, InodeId::ROOT, Name::new(name).unwrap()).await.unwrap()
    }

    pub(crate) async fn write(&self, file: HandleId, offset: u64, bytes: &[u8]) -> Result<u64, FsError> {
        self.mount.write(file, offset, bytes, WriteMode::default()).await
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

pub(crate) struct MountWorld {
    pub(crate) sim: Sim,
    nodes: Vec<NodeId>,
    hosts: Vec<Arc<Host>>,
}

impl MountWorld {
    pub(crate) fn new(seed: u64, mounts: usize) -> Self {
        Self::with_timeout(seed, mounts, Duration::from_secs(60))
    }

    pub(crate) fn with_timeout(seed: u64, mounts: usize, operation_timeout: Duration) -> Self {
        let mut sim = Sim::new(seed, MachineConfig::calm());
        add_metadata_servers(&mut sim);
        Self::on(sim, mounts, operation_timeout)
    }

    /// Adds mounts to a simulation that has metadata servers.
    pub(crate) fn on(sim: Sim, mounts: usize, operation_timeout: Duration) -> Self {
        let session = SessionConfig::new(metadata_addresses());
        Self::with_config(sim, mounts, &MountConfig::new(SessionConfig { operation_timeout, ..session }))
    }

    fn lazy(mounts: usize) -> Self {
        let mut sim = Sim::new(1, MachineConfig::calm());
        add_metadata_servers(&mut sim);
        let mut config = MountConfig::new(SessionConfig::new(metadata_addresses()));
        config.file.is_lazy = true;
        Self::with_config(sim, mounts, &config)
    }

    fn with_config(mut sim: Sim, mounts: usize, config: &MountConfig) -> Self {
        let (mut nodes, mut hosts) = (Vec::new(), Vec::new());
        for number in 0..mounts {
            let node = add_idle_node(&mut sim, &format!("mount-{number}"));
            let host = Host::new(sim.env(node), config.clone());
            hosts.push(Arc::new(sim.run(node, LONG, host).expect("mounting finishes")));
            nodes.push(node);
        }
        Self { sim, nodes, hosts }
    }

    /// Hard mounts that have waited until the leader grants leases on the root directory again.
    pub(crate) fn leased(mounts: usize) -> Self {
        let mut world = Self::with_timeout(1, mounts, WITHOUT_LIMIT);
        world.sim.run_for(Duration::from_secs(2));
        world
    }

    /// Opens a file on host `at`, and creates it if it is missing.
    pub(crate) fn open(&mut self, at: usize, name: &'static str) -> HandleId {
        self.run(at, |hosts| async move { open(&hosts[at], name).await })
    }

    /// Locks file `0` on host `at`.
    pub(crate) fn lock(&mut self, at: usize, owner: LockOwner, waits: bool) -> Result<bool, FsError> {
        self.run(at, |hosts| async move { hosts[at].lock(0, owner, waits).await })
    }

    /// Runs `work` to completion on host `at`. It receives all hosts.
    pub(crate) fn run<T, F>(&mut self, at: usize, work: impl FnOnce(Vec<Arc<Host>>) -> F) -> T
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        self.sim.run(self.nodes[at], LONG, work(self.hosts.clone())).expect("the task finishes")
    }

    /// Starts `work` in the background on host `at`.
    pub(crate) fn spawn<F>(&mut self, at: usize, work: impl FnOnce(Arc<Host>) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.sim.spawn(self.nodes[at], "lock", work(self.hosts[at].clone()));
    }
}

#[test]
fn a_lock_excludes_other_mounts_across_failovers() {
    let mut world = MountWorld::new(1, 2);
    assert!(world.lock(0, flock(7), false).is_ok());
    for server in 1..=METADATA_SERVERS {
        let node = format!("meta-{server}");
        world.sim.apply(&Fault::Crash { node, restart_ms: Some(200) }).unwrap();
        let result = world.run(1, |hosts| async move {
            let result = hosts[1].lock(0, flock(7), false).await;
            hosts[1].pause(1_000).await;
            result
        });
        assert_eq!(result, LOCKED, "after meta-{server} was lost");
    }
    assert!(world.lock(1, fcntl(7), false).is_ok());
    world.spawn(0, |host| async move {
        host.pause(700).await;
        host.unlock(0, flock(7)).await;
    });
    let waited = world.run(1, |hosts| async move {
        let start = hosts[1].env.clock().now();
        hosts[1].lock(0, flock(7), true).await.unwrap();
        hosts[1].env.clock().now().since(start)
    });
    let expected = Duration::from_millis(700)..Duration::from_millis(800);
    assert!(expected.contains(&waited), "the waiter is notified at once: {waited:?}");
}

#[test]
fn locks_of_a_dead_mount_end_with_its_session() {
    let mut world = MountWorld::new(2, 2);
    assert!(world.lock(0, fcntl(7), false).is_ok());
    world.sim.apply(&Fault::Kill { node: "mount-0".into(), restart_ms: None }).unwrap();
    assert_eq!(world.lock(1, fcntl(7), false), LOCKED);
    assert!(world.lock(1, fcntl(7), true).is_ok());
}

#[test]
fn an_isolated_mount_reports_its_lost_lock() {
    let mut world = MountWorld::new(3, 2);
    let locked = world.run(0, |hosts| async move {
        hosts[0].lock(0, fcntl(7), false).await.unwrap();
        hosts[0].mount.read(hosts[0].files[0], 0, 9).await
    });
    assert!(locked.is_ok());
    world.sim.apply(&Fault::Isolate { node: "mount-0".into(), for_ms: Some(90_000) }).unwrap();
    assert!(world.lock(1, fcntl(7), true).is_ok());
    let after = world.run(0, |hosts| async move {
        hosts[0].pause(90_000).await;
        let (mount, file) = (&hosts[0].mount, hosts[0].files[0]);
        // The mount notices the lost session on its next request.
        let _ = mount.getattr(&Caller::ROOT, InodeId::ROOT).await;
        let read = mount.read(file, 0, 9).await;
        let written = mount.write(file, 0, b"late", WriteMode::default()).await;
        let locked = hosts[0].lock(0, fcntl(7), false).await;
        hosts[0].unlock(0, fcntl(7)).await;
        (read, written, locked, mount.read(file, 0, 9).await.is_ok())
    });
    let lost = FsError::SessionLost;
    assert_eq!(after, (Err(lost.clone()), Err(lost.clone()), Err(lost), true));
}

/// Repeatedly interrupts waits for a contended lock. The lock must be free at the end.
#[test]
fn interrupted_waits_leak_no_lock() {
    let mut world = MountWorld::new(4, 2);
    world.spawn(0, |host| async move {
        for _ in 0..60 {
            host.lock(0, flock(1), true).await.unwrap();
            host.pause(2).await;
            host.unlock(0, flock(1)).await;
            host.pause(3).await;
        }
    });
    world.run(1, |hosts| async move {
        for number in 0..60 {
            // Use a new owner each time, or a later unlock would hide a leaked lock.
            let (wait_max, owner) = (Duration::from_micros(200 + 97 * number), flock(10 + number));
            if timeout(&hosts[1].env, wait_max, hosts[1].lock(0, owner, true)).await.is_ok() {
                hosts[1].unlock(0, owner).await;
            }
        }
        hosts[1].pause(5_000).await;
    });
    assert!(world.run(0, |hosts| async move { hosts[0].lock(0, flock(3), false).await.is_ok() }));
}

/// Closing any descriptor of a file releases the process's `fcntl` locks on it.
#[test]
fn a_close_releases_the_locks_of_the_process() {
    let mut world = MountWorld::new(5, 2);
    let other = world.run(0, |hosts| async move {
        let Host { mount, .. } = &*hosts[0];
        hosts[0].lock(0, fcntl(7), false).await.unwrap();
        hosts[0].lock(0, flock(8), false).await.unwrap();
        let file = hosts[0].lookup("0").await;
        let reader = AccessMode { read: true, ..AccessMode::default() };
        let other = mount.open_file(&Caller::ROOT, file.inode, reader).await.unwrap().handle;
        mount.close_descriptor(other, 9).await.unwrap();
        other
    });
    let found = world.run(1, |hosts| async move {
        hosts[1].mount.conflicting_lock(hosts[1].files[0], whole_file_lock(fcntl(1))).await
    });
    assert_eq!(found, Ok(Some(whole_file_lock(fcntl(7)))), "a close by another process keeps the lock");
    world.run(0, |hosts| async move { hosts[0].mount.close_descriptor(other, 7).await.unwrap() });
    let result = world.run(1, |hosts| async move {
        (hosts[1].lock(0, fcntl(7), false).await.is_ok(), hosts[1].lock(0, flock(7), false).await)
    });
    assert_eq!(result.1, LOCKED, "a flock lasts until its handle is released");
    world.run(0, |hosts| async move { hosts[0].mount.release(hosts[0].files[0]).await.unwrap() });
    assert!(result.0);
    assert!(world.lock(1, flock(7), false).is_ok());
}

/// A process locks, closes, opens and locks again. Only then the kernel releases the first handle.
#[test]
fn a_late_release_leaves_newer_locks() {
    let mut world = MountWorld::new(9, 2);
    world.run(0, |hosts| async move {
        let mount = &hosts[0].mount;
        let file = hosts[0].lookup("0").await;
        let first = mount.open_file(&Caller::ROOT, file.inode, READ_AND_WRITE).await.unwrap().handle;
        mount.lock(first, whole_file_lock(fcntl(7)), false).await.unwrap();
        mount.close_descriptor(first, 7).await.unwrap();
        hosts[0].lock(0, fcntl(7), false).await.unwrap();
        mount.release(first).await.unwrap();
    });
    assert_eq!(world.lock(1, fcntl(8), false), LOCKED);
}

fn whole_file_lock(owner: LockOwner) -> FileLock {
    FileLock { owner, held: HeldRange { range: LockRange::ALL, exclusive: true, pid: 1 } }
}

/// The kernel closes the files of a killed process but does not wait for the flush. Without chunk servers,
/// the flush fails after 30 s.
#[test]
fn a_killed_process_leaves_no_locks() {
    let mut world = MountWorld::new(8, 1);
    let (closed, locked) = world.run(0, |hosts| async move {
        let Host { env, mount, files } = &*hosts[0];
        let soon = Duration::from_millis(200);
        hosts[0].lock(0, fcntl(7), false).await.unwrap();
        // Too large for an inline commit.
        let unwritten = vec![7; 100 << 10];
        let _ = timeout(env, soon, mount.write(files[0], 0, &unwritten, WriteMode::default())).await;
        let closed = timeout(env, soon, mount.close_descriptor(files[0], 7)).await;
        (closed, timeout(env, Duration::from_secs(120), hosts[0].lock(0, fcntl(8), true)).await)
    });
    assert!(closed.is_err(), "the flush is still in flight");
    assert!(locked.is_ok_and(|locked| locked.is_ok()), "another process gets the lock");
}

#[test]
fn a_deadlock_between_mounts_is_detected() {
    let mut world = MountWorld::new(6, 2);
    assert!(world.lock(0, fcntl(1), false).is_ok());
    assert!(world.run(1, |hosts| async move { hosts[1].lock(1, fcntl(1), false).await }).is_ok());
    world.spawn(0, |host| async move {
        host.lock(1, fcntl(1), true).await.unwrap();
    });
    let result = world.run(1, |hosts| async move {
        hosts[1].pause(100).await;
        let result = hosts[1].lock(0, fcntl(1), true).await;
        hosts[1].unlock(1, fcntl(1)).await;
        hosts[1].pause(100).await;
        (result, hosts[1].lock(1, fcntl(1), false).await)
    });
    assert_eq!(result, (Err(FsError::Refused(Refusal::Deadlock)), LOCKED));
}

/// flock(2) releases a shared lock if it cannot be upgraded at once.
#[test]
fn concurrent_flock_upgrades_do_not_deadlock() {
    let mut world = MountWorld::new(7, 2);
    let held = HeldRange { range: LockRange::ALL, exclusive: false, pid: 1 };
    let lock = FileLock { owner: flock(1), held };
    for at in 0..2 {
        let shared =
            world.run(at, |hosts| async move { hosts[at].mount.lock(hosts[at].files[0], lock, false).await });
        assert!(shared.is_ok());
    }
    world.spawn(0, |host| async move {
        host.lock(0, flock(1), true).await.unwrap();
        host.unlock(0, flock(1)).await;
    });
    assert!(world.lock(1, flock(1), true).is_ok());
}

fn shared_lock(owner: LockOwner) -> FileLock {
    FileLock { owner, held: HeldRange { range: LockRange::ALL, exclusive: false, pid: 1 } }
}

/// Host 0 locks file `0`, and buffers a write to `file`.
fn write_under_lock(owner: LockOwner, file: usize) -> MountWorld {
    let mut world = MountWorld::lazy(2);
    world.run(0, |hosts| async move {
        hosts[0].lock(0, owner, false).await.unwrap();
        hosts[0].write(hosts[0].files[file], 0, b"new").await.unwrap();
    });
    world
}

fn read_under_shared_lock(world: &mut MountWorld, owner: LockOwner, file: usize) -> Vec<u8> {
    world.run(1, |hosts| async move {
        let Host { mount, files, .. } = &*hosts[1];
        mount.lock(files[0], shared_lock(owner), false).await.unwrap();
        mount.read(files[file], 0, 9).await.unwrap().to_vec()
    })
}

#[test]
fn a_downgrade_commits_the_writes_under_the_lock() {
    for owner in [fcntl(7), flock(7)] {
        let mut world = write_under_lock(owner, 0);
        world.run(0, |hosts| async move {
            hosts[0].mount.lock(hosts[0].files[0], shared_lock(owner), false).await.unwrap();
        });
        assert_eq!(read_under_shared_lock(&mut world, owner, 0), b"new");
    }
}

#[test]
fn an_unlock_commits_the_lazy_writes_to_other_files() {
    let mut world = write_under_lock(fcntl(7), 1);
    world.run(0, |hosts| async move { hosts[0].unlock(0, fcntl(7)).await });
    assert_eq!(read_under_shared_lock(&mut world, fcntl(7), 1), b"new");
}
