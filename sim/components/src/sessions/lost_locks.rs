//! A mount loses its session, twice, with random locks and a call in flight. A second mount may take the locks over.
//! Exactly those calls must fail that the manual names: on a file whose lock was lost, and on fenced files.
//! After a third loss, a file must get a lease although its change has outlasted the session.

use super::cluster::{Cluster, LEASE, LIFETIME, READ_WRITE, ROOT, SharedMount, needed};
use super::replies::RECORDS_MAX;
use super::support::{Draw, collide, mkdir, name, same};
use crate::{Checked, Trial};
use futures::FutureExt;
use mooseng_client::mount::{FsError, HandleId, NewFile, Reserve, WriteMode};
use mooseng_core::env::timeout;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::limit;
use mooseng_core::namespace::{AttrChange, FileLock, LockKind, LockOwner, LockRange, Refusal};
use mooseng_core::random::Rng;
use mooseng_sim_machine::Fault;

#[derive(Clone, Copy, PartialEq, Debug)]
enum Use {
    Read,
    CopyFrom,
    Write,
    CopyTo,
    Truncate,
    Punch,
    Mkdir,
}

const CHANGES: [Use; 4] = [Use::Write, Use::CopyTo, Use::Truncate, Use::Punch];

#[derive(Clone)]
struct File {
    mount: SharedMount,
    inode: InodeId,
    handle: HandleId,
}

impl File {
    async fn open(mount: SharedMount, number: usize) -> Checked<Self> {
        let (attr, handle) =
            needed(mount.create(ROOT, NewFile::plain(InodeId::ROOT, name(number)), READ_WRITE).await)?;
        Ok(Self { mount, inode: attr.inode, handle })
    }

    /// Opens a file that has contents.
    async fn written(mount: SharedMount, number: usize) -> Checked<Self> {
        let file = Self::open(mount, number).await?;
        needed(file.try_to(Use::Write, &file).await).map(|()| file)
    }

    /// Inline data are not shared between slots. The kernel then reads and writes them.
    async fn copy_to(&self, target: &Self) -> Result<(), FsError> {
        match self.mount.copy_range(ROOT, (self.handle, 0), (target.handle, 0), 9).await {
            Err(FsError::Refused(Refusal::Unsupported)) => {
                self.mount.read(self.handle, 0, 9).await?;
                self.mount.write(target.handle, 0, &[1; 9], WriteMode::default()).await?;
                self.mount.fsync(target.handle).await
            }
            result => result.map(drop),
        }
    }

    async fn try_to(&self, what: Use, other: &Self) -> Result<(), FsError> {
        let (mount, handle, size) =
            (&self.mount, self.handle, AttrChange { size: Some(12), ..AttrChange::default() });
        match what {
            Use::Read => return mount.read(handle, 0, 16).await.map(drop),
            Use::Mkdir => {
                return mount.change(ROOT, &mkdir(InodeId::ROOT, self.inode.raw() as usize)).await.map(drop);
            }
            Use::CopyFrom => self.copy_to(other).await?,
            Use::Write => _ = mount.write(handle, 0, &[1; 16], WriteMode::default()).await?,
            Use::CopyTo => other.copy_to(self).await?,
            Use::Truncate => _ = mount.setattr(ROOT, self.inode, Some(handle), size).await?,
            Use::Punch => mount.reserve(ROOT, handle, 0, 1, Reserve::Punch).await?,
        }
        mount.fsync(handle).await
    }

    async fn expect(&self, what: Use, other: &Self, fails: bool) -> Checked {
        let result = self.try_to(what, other).await;
        same(("fails", what, self.inode, &result), result.is_err(), fails)
    }
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    let mut cluster = Cluster::start(trial, 1)?;
    let mounts = cluster.mount()?;
    [0, 10].into_iter().try_for_each(|first_name| lose_session(&mut cluster, &mounts, first_name))?;
    outlast_session(&mut cluster, &mounts[0])
}

/// The first mount's session. The rival keeps the second one.
fn current_session(cluster: &Cluster<'_>) -> Checked<SessionId> {
    Ok(cluster
        .states
        .find(|state| state.sessions.ids().find(|session| session.0 != 2))
        .ok_or("no session")?)
}

/// Suspends a change, as a long back-off does, until another call has replaced its session.
fn outlast_session(cluster: &mut Cluster<'_>, mount: &SharedMount) -> Checked {
    let File { mount, inode, handle } = cluster.run(0, File::open(mount.clone(), 20))?;
    let changer = mount.clone();
    let chmod = AttrChange { mode: Some(0o600), ..AttrChange::default() };
    let mut change = async move { changer.setattr(ROOT, inode, None, chmod).await }.boxed();
    let change = cluster.run(0, async move {
        same("the change is in flight", change.as_mut().now_or_never().is_none(), true)?;
        Ok(change)
    })?;
    let session = current_session(cluster)?;
    cluster.evict(session);
    cluster.trial.sim.run_for(LEASE * 2);
    let env = cluster.trial.sim.env(cluster.clients[0]);
    cluster.run(0, async move {
        needed(mount.getattr(ROOT, InodeId::ROOT).await)?;
        // It fails if the leader has forgotten its reply.
        let _ = change.await;
        let leased = timeout(&env, LIFETIME * 2, mount.wait_for_lease(handle)).await;
        same("the file gets a lease again", matches!(leased, Ok(Ok(()))), true)
    })
}

