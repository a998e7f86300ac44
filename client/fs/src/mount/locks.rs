//! File locks: acquiring, releasing and testing them, and the table of locks held by this mount.
//!
//! A lock request runs to completion even if its caller is interrupted; otherwise a granted lock could never
//! be released. Requests of one owner for one file are serialized, so they cannot be reordered.
//!
//! Writes under a lock are committed before it is released or downgraded. A grant returns the file's current
//! attributes, so the new owner sees the previous owner's writes.

use super::sessions::MountSessions;
use super::{FsError, HandleId, Mount, attr, unexpected_reply};
use crate::file::{FileError, OpenFileSet};
use crate::{ClientError, Session};
use futures::channel::oneshot;
use mooseng_core::env::{Env, timeout};
use mooseng_core::id::{InodeId, SessionId, VolumeId};
use mooseng_core::namespace::{
    Answer, Attr, Caller, FILE_LOCKS_MAX, FileLock, HeldRange, LockKind, LockOwner, LockRange, Op, Query,
    Refusal, SESSION_LOCKS_MAX, held_in, set_range,
};
use mooseng_core::share::{Holders, Tenant};
use mooseng_core::sync::{Mutex, MutexGuard};
use mooseng_core::{plant, probe};
use mooseng_net::proto::metadata::TenantLimit;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

type Key = (InodeId, LockOwner);

/// One owner's locks on one file.
struct OwnerLocks {
    /// Serializes changes. Held until the reply arrives.
    serial: futures::lock::Mutex<()>,
    state: Mutex<LockState>,
    tenant: Tenant,
    /// The ranges of all owners on this mount.
    holders: Arc<Mutex<Holders>>,
}

#[derive(Default)]
struct LockState {
    ranges: Vec<HeldRange>,
    grant: Option<Grant>,
}

/// Locks end with their session, or with its lock epoch in their volume.
struct Grant {
    session: Session,
    volume: Option<VolumeId>,
    epoch: u64,
}

impl Grant {
    fn is_dropped(&self) -> bool {
        self.session.lock_epoch(self.volume) != self.epoch
    }
}

impl OwnerLocks {
    fn update(&self, range: LockRange, to: Option<HeldRange>) {
        let mut state = self.state.lock();
        let mut holders = self.holders.lock();
        holders.remove(self.tenant, state.ranges.len() as u64);
        state.ranges = set_range(&state.ranges, range, to);
        holders.add(self.tenant, state.ranges.len() as u64);
    }

    /// True if locks were lost and the owner has not released them yet.
    fn is_lost(&self) -> bool {
        let state = self.state.lock();
        !state.ranges.is_empty()
            && state.grant.as_ref().is_some_and(|grant| grant.session.is_lost() || grant.is_dropped())
    }
}

/// A lock or unlock request. `to` is the range's new state; `None` unlocks it.
#[derive(Clone, Copy)]
struct RangeChange {
    inode: InodeId,
    owner: LockOwner,
    range: LockRange,
    to: Option<HeldRange>,
    /// It pays for the locks of a new owner.
    tenant: Tenant,
}

impl RangeChange {
    fn unlock(inode: InodeId, owner: LockOwner, range: LockRange) -> Self {
        Self { inode, owner, range, to: None, tenant: Tenant::default() }
    }

    /// Is it an unlock, or a downgrade of an exclusive range in `before`?
    fn admits_others(&self, before: &[HeldRange]) -> bool {
        let was_exclusive = before.iter().any(|held| held.exclusive && held.range.overlaps(self.range));
        self.to.is_none_or(|to| was_exclusive && !to.exclusive)
    }

    fn op(&self) -> Op {
        let Self { inode, owner, range, to, .. } = *self;
        match to {
            Some(held) => Op::Lock { inode, lock: FileLock { owner, held: HeldRange { range, ..held } } },
            None => Op::Unlock { inode, owner, range },
        }
    }
}

/// The locks on this mount, by file and owner.
#[derive(Default)]
pub(super) struct OwnerTable(Mutex<BTreeMap<Key, Arc<OwnerLocks>>>);

impl OwnerTable {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Key, Arc<OwnerLocks>>> {
        self.0.lock()
    }

    pub(super) fn entries(&self) -> usize {
        self.lock().len()
    }

    /// Was a lock on this file lost, and has its owner not released it yet?
    pub(super) fn has_lost(&self, inode: InodeId) -> bool {
        let (table, first) = (self.lock(), LockOwner { kind: LockKind::Flock, number: 0 });
        let mut owners = table.range((inode, first)..).take_while(|((of, _), _)| *of == inode);
        owners.any(|(_, held)| held.is_lost())
    }

