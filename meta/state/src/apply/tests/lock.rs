//! Tests of file locks: conflicts, cleanup, limits, and random operations checked against a per-byte model.

use super::Shard;
use crate::command::{CommandKind, Reply};
use crate::image::{image, restore};
use crate::query::query;
use crate::{StateConfig, check};
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{
    Answer, Caller, FILE_LOCKS_MAX, FileLock, HeldRange, LockKind, LockOwner, LockRange, Name, Op, Outcome,
    Query, Refusal,
};
use mooseng_core::random::{self, Rng};
use std::collections::BTreeMap;

const BYTES: u64 = 12;
const DONE: Outcome = Ok(Answer::Done);

struct File {
    shard: Shard,
    inode: InodeId,
    sessions: Vec<SessionId>,
}

fn owner(kind: LockKind, number: u64) -> LockOwner {
    LockOwner { kind, number }
}

fn lock(owner: LockOwner, first: u64, last: u64, exclusive: bool) -> FileLock {
    let range = LockRange::new(first, last).unwrap();
    FileLock { owner, held: HeldRange { range, exclusive, pid: 40 + owner.number as u32 } }
}

impl File {
    fn new(sessions: u8) -> Self {
        let mut shard = Shard::new(StateConfig::default());
        let name = Name::new(&b"f"[..]).unwrap();
        let create = Op::Create { parent: InodeId::ROOT, name, mode: 0o644, umasked: 0, uid: 0, gid: 0 };
        let Ok(Answer::Attr(attr)) = shard.run(1, create) else { panic!("expected a file") };
        let mut all = vec![shard.session];
        for number in 1..sessions {
            let open = CommandKind::OpenSession { nonce: [100 + number; 16], caches: false };
            let Reply::Session { session } = shard.apply(1, open).reply else { panic!("expected a session") };
            all.push(session);
        }
        Self { shard, inode: attr.inode, sessions: all }
    }

    fn run(&mut self, session: usize, op: Op) -> Outcome {
        self.shard.session = self.sessions[session];
        self.shard.run(2, op)
    }

    /// Takes a lock and discards the returned attributes.
    fn lock(&mut self, session: usize, lock: FileLock) -> Outcome {
        let inode = self.inode;
        self.run(session, Op::Lock { inode, lock }).map(|answer| match answer {
            Answer::Attr(attr) if attr.inode == inode => Answer::Done,
            other => panic!("expected attributes, not {other:?}"),
        })
    }

    fn unlock(&mut self, session: usize, owner: LockOwner, first: u64, last: u64) -> Outcome {
        let (inode, range) = (self.inode, LockRange::new(first, last).unwrap());
        self.run(session, Op::Unlock { inode, owner, range })
    }

    fn conflicting_lock(&self, session: usize, lock: FileLock) -> Option<FileLock> {
        let request = Query::GetLock { inode: self.inode, session: self.sessions[session], lock };
        match query(&self.shard.state, &Caller::ROOT, &request) {
            Ok(Answer::Lock(lock)) => lock,
            other => panic!("expected a lock or none, not {other:?}"),
        }
    }

    fn count(&self) -> usize {
        self.shard.state.locks.all().count()
    }
}

#[test]
fn a_lock_excludes_other_owners_and_sessions() {
    let mut file = File::new(2);
    let (one, other) = (owner(LockKind::Fcntl, 1), owner(LockKind::Fcntl, 2));
    assert_eq!(file.lock(0, lock(one, 5, 9, true)), DONE);
    assert_eq!(file.lock(0, lock(other, 9, 9, false)), Err(Refusal::Locked));
    assert_eq!(file.lock(1, lock(one, 0, 5, false)), Err(Refusal::Locked), "same owner, other session");
    assert_eq!(file.lock(1, lock(one, 0, 4, true)), DONE);
    assert_eq!(file.lock(1, lock(owner(LockKind::Flock, 1), 0, u64::MAX, true)), DONE, "another kind");
    assert_eq!(file.conflicting_lock(1, lock(one, 0, 20, true)), Some(lock(one, 5, 9, true)));
    assert_eq!(file.conflicting_lock(0, lock(one, 5, 20, true)), None);
    assert_eq!(file.unlock(0, one, 7, 7), DONE);
    assert_eq!(file.lock(1, lock(one, 7, 7, true)), DONE, "the unlock split the lock");
    assert_eq!(file.lock(0, lock(one, 0, 9, false)), Err(Refusal::Locked));
    let gone = InodeId::from_raw(file.inode.raw() + 1).unwrap();
    assert_eq!(file.run(0, Op::Lock { inode: gone, lock: lock(one, 0, 1, true) }), Err(Refusal::Stale));
    let directory = Op::Lock { inode: InodeId::ROOT, lock: lock(one, 0, 1, true) };
    assert_eq!(file.run(0, directory), Err(Refusal::IsDirectory));
}

