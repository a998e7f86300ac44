//! File locks: taking, releasing and testing them, and what this mount knows of those it holds.
//!
//! A change of locks that was asked for is followed to its answer, also if its caller is interrupted
//! meanwhile: nobody else could release a lock that was granted to nobody. Changes of one owner in one file go
//! one after the other, so none of them can arrive behind a later one.
//!
//! What was written under a lock is committed before the lock is released. Who takes a lock is told what the
//! file is like at that time, so that it sees what the last owner has written.

use super::service::Service;
use super::sessions::Sessions;
use super::{FsError, Handle, Mount, attr, surprise};
use crate::file::{FileError, Files};
use crate::{ClientError, Session};
use futures::channel::oneshot;
use mooseng_core::env::{Env, timeout};
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{
    Answer, Attr, Caller, FileLock, HeldRange, LockKind, LockOwner, LockRange, Op, Query, Refusal, held_in,
    set_range,
};
use mooseng_core::{plant, probe};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

type Key = (InodeId, LockOwner);

/// What one owner has locked in one file.
struct Held<E: Env> {
    /// Whoever changes something has it until the change is answered.
    turn: futures::lock::Mutex<()>,
    known: Mutex<Known<E>>,
}

struct Known<E: Env> {
    ranges: Vec<HeldRange>,
    /// The session that holds them: when it is lost, so are they.
    session: Option<Session<E>>,
}

impl<E: Env> Held<E> {
    fn known(&self) -> MutexGuard<'_, Known<E>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn learn(&self, range: LockRange, to: Option<HeldRange>) {
        let mut known = self.known();
        known.ranges = set_range(&known.ranges, range, to);
    }

    /// Were locks lost with their session, and does the owner not know yet?
    fn is_lost(&self) -> bool {
        let known = self.known();
        !known.ranges.is_empty() && known.session.as_ref().is_some_and(Session::is_lost)
    }
}

/// A wanted change: `to` is how the range is to be locked, `None` not at all.
#[derive(Clone, Copy)]
struct Change {
    inode: InodeId,
    owner: LockOwner,
    range: LockRange,
    to: Option<HeldRange>,
}

impl Change {
    fn op(&self) -> Op {
        let Self { inode, owner, range, to } = *self;
        match to {
            Some(held) => Op::Lock { inode, lock: FileLock { owner, held: HeldRange { range, ..held } } },
            None => Op::Unlock { inode, owner, range },
        }
    }
}

/// What each owner on this mount has locked.
pub(super) struct LockTable<E: Env>(Mutex<BTreeMap<Key, Arc<Held<E>>>>);

impl<E: Env> Default for LockTable<E> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<E: Env> LockTable<E> {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Arc<Held<E>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Was a lock on this file lost, and has its owner not released it yet?
    pub(super) fn has_lost(&self, inode: InodeId) -> bool {
        let (table, first) = (self.lock(), LockOwner { kind: LockKind::Flock, number: 0 });
        let mut owners = table.range((inode, first)..).take_while(|((of, _), _)| *of == inode);
        owners.any(|(_, held)| held.is_lost())
    }

    /// For each exclusive lock of a session, the query for another owner's lock in its place.
    pub(super) fn takeover_queries(&self, session: SessionId) -> Vec<Query> {
        let mut queries = Vec::new();
        for (&(inode, owner), held) in self.lock().iter() {
            let known = held.known();
            if known.session.as_ref().is_some_and(|holder| holder.id() == session) {
                let exclusive = known.ranges.iter().filter(|held| held.exclusive);
                queries.extend(exclusive.map(|&held| Query::GetLock {
                    inode,
                    session,
                    lock: FileLock { owner, held },
                }));
            }
        }
        queries
    }
}

/// The locks of a mount.
pub(super) struct Locks<E: Env> {
    env: E,
    sessions: Arc<Sessions<E>>,
    files: Files<E, Service<E>>,
    /// Tells waits apart.
    wait_last: AtomicU64,
}

impl<E: Env> Locks<E> {
    pub(super) fn new(env: &E, sessions: Arc<Sessions<E>>, files: Files<E, Service<E>>) -> Arc<Self> {
        Arc::new(Self { env: env.clone(), sessions, files, wait_last: AtomicU64::new(0) })
    }

