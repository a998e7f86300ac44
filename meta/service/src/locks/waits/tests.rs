//! Unit tests of the wait queues, with locks applied to a real state.

use super::{CALL_TIMEOUT, LockWaits, RETRY_TIMEOUT, TURN_TIMEOUT, WaitRequest};
use futures::channel::oneshot;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{
    Answer, FileLock, HeldRange, LockKind, LockOwner, LockRange, Op, Outcome, Refusal,
};
use mooseng_core::time::Instant;
use mooseng_meta_state::command::CommandKind;
use mooseng_meta_state::fixtures::{apply_next, create, mutate};
use mooseng_meta_state::{State, StateConfig};
use std::time::Duration;

const YOUR_TURN: Outcome = Ok(Answer::Done);
const NOT_YET: Outcome = Err(Refusal::Locked);

/// Two files, and three sessions numbered from 1. Numbers stand in for reply channels; 100 and above are
/// canceled.
struct Queue {
    state: State,
    files: [InodeId; 2],
    waits: LockWaits<u64>,
    now: Instant,
}

fn lock(kind: LockKind, byte: u64, exclusive: bool) -> FileLock {
    let range = LockRange::new(byte, byte).unwrap();
    FileLock { owner: LockOwner { kind, number: 7 }, held: HeldRange { range, exclusive, pid: 1 } }
}

impl Queue {
    fn new() -> Self {
        let mut state = State::new(StateConfig::default());
        for session in 1..=3 {
            apply_next(&mut state, CommandKind::OpenSession { nonce: [session; 16], caches: false });
        }
        let files = ["a", "b"].map(|file| create(&mut state, InodeId::ROOT, file));
        Self { state, files, waits: LockWaits::new(|number| *number >= 100, 1_000), now: Instant::ZERO }
    }

    fn lock(&mut self, session: u64, file: usize, lock: FileLock) -> bool {
        let inode = self.files[file];
        let granted = mutate(&mut self.state, SessionId(session), Op::Lock { inode, lock }).is_ok();
        self.waits.on_lock_applied(inode, SessionId(session), &lock, granted, self.now);
        granted
    }

    fn unlock(&mut self, session: u64, file: usize, lock: FileLock) -> Vec<(u64, Outcome)> {
        let (inode, owner, range) = (self.files[file], lock.owner, lock.held.range);
        assert!(mutate(&mut self.state, SessionId(session), Op::Unlock { inode, owner, range }).is_ok());
        self.waits.wake(inode, &self.state, self.now)
    }

    fn wait(&mut self, session: u64, file: usize, lock: FileLock, reply: u64) -> Vec<(u64, Outcome)> {
        let wait = WaitRequest { session: SessionId(session), number: 1, inode: self.files[file], lock };
        self.waits.wait(wait, reply, &self.state, self.now)
    }

    fn advance(&mut self, time: Duration) -> Vec<(u64, Outcome)> {
        self.now = self.now + time;
        self.waits.tick(&self.state, self.now)
    }
}

#[test]
fn waiters_get_the_lock_in_arrival_order() {
    let mut queue = Queue::new();
    let exclusive = lock(LockKind::Flock, 0, true);
    assert!(queue.lock(1, 0, exclusive));
    assert_eq!(queue.wait(2, 0, exclusive, 20), []);
    assert_eq!(queue.wait(3, 0, exclusive, 30), []);
    assert_eq!(queue.unlock(1, 0, exclusive), [(20, YOUR_TURN)]);
    let inode = queue.files[0];
    assert!(queue.waits.is_reserved(inode, SessionId(1), &exclusive), "reserved for session 2");
    assert!(!queue.waits.is_reserved(inode, SessionId(2), &exclusive));
    assert!(queue.lock(2, 0, exclusive));
    assert!(!queue.waits.is_reserved(inode, SessionId(1), &exclusive));
    assert_eq!(queue.unlock(2, 0, exclusive), [(30, YOUR_TURN)]);
}

#[test]
fn shared_waiters_are_woken_together() {
    let mut queue = Queue::new();
    let (exclusive, shared) = (lock(LockKind::Fcntl, 0, true), lock(LockKind::Fcntl, 0, false));
    assert!(queue.lock(1, 0, exclusive));
    assert_eq!((queue.wait(2, 0, shared, 20), queue.wait(3, 0, shared, 30)), (vec![], vec![]));
    assert_eq!(queue.unlock(1, 0, exclusive), [(20, YOUR_TURN), (30, YOUR_TURN)]);
}

#[test]
fn a_retry_keeps_its_queue_position() {
    let mut queue = Queue::new();
    let exclusive = lock(LockKind::Flock, 0, true);
    assert!(queue.lock(1, 0, exclusive));
    assert_eq!((queue.wait(2, 0, exclusive, 20), queue.wait(3, 0, exclusive, 30)), (vec![], vec![]));
    assert_eq!(queue.advance(CALL_TIMEOUT), [(20, NOT_YET), (30, NOT_YET)]);
    assert_eq!((queue.wait(3, 0, exclusive, 31), queue.wait(2, 0, exclusive, 21)), (vec![], vec![]));
    assert_eq!(queue.unlock(1, 0, exclusive), [(21, YOUR_TURN)], "it has kept its place");
    assert_eq!(queue.advance(TURN_TIMEOUT), [(31, YOUR_TURN)], "it has not taken its turn");
    assert_eq!((queue.advance(RETRY_TIMEOUT), queue.waits.len()), (vec![], 0));
}

