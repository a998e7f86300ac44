//! File locks between programs on two mounts.

use super::{ExtraMount, Mounted, errno};
use crate::support::{KillOnDrop, wait_until};
use rustix::fs::{FlockOperation, fcntl_lock, flock};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const EAGAIN: Option<i32> = Some(11);
/// Much shorter than a session's lifetime, but long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

type Lock = fn(&File, FlockOperation) -> io::Result<()>;

fn open(path: &Path) -> File {
    File::options().read(true).write(true).create(true).truncate(false).open(path).expect("open")
}

#[test]
fn locks_hold_on_all_mounts() {
    let Some(mounted) = Mounted::start("locks_hold_on_all_mounts") else { return };
    {
        let second = ExtraMount::start(&mounted.cluster, &[]);
        let (here, there) = (mounted.path("locked"), second.point.path().join("locked"));
        drop(open(&here));
        let by_flock: Lock = |file, how| flock(file, how).map_err(Into::into);
        let by_fcntl: Lock = |file, how| fcntl_lock(file, how).map_err(Into::into);
        for lock in [by_flock, by_fcntl] {
            conflicting_locks_are_refused(&here, &there, lock);
            a_waiter_gets_the_released_lock(&here, &there, lock);
        }
        flock_and_fcntl_are_independent(&here, &there);
        locks_survive_failover(&mounted, &here, &there);
        programs_are_interrupted_and_killed(&here, &there);
    }
    mounted.stop();
}

fn conflicting_locks_are_refused(here: &Path, there: &Path, lock: Lock) {
    use FlockOperation::{NonBlockingLockExclusive, NonBlockingLockShared, Unlock};
    let (one, other) = (open(here), open(there));
    lock(&one, NonBlockingLockExclusive).expect("lock");
    assert_eq!(errno(lock(&other, NonBlockingLockExclusive)), EAGAIN);
    assert_eq!(errno(lock(&other, NonBlockingLockShared)), EAGAIN);
    lock(&one, NonBlockingLockShared).expect("downgrade");
    lock(&other, NonBlockingLockShared).expect("shared lock");
    assert_eq!(errno(lock(&one, NonBlockingLockExclusive)), EAGAIN, "the lock is shared");
    lock(&one, Unlock).expect("unlock");
    lock(&other, NonBlockingLockExclusive).expect("upgrade");
    drop(other);
    wait_until("close releases the lock", || lock(&one, NonBlockingLockExclusive).is_ok());
}

/// The waiter must also see the previous holder's writes.
fn a_waiter_gets_the_released_lock(here: &Path, there: &Path, lock: Lock) {
    use std::os::unix::fs::FileExt;
    let (one, other) = (open(here), open(there));
    lock(&one, FlockOperation::LockExclusive).expect("lock");
    let mut seen = [0; 5];
    let _ = other.read_at(&mut seen, 0).expect("read");
    let waited = std::thread::scope(|scope| {
        let waiter = scope.spawn(|| {
            lock(&other, FlockOperation::LockExclusive).expect("lock");
            let got = Instant::now();
            other.read_exact_at(&mut seen, 0).expect("read");
            (got, seen)
        });
        std::thread::sleep(Duration::from_millis(400));
        let text = format!("{:05}", std::process::id() % 100_000);
        one.write_all_at(text.as_bytes(), 0).expect("write");
        let released = Instant::now();
        lock(&one, FlockOperation::Unlock).expect("unlock");
        let (got, seen) = waiter.join().expect("no panic");
        assert_eq!(seen, text.as_bytes());
        assert!(got >= released, "both mounts held the lock");
        got - released
    });
    assert!(waited < TIMEOUT, "{waited:?}");
}

fn flock_and_fcntl_are_independent(here: &Path, there: &Path) {
    let (one, other) = (open(here), open(there));
    // The kernel releases the locks of earlier checks in the background.
    flock(&one, FlockOperation::LockExclusive).expect("lock");
    fcntl_lock(&other, FlockOperation::NonBlockingLockExclusive).expect("no conflict with flock");
}

fn locks_survive_failover(mounted: &Mounted, here: &Path, there: &Path) {
    let (one, other) = (open(here), open(there));
    flock(&one, FlockOperation::LockExclusive).expect("lock");
    kill_process(mounted.wait_for_leader(), Signal::KILL).expect("kill");
    assert_eq!(errno(flock(&other, FlockOperation::NonBlockingLockExclusive).map_err(Into::into)), EAGAIN);
    flock(&one, FlockOperation::Unlock).expect("unlock");
    flock(&other, FlockOperation::NonBlockingLockExclusive).expect("lock");
}

/// Spawns flock(1), which takes the lock and exits.
fn spawn_flock(path: &Path) -> KillOnDrop {
    // A shell starts background jobs with SIGINT ignored, and their children inherit that.
    let mut command = Command::new("env");
    KillOnDrop(
        command.args(["--default-signal=INT", "flock"]).arg(path).arg("true").spawn().expect("spawn flock"),
    )
}

fn programs_are_interrupted_and_killed(here: &Path, there: &Path) {
    let one = open(here);
    flock(&one, FlockOperation::LockExclusive).expect("lock");
    for signal in [Signal::INT, Signal::ALARM, Signal::KILL] {
        let waiter = spawn_flock(there);
        std::thread::sleep(Duration::from_millis(500));
        kill_process(Pid::from_child(&waiter.0), signal).expect("kill");
        waiter.wait_for_exit();
    }
    flock(&one, FlockOperation::Unlock).expect("unlock");
    flock(&one, FlockOperation::NonBlockingLockExclusive).expect("killed waiters hold no lock");
    let next = spawn_flock(there);
    drop(one);
    next.wait_for_exit();
}
