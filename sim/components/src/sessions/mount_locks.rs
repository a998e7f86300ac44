//! Owners on two mounts lock, unlock and close one file concurrently, and some calls are interrupted. After each round,
//! every owner holds what its last calls asked for, and waits only for a lock that another owner holds.

use super::cluster::{Cluster, READ_WRITE, ROOT, SharedMount, States, needed};
use super::support::{Draw, LOCKED_BYTES, collide, covers, name, same};
use crate::{Checked, Trial, ensure};
use futures::future::{AbortHandle, abortable};
use mooseng_client::mount::{FsError, HandleId, NewFile};
use mooseng_core::env::timeout;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{FileLock, LockKind, LockOwner, LockRange, Refusal};
use mooseng_core::random::Rng;
use mooseng_core::time::Instant;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// A turn that its waiter does not take lasts 1 s, and a new leader may wait for a lease.
const RECOVERY: Duration = Duration::from_secs(6);

#[derive(Clone, Copy, PartialEq, Debug)]
enum Verb {
    TryLock,
    Lock,
    Unlock,
    Close,
}

/// The time and result of a call that has returned.
type Returned = (Instant, Result<(), FsError>);

#[derive(Debug)]
struct Call {
    verb: Verb,
    lock: FileLock,
    began: Instant,
    returned: OnceLock<Returned>,
}

impl Call {
    /// When the call has certainly set the lock on its range, and to which mode. An interrupted unlock continues.
    fn effect(&self) -> Option<(Instant, Option<bool>)> {
        match (self.verb, self.returned.get()) {
            (Verb::Unlock | Verb::Close, returned) => {
                Some((returned.map_or(Instant::MAX, |(at, _)| *at), None))
            }
            (_, Some((at, Ok(())))) => Some((*at, Some(self.lock.held.exclusive))),
            // flock(2) gives up the old lock first.
            (_, Some((at, Err(_)))) if self.lock.owner.kind == LockKind::Flock => Some((*at, None)),
            _ => None,
        }
    }
}

pub(super) fn play(trial: &mut Trial) -> Checked {
    let mut cluster = Cluster::start(trial, 1)?;
    let (mounts, mut owners) = (cluster.mount()?, Vec::new());
    let kind = *cluster.trial.rng.pick(&[LockKind::Flock, LockKind::Fcntl, LockKind::Fcntl]);
    for number in 0..cluster.trial.rng.between(2, 4) {
        let (at, mount) = (number as usize % 2, mounts[number as usize % 2].clone());
        let open = async move {
            needed(mount.create(ROOT, NewFile::plain(InodeId::ROOT, name(0)), READ_WRITE).await)
        };
        owners.push((at, cluster.run(at, open)?.1, LockOwner { kind, number }));
    }
    for _ in 0..8 {
        let (before, mut calls, mut aborts) = (held(&cluster.states), Vec::new(), Vec::new());
        for _ in 0..cluster.trial.rng.between(1, 10) {
            if cluster.trial.rng.one_in(40) && cluster.calm_at < cluster.trial.sim.now() {
                cluster.disturb(1_000);
            }
            let owner = *cluster.trial.rng.pick(&owners);
            let (call, abort) = start(&mut cluster, mounts[owner.0].clone(), owner);
            calls.push(call);
            aborts.push(abort);
            cluster.pause();
        }
        cluster.wait_for(RECOVERY, |states| {
            let is_blocked = |call: &Call| {
                call.verb == Verb::Lock
                    && held(states)
                        .iter()
                        .any(|other| other.owner != call.lock.owner && collide(other, &call.lock))
            };
            let hanging = calls.iter().find(|call| Arc::strong_count(call) > 1 && !is_blocked(call));
            hanging.map_or(Ok(()), |call| Err(format!("{call:?} waits needlessly")))
        })?;
        aborts.iter().for_each(AbortHandle::abort);
        cluster.trial.sim.run_for(RECOVERY / 2);
        cluster.trial.sim.run_until(cluster.calm_at + RECOVERY);
        owners.iter().try_for_each(|(.., owner)| check(*owner, &before, &calls, &held(&cluster.states)))?;
    }
    for (at, handle, owner) in owners {
        let mount = mounts[at].clone();
        cluster.run(at, async move {
            needed(mount.close_descriptor(handle, owner.number).await)?;
            needed(mount.release(handle).await)
        })?;
    }
    same("locks after the last close", held(&cluster.states), Vec::new())
}