#[test]
fn canceled_waiters_are_skipped() {
    let mut queue = Queue::new();
    let exclusive = lock(LockKind::Flock, 0, true);
    assert!(queue.lock(1, 0, exclusive));
    assert_eq!((queue.wait(2, 0, exclusive, 100), queue.wait(3, 0, exclusive, 30)), (vec![], vec![]));
    assert_eq!(queue.unlock(1, 0, exclusive), [(30, YOUR_TURN)]);
    assert_eq!(queue.waits.ended(SessionId(3)), []);
    assert_eq!(queue.waits.len(), 0);
}

/// Is a deadlock among three sessions detected?
fn detects_deadlock(kind: LockKind) -> bool {
    let mut queue = Queue::new();
    let [one, two, three] = [0, 1, 2].map(|byte| lock(kind, byte, true));
    assert!(queue.lock(1, 0, one) && queue.lock(2, 1, two) && queue.lock(3, 0, three));
    assert_eq!((queue.wait(1, 1, two, 10), queue.wait(2, 0, three, 20)), (vec![], vec![]));
    match queue.wait(3, 0, one, 30)[..] {
        [] => false,
        [(30, Err(Refusal::Deadlock))] => true,
        ref other => panic!("{other:?}"),
    }
}

#[test]
fn deadlocks_are_detected_only_for_fcntl_locks() {
    assert!(detects_deadlock(LockKind::Fcntl));
    assert!(!detects_deadlock(LockKind::Flock));
}

/// A waiter is killed while it waits for the lock of another process, which then asks for the lock of the killed one.
#[test]
fn a_canceled_wait_causes_no_deadlock() {
    let mut queue = Queue::new();
    let [one, two] = [0, 1].map(|byte| lock(LockKind::Fcntl, byte, true));
    assert!(queue.lock(1, 0, one) && queue.lock(2, 1, two));
    let mut waits = LockWaits::new(oneshot::Sender::is_canceled, 1_000);
    let ask = |waits: &mut LockWaits<oneshot::Sender<()>>, session, file: usize, lock, now| {
        let (reply, receiver) = oneshot::channel();
        let wait = WaitRequest { session: SessionId(session), number: 1, inode: queue.files[file], lock };
        let answers = waits.wait(wait, reply, &queue.state, now);
        (receiver, answers.into_iter().map(|(_, outcome)| outcome).collect::<Vec<_>>())
    };
    let (first, _) = ask(&mut waits, 1, 1, two, Instant::ZERO);
    assert_eq!(ask(&mut waits, 2, 0, one, Instant::ZERO).1, [Err(Refusal::Deadlock)], "both wait");
    drop(first);
    let (second, answers) = ask(&mut waits, 2, 0, one, Instant::ZERO);
    assert_eq!(answers, []);
    assert_eq!(waits.tick(&queue.state, Instant::ZERO + CALL_TIMEOUT).len(), 1, "only one call is pending");
    drop(second);
    assert_eq!(
        ask(&mut waits, 2, 0, one, Instant::ZERO + CALL_TIMEOUT).1,
        [],
        "the first waiter was removed"
    );
}

#[test]
fn a_shared_lock_overtakes_an_exclusive_waiter() {
    let mut queue = Queue::new();
    let (exclusive, shared) = (lock(LockKind::Fcntl, 0, true), lock(LockKind::Fcntl, 0, false));
    assert!(queue.lock(1, 0, shared));
    assert_eq!(queue.wait(2, 0, exclusive, 20), []);
    assert_eq!(queue.wait(3, 0, shared, 30), [(30, YOUR_TURN)], "else they could wait for each other");
    assert_eq!(queue.waits.clear(), [20]);
}

#[test]
fn a_deadlock_across_groups_fails_the_pending_call_or_else_the_next() {
    let (mut queue, lock) = (Queue::new(), lock(LockKind::Fcntl, 0, true));
    assert!(
        queue.lock(1, 0, lock)
            && queue.wait(2, 0, lock, 2).is_empty()
            && queue.wait(3, 0, lock, 3).is_empty()
    );
    let edges = queue.waits.edges(&queue.state);
    assert_eq!(queue.waits.fail(&edges[0]), Some((2, Err(Refusal::Deadlock))));
    assert_eq!((queue.advance(CALL_TIMEOUT), queue.waits.fail(&edges[1])), (vec![(3, NOT_YET)], None));
    assert_eq!(queue.wait(3, 0, lock, 4), [(4, Err(Refusal::Deadlock))]);
    assert!(queue.waits.is_empty());
}

#[test]
fn a_move_ends_only_the_waits_in_its_slots() {
    let (mut queue, lock) = (Queue::new(), lock(LockKind::Fcntl, 0, true));
    assert!(queue.lock(1, 0, lock) && queue.wait(2, 0, lock, 2).is_empty());
    assert!(queue.waits.remove_slots(&[Default::default()].into()).is_empty());
    assert_eq!(queue.waits.remove_slots(&[queue.files[0].slot()].into()), [2]);
}