/// Tries a few locks. Returns those that were granted.
fn take_locks(cluster: &mut Cluster<'_>, at: usize, file: &File) -> Checked<Vec<FileLock>> {
    let mut locks = Vec::new();
    for number in 0..cluster.trial.rng.below(4) {
        let kind = *cluster.trial.rng.pick(&[LockKind::Flock, LockKind::Fcntl]);
        let (lock, File { mount, handle, .. }) =
            (cluster.trial.rng.file_lock(LockOwner { kind, number }), file.clone());
        let is_free = !locks.iter().any(|held| collide(held, &lock));
        cluster.run(at, async move {
            same(
                "F_GETLK finds nothing",
                needed(mount.conflicting_lock(handle, lock).await)?.is_none(),
                is_free,
            )?;
            same("is granted", mount.lock(handle, lock, false).await.is_ok(), is_free)
        })?;
        locks.extend(is_free.then_some(lock));
    }
    Ok(locks)
}

fn lose_session(cluster: &mut Cluster<'_>, [mount, rival]: &[SharedMount; 2], first_name: usize) -> Checked {
    let locked = cluster.run(0, File::written(mount.clone(), first_name))?;
    let guarded = cluster.run(0, File::written(mount.clone(), first_name + 1))?;
    let locks = take_locks(cluster, 0, &locked)?;
    let session = current_session(cluster)?;
    let rng = &mut cluster.trial.rng;
    // An applied change succeeds only if the leader remembers the replies of expired sessions.
    let calls = [Use::Read, Use::Write, if limit!(RECORDS_MAX, 1) > 1 { Use::Mkdir } else { Use::Read }];
    let (is_evicted, in_flight, buffers) = (rng.one_in(4), *rng.pick(&calls), rng.one_in(2));
    let (change, uses) =
        (*rng.pick(&CHANGES), rng.subset([Use::Read, Use::CopyFrom].into_iter().chain(CHANGES)));
    let (unlocks_early, is_lost) = (rng.one_in(4), !locks.is_empty());
    let (file, mut is_fenced) = (locked.clone(), locks.iter().any(|lock| lock.held.exclusive));
    let (task, returned) =
        async move { file.expect(in_flight, &file, is_lost && in_flight != Use::Mkdir).await }
            .remote_handle();
    cluster
        .trial
        .log
        .step(|| format!("{locks:?}, evicted {is_evicted}, {in_flight:?}, unlocks early {unlocks_early}"));
    let File { mount: writer, handle, .. } = guarded.clone();
    let buffers = buffers && !is_evicted && writer.is_delegated(handle);
    if buffers {
        cluster.run(0, async move { needed(writer.write(handle, 10, &[2], WriteMode::default()).await) })?;
    }
    if is_evicted {
        cluster.evict(session);
        cluster.trial.sim.run_for(LEASE * 2);
        cluster.trial.sim.spawn(cluster.clients[0], "call", task);
    } else {
        isolate(cluster, session, in_flight, task)?;
        let taken = cluster
            .run(1, File::open(rival.clone(), first_name))
            .and_then(|file| take_locks(cluster, 1, &file))?;
        is_fenced =
            locks.iter().any(|lock| lock.held.exclusive && taken.iter().any(|other| collide(lock, other)));
        cluster.trial.sim.run_until(cluster.calm_at + LEASE * 2);
    }
    let mount = mount.clone();
    cluster.run(0, async move {
        returned.await?;
        if !unlocks_early {
            let fresh = File::written(mount.clone(), first_name + 2).await?;
            for what in uses {
                locked.expect(what, &fresh, is_lost).await?;
            }
        }
        for lock in locks {
            same("locking again", mount.lock(locked.handle, lock, true).await, Err(FsError::SessionLost))?;
            needed(mount.unlock(locked.handle, lock.owner, LockRange::ALL).await)?;
        }
        locked.expect(Use::Read, &locked, false).await?;
        guarded.expect(change, &locked, is_fenced).await?;
        // A fence ends with the last close, which may report the failed change once more.
        let _ = mount.release(guarded.handle).await;
        let file = File::open(mount, first_name + 1).await?;
        let bytes = needed(file.mount.read(file.handle, 10, 1).await)?;
        same(
            "the buffered write is stored",
            bytes[..] == [2],
            buffers && !is_fenced && change != Use::Write,
        )?;
        file.expect(change, &locked, false).await
    })
}

/// Cuts the first mount off around the start of a call, until its session has expired.
fn isolate(
    cluster: &mut Cluster<'_>,
    session: SessionId,
    in_flight: Use,
    task: impl Future<Output = ()> + Send + 'static,
) -> Checked {
    let isolate =
        Fault::Isolate { node: "client-1".into(), for_ms: Some((LIFETIME + LEASE).as_millis() as u64) };
    if in_flight != Use::Mkdir {
        // Without a lease, reads and writes wait for the leader.
        cluster.inject(&isolate);
        cluster.trial.sim.run_for(LEASE);
    }
    cluster.trial.sim.spawn(cluster.clients[0], "call", task);
    cluster.pause();
    cluster.inject(&isolate);
    cluster.wait_for(LEASE, |states| same("has a session", states.has_session(session), false))
}