fn held(states: &States) -> Vec<FileLock> {
    states.find(|state| Some(state.locks.all().map(|(.., lock)| lock).collect())).unwrap_or_default()
}

fn start(
    cluster: &mut Cluster<'_>,
    mount: SharedMount,
    (at, handle, owner): (usize, HandleId, LockOwner),
) -> (Arc<Call>, AbortHandle) {
    let Trial { sim, rng, log, .. } = &mut *cluster.trial;
    let (mut lock, mut verb) = (rng.file_lock(owner), *rng.pick(&[Verb::TryLock, Verb::Lock, Verb::Unlock]));
    if owner.kind == LockKind::Fcntl && rng.one_in(8) {
        (verb, lock.held.range) = (Verb::Close, LockRange::ALL);
    }
    let limit = if rng.one_in(4) { Duration::from_micros(rng.between(50, 600)) } else { RECOVERY * 100 };
    let call = Arc::new(Call { verb, lock, began: sim.now(), returned: OnceLock::new() });
    log.step(|| format!("{call:?} for {limit:?}"));
    let (work, abort) = abortable(async move {
        match verb {
            Verb::TryLock | Verb::Lock => mount.lock(handle, lock, verb == Verb::Lock).await.map(drop),
            Verb::Unlock => mount.unlock(handle, owner, lock.held.range).await,
            Verb::Close => mount.close_descriptor(handle, owner.number).await,
        }
    });
    let (env, running, log) = (sim.env(cluster.clients[at]), call.clone(), log.clone());
    sim.spawn(cluster.clients[at], "call", async move {
        let Ok(Ok(result)) = timeout(&env, limit, work).await else { return };
        match (verb, &result) {
            (Verb::TryLock, Err(FsError::Refused(Refusal::Locked))) => {}
            (Verb::Lock, Err(FsError::Refused(Refusal::Deadlock))) if owner.kind == LockKind::Fcntl => {}
            _ => log.report(needed(result.clone())),
        }
        running.returned.get_or_init(|| (log.control.now(), result));
    });
    (call, abort)
}

fn check(owner: LockOwner, before: &[FileLock], calls: &[Arc<Call>], after: &[FileLock]) -> Checked {
    for byte in 0..LOCKED_BYTES {
        let is_own = |lock: &FileLock| lock.owner == owner && covers(lock.held.range, byte);
        let mode =
            |locks: &[FileLock]| locks.iter().find(|lock| is_own(lock)).map(|lock| lock.held.exclusive);
        let calls = Vec::from_iter(calls.iter().filter(|call| is_own(&call.lock)));
        let last = calls.iter().filter_map(|call| call.effect().map(|_| call.began)).max();
        let effects = calls.iter().filter_map(|call| call.effect()).chain([(Instant::ZERO, mode(before))]);
        let mut possible = Vec::from_iter(effects.filter(|(at, _)| Some(*at) >= last).map(|(_, mode)| mode));
        for interrupted in calls.iter().filter(|call| call.returned.get().is_none()) {
            possible.extend((owner.kind == LockKind::Flock).then_some(None));
            // Another owner may share the range before a downgrade is undone.
            possible.extend(
                (possible.contains(&Some(true)) && !interrupted.lock.held.exclusive).then_some(Some(false)),
            );
        }
        ensure!(
            possible.contains(&mode(after)),
            "{owner:?} holds byte {byte} as {:?}, not as one of {possible:?}",
            mode(after)
        );
    }
    Ok(())
}