#[test]
fn locks_are_released_with_their_session_or_file() {
    let mut file = File::new(3);
    let one = owner(LockKind::Fcntl, 1);
    for byte in 0..6 {
        assert_eq!(file.lock(byte as usize % 2, lock(one, 2 * byte, 2 * byte, true)), DONE);
    }
    let session = file.sessions[0];
    file.shard.apply(3, CommandKind::ExpireSessions { sessions: vec![session] });
    assert_eq!((check(&file.shard.state), file.count()), (Ok(()), 3));
    assert_eq!(file.lock(2, lock(one, 0, 1, true)), DONE, "the session's locks are released");
    let restored = restore(image(&file.shard.state)).unwrap();
    assert_eq!((restored.hash(), check(&restored)), (file.shard.state.hash(), Ok(())));
    let name = Name::new(&b"f"[..]).unwrap();
    assert_eq!(file.run(1, Op::Unlink { parent: InodeId::ROOT, name, expected: None }), DONE);
    assert_eq!(file.count(), 4, "the orphan may still be open");
    file.shard.collect();
    assert_eq!(file.count(), 0);
}

#[test]
fn a_closed_session_leaves_no_locks() {
    let mut file = File::new(2);
    assert_eq!(file.lock(1, lock(owner(LockKind::Flock, 1), 0, 9, true)), DONE);
    let session = file.sessions[1];
    file.shard.apply(3, CommandKind::CloseSession { session });
    assert_eq!(check(&file.shard.state), Ok(()));
    assert_eq!(file.count(), 0);
}

#[test]
fn a_session_gets_only_its_share_of_the_locks_of_a_file() {
    let mut file = File::new(2);
    let one = owner(LockKind::Fcntl, 1);
    // Bypass `Shard::run`: checking the whole state after each lock is too slow.
    let inode = file.inode;
    let end = 6 * FILE_LOCKS_MAX as u64;
    for first in (0..end).step_by(3) {
        file.shard.run_unchecked(2, Op::Lock { inode, lock: lock(one, first, first + 1, true) });
    }
    assert_eq!(file.count(), (2 * FILE_LOCKS_MAX * 8).div_ceil(9));
    assert_eq!(file.lock(0, lock(one, end, end, true)), Err(Refusal::TooManyLocks));
    assert_eq!(file.lock(0, lock(one, 3, 3, false)), Err(Refusal::TooManyLocks), "splits a lock");
    assert_eq!(file.lock(0, lock(one, 2, 2, true)), DONE, "merges two locks");
    assert_eq!(file.lock(1, lock(one, end, end, true)), DONE, "another session");
    assert_eq!(file.unlock(0, one, 0, u64::MAX), DONE);
    assert_eq!(file.count(), 1);
}

/// Maps (byte, session, owner) to whether the lock is exclusive.
type LockModel = BTreeMap<(u64, usize, LockOwner), bool>;

#[test]
fn random_locks_match_a_per_byte_model() {
    for seed in 0..30 {
        let mut rng = random::stream(seed, "locks", 0, 0);
        let (mut file, mut bytes) = (File::new(2), LockModel::new());
        for _ in 0..120 {
            let session = rng.below(2) as usize;
            let kind = *rng.pick(&[LockKind::Flock, LockKind::Fcntl]);
            let own = owner(kind, rng.between(1, 2));
            let first = rng.below(BYTES);
            let last = rng.between(first, BYTES - 1);
            if rng.chance(400_000) {
                assert_eq!(file.unlock(session, own, first, last), DONE);
                bytes.retain(|(byte, of, owner), _| {
                    (*of, *owner) != (session, own) || !(first..=last).contains(byte)
                });
                continue;
            }
            let exclusive = rng.chance(500_000);
            let conflicts = bytes.iter().any(|((byte, of, other), is_exclusive)| {
                let another = (*of, *other) != (session, own) && other.kind == kind;
                another && (first..=last).contains(byte) && (exclusive || *is_exclusive)
            });
            let wanted = lock(own, first, last, exclusive);
            assert_eq!(file.conflicting_lock(session, wanted).is_some(), conflicts);
            let outcome = file.lock(session, wanted);
            assert_eq!(outcome, if conflicts { Err(Refusal::Locked) } else { DONE }, "seed {seed}");
            if !conflicts {
                bytes.extend((first..=last).map(|byte| ((byte, session, own), exclusive)));
            }
        }
        let mut held = LockModel::new();
        for (_, session, lock) in file.shard.state.locks.all() {
            let of = file.sessions.iter().position(|one| *one == session).unwrap();
            let range = lock.held.range;
            held.extend(
                (range.first()..=range.last()).map(|byte| ((byte, of, lock.owner), lock.held.exclusive)),
            );
        }
        assert_eq!(held, bytes, "seed {seed}");
    }
}
