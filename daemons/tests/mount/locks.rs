//! File locks between programs on two mounts.

use super::{Mounted, Second, refused};
use rustix::fs::{FlockOperation, fcntl_lock, flock};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

const AGAIN: Option<i32> = Some(11);
/// Much less than a session lives, and more than a busy machine takes.
const SOON: Duration = Duration::from_secs(60);

type Lock = fn(&File, FlockOperation) -> io::Result<()>;

fn open(path: &Path) -> File {
    File::options().read(true).write(true).create(true).truncate(false).open(path).expect("it is opened")
}

#[test]
fn locks_hold_on_all_mounts() {
    let Some(mounted) = Mounted::start("locks_hold_on_all_mounts") else { return };
    {
        let second = Second::start(&mounted.cluster, &[]);
        let (here, there) = (mounted.path("locked"), second.point.path().join("locked"));
        drop(open(&here));
        let by_flock: Lock = |file, how| flock(file, how).map_err(Into::into);
        let by_fcntl: Lock = |file, how| fcntl_lock(file, how).map_err(Into::into);
        for lock in [by_flock, by_fcntl] {
            one_at_a_time(&here, &there, lock);
            who_waits_gets_it(&here, &there, lock);
        }
        the_two_kinds_do_not_meet(&here, &there);
        a_change_of_leader_releases_nothing(&mounted, &here, &there);
        programs_are_interrupted_and_killed(&here, &there);
    }
    mounted.stop();
}

fn one_at_a_time(here: &Path, there: &Path, lock: Lock) {
    use FlockOperation::{NonBlockingLockExclusive, NonBlockingLockShared, Unlock};
    let (one, other) = (open(here), open(there));
    lock(&one, NonBlockingLockExclusive).expect("it is free");
    assert_eq!(refused(lock(&other, NonBlockingLockExclusive)), AGAIN);
    assert_eq!(refused(lock(&other, NonBlockingLockShared)), AGAIN);
    lock(&one, NonBlockingLockShared).expect("it is its own");
    lock(&other, NonBlockingLockShared).expect("it can be shared");
    assert_eq!(refused(lock(&one, NonBlockingLockExclusive)), AGAIN, "it is shared");
    lock(&one, Unlock).expect("it is its own");
    lock(&other, NonBlockingLockExclusive).expect("nobody else has it");
    drop(other);
    let end = Instant::now() + SOON;
    while lock(&one, NonBlockingLockExclusive).is_err() {
        assert!(Instant::now() < end, "a close releases it");
    }
}

/// And sees what was written under the lock before.
fn who_waits_gets_it(here: &Path, there: &Path, lock: Lock) {
    use std::os::unix::fs::FileExt;
    let (one, other) = (open(here), open(there));
    lock(&one, FlockOperation::LockExclusive).expect("it is free");
    let mut seen = [0; 5];
    let _ = other.read_at(&mut seen, 0).expect("it is read");
    let waited = std::thread::scope(|scope| {
        let waiter = scope.spawn(|| {
            lock(&other, FlockOperation::LockExclusive).expect("it is free some time");
            let got = Instant::now();
            other.read_exact_at(&mut seen, 0).expect("it is written");
            (got, seen)
        });
        std::thread::sleep(Duration::from_millis(400));
        let text = format!("{:05}", std::process::id() % 100_000);
        one.write_all_at(text.as_bytes(), 0).expect("it is written");
        let released = Instant::now();
        lock(&one, FlockOperation::Unlock).expect("it is its own");
        let (got, seen) = waiter.join().expect("it gets the lock");
        assert_eq!(seen, text.as_bytes());
        assert!(got >= released, "both had it");
        got - released
    });
    assert!(waited < SOON, "{waited:?}");
}

fn the_two_kinds_do_not_meet(here: &Path, there: &Path) {
    let (one, other) = (open(here), open(there));
    flock(&one, FlockOperation::NonBlockingLockExclusive).expect("it is free");
    fcntl_lock(&other, FlockOperation::NonBlockingLockExclusive).expect("it is another kind");
}

fn a_change_of_leader_releases_nothing(mounted: &Mounted, here: &Path, there: &Path) {
    let (one, other) = (open(here), open(there));
    flock(&one, FlockOperation::LockExclusive).expect("it is free");
    let leader = mounted.cluster.leader().and_then(|leader| mounted.cluster.process(leader));
    kill_process(leader.expect("there is one"), Signal::KILL).expect("it can be killed");
    assert_eq!(refused(flock(&other, FlockOperation::NonBlockingLockExclusive).map_err(Into::into)), AGAIN);
    flock(&one, FlockOperation::Unlock).expect("it is its own");
    flock(&other, FlockOperation::NonBlockingLockExclusive).expect("it is free");
}

/// A program that takes the lock, and does something then.
fn program(path: &Path, then: &[&str]) -> Child {
    // A shell starts background jobs with SIGINT ignored, and their children inherit that.
    Command::new("env")
        .args(["--default-signal=INT", "flock"])
        .arg(path)
        .args(then)
        .spawn()
        .expect("util-linux is there")
}

fn ends_soon(mut child: Child) {
    let end = Instant::now() + SOON;
    while child.try_wait().expect("it is ours").is_none() {
        assert!(Instant::now() < end, "it does not end");
        std::thread::sleep(Duration::from_millis(10));
    }
}

fn programs_are_interrupted_and_killed(here: &Path, there: &Path) {
    let one = open(here);
    flock(&one, FlockOperation::LockExclusive).expect("it is free");
    for signal in [Signal::INT, Signal::ALARM, Signal::KILL] {
        let waiter = program(there, &["true"]);
        std::thread::sleep(Duration::from_millis(500));
        kill_process(Pid::from_child(&waiter), signal).expect("it waits");
        ends_soon(waiter);
    }
    flock(&one, FlockOperation::Unlock).expect("it is its own");
    flock(&one, FlockOperation::NonBlockingLockExclusive).expect("who was killed has none");
    let next = program(there, &["true"]);
    drop(one);
    ends_soon(next);
}