    /// A file with an exclusive lock that the volume has granted in this epoch or later, and has dropped.
    pub(super) fn lost_exclusive(&self, volume: VolumeId, epoch: u64) -> Option<InodeId> {
        let is_lost =
            |grant: &Grant| grant.volume == Some(volume) && grant.epoch >= epoch && grant.is_dropped();
        self.lock().iter().find_map(|(&(inode, _), held)| {
            let state = held.state.lock();
            let is_exclusive = state.ranges.iter().any(|held| held.exclusive);
            (is_exclusive && state.grant.as_ref().is_some_and(is_lost)).then_some(inode)
        })
    }

    /// For each exclusive lock of a session, a query for a conflicting lock of another owner.
    pub(super) fn takeover_queries(&self, session: SessionId) -> Vec<Query> {
        let mut queries = Vec::new();
        for (&(inode, owner), held) in self.lock().iter() {
            let state = held.state.lock();
            if state.grant.as_ref().is_some_and(|grant| grant.session.id() == session && !grant.is_dropped())
            {
                let exclusive = state.ranges.iter().filter(|held| held.exclusive);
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
pub(super) struct MountLocks {
    env: Env,
    sessions: Arc<MountSessions>,
    files: OpenFileSet,
    /// The last number assigned to a lock wait.
    wait_last: AtomicU64,
    holders: Arc<Mutex<Holders>>,
}

impl MountLocks {
    pub(super) fn new(env: &Env, sessions: Arc<MountSessions>, files: OpenFileSet) -> Arc<Self> {
        Arc::new(Self {
            env: env.clone(),
            sessions,
            files,
            wait_last: AtomicU64::new(0),
            holders: Arc::default(),
        })
    }

    /// Does the owner hold locks in this file, or is it about to?
    fn holds(&self, key: Key) -> bool {
        self.sessions.locks.lock().contains_key(&key)
    }

    fn is_lost(&self, inode: InodeId, owners: &BTreeSet<LockOwner>) -> bool {
        let table = self.sessions.locks.lock();
        owners.iter().filter_map(|owner| table.get(&(inode, *owner))).any(|held| held.is_lost())
    }

    fn enter(&self, key: Key, tenant: Tenant) -> Arc<OwnerLocks> {
        let new = || {
            Arc::new(OwnerLocks {
                serial: futures::lock::Mutex::new(()),
                state: Mutex::default(),
                tenant,
                holders: self.holders.clone(),
            })
        };
        self.sessions.locks.lock().entry(key).or_insert_with(new).clone()
    }

    /// May a tenant hold one more range in this file, and on this mount? The server knows only sessions.
    fn has_share(&self, inode: InodeId, tenant: Tenant) -> bool {
        let mut of_file = Holders::default();
        let first = LockOwner { kind: LockKind::Flock, number: 0 };
        for (_, held) in
            self.sessions.locks.lock().range((inode, first)..).take_while(|((of, _), _)| *of == inode)
        {
            of_file.add(held.tenant, held.state.lock().ranges.len() as u64);
        }
        let admits = |holders: &Holders, max: usize| {
            holders.left(tenant, (max as u64).saturating_sub(holders.total())) > 0
        };
        admits(&of_file, FILE_LOCKS_MAX) && admits(&self.holders.lock(), SESSION_LOCKS_MAX)
    }

    /// Forgets an owner that holds nothing any more.
    fn leave(&self, key: Key, held: Arc<OwnerLocks>) {
        let mut table = self.sessions.locks.lock();
        // The table and this task each hold one reference.
        if Arc::strong_count(&held) <= plant!("owner-forgotten-with-request-queued", 2, 3)
            && held.state.lock().ranges.is_empty()
        {
            table.remove(&key);
        }
    }

    /// Starts a change that completes even if the caller is cancelled. A lock granted after cancellation is
    /// released.
    fn change(
        self: &Arc<Self>,
        change: RangeChange,
    ) -> impl Future<Output = Result<Option<Attr>, FsError>> + use<> {
        let (result_sender, result) = oneshot::channel();
        let (ack_sender, ack) = oneshot::channel();
        let locks = self.clone();
        self.env.spawn("file lock", async move {
            let key = (change.inode, change.owner);
            let held = locks.enter(key, change.tenant);
            let serial = held.serial.lock().await;
            let before = held.state.lock().ranges.clone();
            if change.admits_others(&before) {
                locks.files.flush_for_next_owner(change.inode).await;
            }
            let grows = set_range(&before, change.range, change.to).len() > before.len();
            let done = loop {
                if grows && !locks.has_share(change.inode, held.tenant) {
                    locks.sessions.report_refusal(TenantLimit::Locks, Some(held.tenant.uid));
                    break Err(Refusal::TooManyLocks.into());
                }
                match locks.execute(&held, change).await {
                    // The owner had no lock to lose, and a lock that was granted has ended with the session.
                    Err(FsError::SessionLost) if before.is_empty() => {}
                    done => break done,
                }
            };
            let granted = done.is_ok() && change.to.is_some();
            let delivered = result_sender.send(done).is_ok() && ack.await.is_ok();
            if granted && !delivered {
                probe!("a lock is granted after its caller was cancelled");
                locks.undo(&held, change, &before).await;
            }
            drop(serial);
            locks.leave(key, held);
        });
        async move {
            let done = result.await;
            let _ = ack_sender.send(());
            done.unwrap_or_else(|_| Err(FileError::shutting_down().into()))
        }
    }

    async fn undo(&self, held: &OwnerLocks, change: RangeChange, before: &[HeldRange]) {
        for (range, to) in held_in(before, change.range) {
            let to = plant!("cancelled-upgrade-drops-held-lock", to, None);
            // A downgrade from exclusive to shared is never refused.
            let _ = self.execute(held, RangeChange { range, to, ..change }).await;
        }
    }

    /// Retries until a reply arrives or the session is lost.
    async fn execute(&self, held: &OwnerLocks, change: RangeChange) -> Result<Option<Attr>, FsError> {
        let RangeChange { range, to, .. } = change;
        if held.is_lost() {
            if to.is_some() {
                return Err(FsError::SessionLost);
            }
            return self.forget_lost(held, range).await;
        }
        if to.is_none() && !held.state.lock().ranges.iter().any(|held| held.range.overlaps(range)) {
            return Ok(None);
        }
        let _excluded = self.sessions.exclude(&change.op());
        let flushed = self.sessions.flush_before(&change.op()).await;
        // An unlock must take effect in any case.
        if to.is_some() {
            flushed?;
        }
        let session = self.sessions.current().await?;
        let volume = change.inode.volume();
        let grant = Grant { epoch: session.lock_epoch(volume), session, volume };
        let outcome = loop {
            match grant.session.begin(&change.op()).await {
                // A new grant must not hide the loss of the owner's other ranges.
                Ok(_) if held.is_lost() || grant.is_dropped() => break Err(ClientError::SessionLost),
                Ok(request) => break request.without_limit().execute(&change.op()).await,
                Err(ClientError::NotReached { .. }) => {}
                Err(error) => break Err(error),
            }
        };
        let outcome = if grant.is_dropped() { Err(ClientError::SessionLost) } else { outcome };
        let answer = match outcome {
            Ok(answered) => answered.outcome,
            Err(ClientError::SessionLost) if to.is_none() => return self.forget_lost(held, range).await,
            Err(error) => return Err(error.into()),
        };
        // The locks of a file that is gone are gone as well.
        if answer.is_ok() || answer == Err(Refusal::Stale) {
            held.update(range, to.filter(|_| answer.is_ok()));
            held.state.lock().grant = Some(grant);
        }
        match answer? {
            Answer::Done => Ok(None),
            other => attr(other).map(Some),
        }
    }

    /// Unlocks a range that was lost with a session. The next session first checks whether another client has
    /// taken it over.
    async fn forget_lost(&self, held: &OwnerLocks, range: LockRange) -> Result<Option<Attr>, FsError> {
        let _ = self.sessions.current().await;
        held.update(range, None);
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

/// The owners that took locks through a handle. Their remaining locks are released with the handle.
#[derive(Default)]
pub(super) struct Lockers {
    /// Fast path for reads and writes: usually there are no owners.
    any: AtomicBool,
    owners: Mutex<BTreeSet<LockOwner>>,
}

impl Lockers {
    fn add(&self, owner: LockOwner) {
        self.owners.lock().insert(owner);
        self.any.store(true, Ordering::Relaxed);
    }
}

impl Mount {
    /// Locks a range of an open file. On a conflict, blocks without a timeout if `waits` is set, and
    /// otherwise fails with [`Refusal::Locked`]. Returns false if the caller's cached pages may be stale.
    pub async fn lock(&self, handle: HandleId, lock: FileLock, waits: bool) -> Result<bool, FsError> {
        let file = self.files.get(handle)?;
        let (inode, owner) = (file.open.inode(), lock.owner);
        let change = RangeChange {
            inode,
            owner,
            range: lock.held.range,
            to: Some(lock.held),
            tenant: self.files.tenant(handle),
        };
        file.lockers.add(owner);
        let number = self.locks.wait_last.fetch_add(1, Ordering::Relaxed) + 1;
        let attr = loop {
            let locked = self.with_timeout(waits, self.locks.change(change)).await;
            if locked != Err(FsError::Refused(Refusal::Locked)) {
                break locked?;
            }
            // flock(2) releases the old lock before taking the new one. Otherwise two owners upgrading a
            // shared lock would deadlock.
            if owner.kind == LockKind::Flock && self.locks.holds((inode, owner)) {
                let unlock = RangeChange { range: LockRange::ALL, to: None, ..change };
                self.with_timeout(waits, self.locks.change(unlock)).await?;
            }
            if !waits {
                return Err(FsError::Refused(Refusal::Locked));
            }
            self.locks.wait(number, inode, &lock).await?;
        };
        let Some(attr) = attr else { return Ok(false) };
        file.open.update((&attr).into());
        Ok(self.sessions.pages().opened(inode, attr.version))
    }

    async fn with_timeout<T>(
        &self,
        waits: bool,
        work: impl Future<Output = Result<T, FsError>>,
    ) -> Result<T, FsError> {
        if waits {
            return work.await;
        }
        let timed_out = || FsError::TimedOut { last: "no reply to a file lock request".to_owned() };
        timeout(&self.env, self.operation_timeout(), work).await.unwrap_or_else(|_| Err(timed_out()))
    }

    /// Commits earlier writes, then releases the owner's locks in the range.
    pub async fn unlock(&self, handle: HandleId, owner: LockOwner, range: LockRange) -> Result<(), FsError> {
        let file = self.files.get(handle)?;
        self.unlock_inode(file.open.inode(), owner, range).await
    }

    async fn unlock_inode(&self, inode: InodeId, owner: LockOwner, range: LockRange) -> Result<(), FsError> {
        if !self.locks.holds((inode, owner)) {
            return Ok(());
        }
        self.await_unlock(self.locks.change(RangeChange::unlock(inode, owner, range))).await
    }

    /// Waits for an unlock in flight.
    async fn await_unlock(
        &self,
        unlock: impl Future<Output = Result<Option<Attr>, FsError>>,
    ) -> Result<(), FsError> {
        match self.with_timeout(false, unlock).await {
            Ok(_) | Err(FsError::Refused(Refusal::Stale)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// The first conflicting lock of another owner (F_GETLK).
    pub async fn conflicting_lock(
        &self,
        handle: HandleId,
        lock: FileLock,
    ) -> Result<Option<FileLock>, FsError> {
        let inode = self.files.get(handle)?.open.inode();
        let session = self.sessions.current().await?.id();
        match self.sessions.query(&Caller::ROOT, &Query::GetLock { inode, session, lock }).await? {
            Answer::Lock(found) => Ok(found),
            other => Err(unexpected_reply(&other)),
        }
    }

    /// Handles close(2): commits written data and releases all of the process's fcntl locks on the file,
    /// whichever descriptor took them.
    pub async fn close_descriptor(&self, handle: HandleId, process: u64) -> Result<(), FsError> {
        let file = self.files.get(handle)?;
        let (inode, owner) = (file.open.inode(), LockOwner { kind: LockKind::Fcntl, number: process });
        // The kernel may release this handle much later, when the process holds new locks through another one.
        file.lockers.owners.lock().remove(&owner);
        let holds = self.locks.holds((inode, owner));
        // The unlock starts first, and flushes by itself: this call is dropped soon if the process is killed.
        let unlock = holds.then(|| self.locks.change(RangeChange::unlock(inode, owner, LockRange::ALL)));
        let flushed = self.flush(handle).await;
        if let Some(unlock) = unlock {
            self.await_unlock(unlock).await?;
        }
        flushed
    }

    /// Releases the remaining locks taken through a handle, such as flock(2) locks, after its last close.
    pub(super) async fn unlock_all(&self, inode: InodeId, lockers: &Lockers) {
        let owners = std::mem::take(&mut *lockers.owners.lock());
        for owner in owners {
            // After a timeout the unlock continues in the background.
            let _ = self.unlock_inode(inode, owner, LockRange::ALL).await;
        }
    }

    /// Fails if locks taken through this handle were lost with their session, because other clients may have
    /// changed the file. The handle is unusable until the owner releases them.
    pub(super) fn check_locks(&self, inode: InodeId, lockers: &Lockers) -> Result<(), FsError> {
        if !lockers.any.load(Ordering::Relaxed) || !self.locks.is_lost(inode, &lockers.owners.lock()) {
            return Ok(());
        }
        probe!("a file is used whose locks were lost");
        Err(FsError::SessionLost)
    }
}