    fn table(&self) -> MutexGuard<'_, BTreeMap<Key, Arc<Held<E>>>> {
        self.sessions.locks.lock()
    }

    /// Does the owner hold locks in this file, or is it about to?
    fn holds(&self, key: Key) -> bool {
        self.table().contains_key(&key)
    }

    fn is_lost(&self, inode: InodeId, owners: &BTreeSet<LockOwner>) -> bool {
        let table = self.table();
        owners.iter().filter_map(|owner| table.get(&(inode, *owner))).any(|held| held.is_lost())
    }

    fn enter(&self, key: Key) -> Arc<Held<E>> {
        let new = || {
            let known = Mutex::new(Known { ranges: Vec::new(), session: None });
            Arc::new(Held { turn: futures::lock::Mutex::new(()), known })
        };
        self.table().entry(key).or_insert_with(new).clone()
    }

    /// Forgets an owner that holds nothing any more.
    fn leave(&self, key: Key, held: Arc<Held<E>>) {
        let mut table = self.table();
        // The table has one, this task has the other.
        if Arc::strong_count(&held) <= 2 && held.known().ranges.is_empty() {
            table.remove(&key);
        }
    }

    /// Starts a change, which is carried out to its end whatever becomes of the caller. A lock that is granted when
    /// the caller is gone is given back.
    fn change(
        self: &Arc<Self>,
        change: Change,
    ) -> impl Future<Output = Result<Option<Attr>, FsError>> + use<E> {
        let (tell, told) = oneshot::channel();
        let (take, taken) = oneshot::channel();
        let locks = self.clone();
        self.env.spawn("file lock", async move {
            let key = (change.inode, change.owner);
            let held = locks.enter(key);
            let turn = held.turn.lock().await;
            if change.to.is_none() {
                // Its next owner reads what was written under it.
                locks.files.flush(change.inode).await;
            }
            let before = held.known().ranges.clone();
            let done = loop {
                match locks.carry_out(&held, change).await {
                    // The owner had no lock to lose, and a lock that was granted has ended with the session.
                    Err(FsError::SessionLost) if before.is_empty() => {}
                    done => break done,
                }
            };
            let granted = done.is_ok() && change.to.is_some();
            let heard = tell.send(done).is_ok() && taken.await.is_ok();
            if granted && !heard {
                probe!("a lock is granted when nobody waits for it any more");
                plant!("cancelled-wait-keeps-lock", locks.undo(&held, change, &before).await, ());
            }
            drop(turn);
            locks.leave(key, held);
        });
        async move {
            let done = told.await;
            let _ = take.send(());
            done.unwrap_or_else(|_| Err(FileError::shutting_down().into()))
        }
    }

    async fn undo(&self, held: &Held<E>, change: Change, before: &[HeldRange]) {
        for (range, to) in held_in(before, change.range) {
            // To share again what is locked alone is never refused.
            let _ = self.carry_out(held, Change { range, to, ..change }).await;
        }
    }

    /// Asks until there is an answer, or the session is lost.
    async fn carry_out(&self, held: &Held<E>, change: Change) -> Result<Option<Attr>, FsError> {
        let Change { range, to, .. } = change;
        if held.is_lost() {
            if to.is_some() {
                return Err(FsError::SessionLost);
            }
            return self.forget_lost(held, range).await;
        }
        if to.is_none() && !held.known().ranges.iter().any(|held| held.range.overlaps(range)) {
            return Ok(None);
        }
        let session = self.sessions.current().await?;
        let outcome = loop {
            match session.begin().await {
                Ok(request) => break request.without_limit().carry_out(&change.op()).await,
                Err(ClientError::NotReached { .. }) => {}
                Err(error) => break Err(error),
            }
        };
        let answer = match outcome {
            Ok(answered) => answered.outcome,
            Err(ClientError::SessionLost) if to.is_none() => return self.forget_lost(held, range).await,
            Err(error) => return Err(error.into()),
        };
        // The locks of a file that is gone are gone as well.
        if answer.is_ok() || answer == Err(Refusal::Stale) {
            held.learn(range, to.filter(|_| answer.is_ok()));
            held.known().session = Some(session);
        }
        match answer? {
            Answer::Done => Ok(None),
            other => attr(other).map(Some),
        }
    }

    /// Unlocks what was lost with a session. The next session first checks whether another client has taken it over.
    async fn forget_lost(&self, held: &Held<E>, range: LockRange) -> Result<Option<Attr>, FsError> {
        let _ = self.sessions.current().await;
        held.learn(range, None);
        Ok(None)
    }

    /// Waits until the lock is free, or its session is lost.
    async fn wait(&self, number: u64, inode: InodeId, lock: &FileLock) -> Result<(), FsError> {
        match self.sessions.current().await?.wait_for_lock(number, inode, lock).await {
            Ok(outcome) => Ok(outcome.map(drop)?),
            Err(ClientError::SessionLost) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Who has taken locks through an open file: those that are left go with it.
#[derive(Default)]
pub(super) struct Lockers {
    /// Mostly there are none, and reads and writes look at nothing else.
    any: AtomicBool,
    owners: Mutex<BTreeSet<LockOwner>>,
}

impl Lockers {
    fn owners(&self) -> MutexGuard<'_, BTreeSet<LockOwner>> {
        self.owners.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn add(&self, owner: LockOwner) {
        self.owners().insert(owner);
        self.any.store(true, Ordering::Relaxed);
    }
}

impl<E: Env> Mount<E> {
    /// Locks bytes of an open file. `waits`: until they are free, without a time limit; else a lock that is held
    /// by another owner is refused as [`Refusal::Locked`]. False: what the caller has cached of the file's bytes
    /// may be older than the lock.
    pub async fn lock(&self, handle: Handle, lock: FileLock, waits: bool) -> Result<bool, FsError> {
        let file = self.files.get(handle)?;
        let (inode, owner) = (file.open.inode(), lock.owner);
        let change = Change { inode, owner, range: lock.held.range, to: Some(lock.held) };
        file.lockers.add(owner);
        let number = self.locks.wait_last.fetch_add(1, Ordering::Relaxed) + 1;
        let attr = loop {
            let locked = self.in_time(waits, self.locks.change(change)).await;
            if locked != Err(FsError::Refused(Refusal::Locked)) {
                break locked?;
            }
            // flock(2) gives the old lock up before it takes the new one: two owners who share a lock, and both
            // want to have it alone, would wait for each other.
            if owner.kind == LockKind::Flock && self.locks.holds((inode, owner)) {
                let unlock = Change { range: LockRange::ALL, to: None, ..change };
                self.in_time(waits, self.locks.change(unlock)).await?;
            }
            if !waits {
                return Err(FsError::Refused(Refusal::Locked));
            }
            self.locks.wait(number, inode, &lock).await?;
        };
        let Some(attr) = attr else { return Ok(false) };
        file.open.learn((&attr).into());
        Ok(self.sessions.pages().opened(inode, attr.version))
    }

    async fn in_time<T>(
        &self,
        waits: bool,
        work: impl Future<Output = Result<T, FsError>>,
    ) -> Result<T, FsError> {
        if waits {
            return work.await;
        }
        let late = || FsError::TimedOut { last: "nobody answered for a file lock".to_owned() };
        timeout(&self.env, self.operation_timeout, work).await.unwrap_or_else(|_| Err(late()))
    }

    /// Releases what an owner has locked of these bytes; what was written before is committed first.
    pub async fn unlock(&self, handle: Handle, owner: LockOwner, range: LockRange) -> Result<(), FsError> {
        let file = self.files.get(handle)?;
        self.unlock_inode(file.open.inode(), owner, range).await
    }

    async fn unlock_inode(&self, inode: InodeId, owner: LockOwner, range: LockRange) -> Result<(), FsError> {
        if !self.locks.holds((inode, owner)) {
            return Ok(());
        }
        self.unlocked(self.locks.change(Change { inode, owner, range, to: None })).await
    }

    /// Waits for the answer to an unlock that was started.
    async fn unlocked(
        &self,
        unlock: impl Future<Output = Result<Option<Attr>, FsError>>,
    ) -> Result<(), FsError> {
        match self.in_time(false, unlock).await {
            Ok(_) | Err(FsError::Refused(Refusal::Stale)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// The kind of the locks that this owner has taken through this file before, if it is known.
    pub fn lock_kind(&self, handle: Handle, number: u64) -> Option<LockKind> {
        let file = self.files.get(handle).ok()?;
        let owners = file.lockers.owners();
        owners.iter().find(|owner| owner.number == number).map(|owner| owner.kind)
    }

    /// The first lock of another owner that stands in the way of this one (F_GETLK).
    pub async fn lock_in_the_way(&self, handle: Handle, lock: FileLock) -> Result<Option<FileLock>, FsError> {
        let inode = self.files.get(handle)?.open.inode();
        let session = self.sessions.current().await?.id();
        match self.sessions.ask(&Caller::ROOT, &Query::GetLock { inode, session, lock }).await? {
            Answer::Lock(found) => Ok(found),
            other => Err(surprise(&other)),
        }
    }

    /// A process closes a descriptor of the file: what was written is committed, and all fcntl locks that the
    /// process has on the file are released, through whichever descriptor it took them.
    pub async fn close_descriptor(&self, handle: Handle, process: u64) -> Result<(), FsError> {
        let file = self.files.get(handle)?;
        let (inode, owner) = (file.open.inode(), LockOwner { kind: LockKind::Fcntl, number: process });
        // The kernel may release this handle much later, when the process holds new locks through another one.
        plant!("late-release-drops-new-lock", file.lockers.owners().remove(&owner), false);
        let holds = plant!("close-keeps-fcntl-lock", self.locks.holds((inode, owner)), false);
        // The unlock starts first, and flushes by itself: this call is dropped soon if the process is killed.
        let unlock = Change { inode, owner, range: LockRange::ALL, to: None };
        let unlock = holds.then(|| self.locks.change(unlock));
        let flushed = self.flush(handle).await;
        if let Some(unlock) = unlock {
            self.unlocked(unlock).await?;
        }
        flushed
    }

    /// The file is closed everywhere on this mount: releases the locks that were taken through it and are left,
    /// as those of flock(2) are.
    pub(super) async fn unlock_all(&self, inode: InodeId, lockers: &Lockers) {
        let owners = std::mem::take(&mut *lockers.owners());
        for owner in owners {
            // If it does not arrive in time it goes on by itself.
            let _ = self.unlock_inode(inode, owner, LockRange::ALL).await;
        }
    }

    /// Locks that were taken through this file were lost with their session: others may have changed it since.
    /// It is of no use before its owner has released them.
    pub(super) fn check_locks(&self, inode: InodeId, lockers: &Lockers) -> Result<(), FsError> {
        if !lockers.any.load(Ordering::Relaxed) || !self.locks.is_lost(inode, &lockers.owners()) {
            return Ok(());
        }
        probe!("a file is used whose locks were lost");
        Err(FsError::SessionLost)
    }
}
