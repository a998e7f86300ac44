//! Pools of slice ids granted in advance, so that writes do not wait for a grant. The files of a slot share
//! one pool. Each group limits its own pending slices, so a file never waits for a call to another group.

use super::error::FileError;
use super::service::FileService;
use mooseng_core::extent::GRANT_MAX;
use mooseng_core::id::{GroupId, InodeId, SliceId, Slot};
use mooseng_core::limit;
use mooseng_core::namespace::Refusal;
use mooseng_core::sync::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Max ids in the pools of one group. The rest of a session's limit of pending slices is for writes in flight.
const POOLED_MAX: usize = 3_072;
/// The pools that one of this many latest writes has used share that limit equally.
const RECENT_TAKES: u64 = 1_024;
/// Grants for a busy slot grow up to this size, because each grant is a commit that a write waits for.
const BATCH_MAX: u32 = 64;

#[derive(Debug, Default)]
struct GrantPool {
    slices: VecDeque<SliceId>,
    /// Minimum size of the next grant.
    batch: u32,
    /// The number of its latest use.
    used: u64,
}

type Pools = BTreeMap<Slot, GrantPool>;

#[derive(Debug, Default)]
pub(super) struct Grants {
    pools: Mutex<Pools>,
    takes: AtomicU64,
    /// Held during the requests to a group, so that concurrent callers find their pool filled.
    turns: Mutex<BTreeMap<GroupId, Arc<futures::lock::Mutex<()>>>>,
    /// The number of lost sessions at the last [`Self::clear_after_loss`] in each group.
    cleared: Mutex<BTreeMap<GroupId, u64>>,
}

impl Grants {
    fn turn(&self, group: GroupId) -> Arc<futures::lock::Mutex<()>> {
        self.turns.lock().entry(group).or_default().clone()
    }

    fn remove(&self, is_selected: impl Fn(Slot) -> bool) -> Pools {
        self.pools.lock().extract_if(.., |slot, _| is_selected(*slot)).collect()
    }

    /// Limits a grant to its pool's share. Returns that, and the least recently used pools that must make space for it.
    fn make_space(&self, is_neighbour: impl Fn(Slot) -> bool, wanted: u32) -> (u32, Pools) {
        let recent = self.takes.load(Ordering::Relaxed).saturating_sub(RECENT_TAKES);
        let mut pools = self.pools.lock();
        pools.retain(|_, pool| pool.used >= recent || !pool.slices.is_empty());
        let neighbours = pools.iter().filter(|(slot, _)| is_neighbour(**slot));
        let mut neighbours =
            Vec::from_iter(neighbours.map(|(slot, pool)| (pool.used, *slot, pool.slices.len())));
        let pooled_max = limit!(POOLED_MAX, 8);
        let share = pooled_max / (1 + neighbours.iter().filter(|(used, ..)| *used >= recent).count());
        let wanted = share.min(wanted as usize);
        let mut pooled = wanted + neighbours.iter().map(|(.., count)| count).sum::<usize>();
        let mut evicted = Pools::new();
        neighbours.sort_unstable();
        for (_, slot, count) in neighbours {
            if pooled <= pooled_max {
                break;
            }
            pooled -= count;
            evicted.extend(pools.remove_entry(&slot));
        }
        (wanted as u32, evicted)
    }

    /// Takes `count` ids for a file. Refills the pool with `batch` ids at first, and with more each time.
    pub(super) async fn take(
        &self,
        service: &dyn FileService,
        inode: InodeId,
        count: usize,
        batch: u32,
    ) -> Result<Vec<SliceId>, FileError> {
        let slot = inode.slot();
        let group = service.group_of(slot);
        let is_neighbour = |other: Slot| other != slot && service.group_of(other) == group;
        let _turn = self.turn(group).lock_owned().await;
        let mut prefetch = true;
        loop {
            let (mut wanted, batch) = {
                let mut pools = self.pools.lock();
                let pool = pools.entry(slot).or_default();
                pool.used = self.takes.fetch_add(1, Ordering::Relaxed);
                if pool.slices.len() >= count {
                    return Ok(pool.slices.drain(..count).collect());
                }
                (u32::try_from(count - pool.slices.len()).unwrap_or(GRANT_MAX), batch.max(pool.batch))
            };
            // At the limit of pending slices, request only the missing ids and release the other pools.
            if prefetch {
                let (share, evicted) = self.make_space(is_neighbour, batch);
                wanted = wanted.max(share);
                release(service, evicted).await;
            }
            match service.grant(inode, wanted.min(GRANT_MAX)).await {
                Ok(granted) if granted.is_empty() => {
                    return Err(FileError::Io { what: "the metadata service granted no slice".to_owned() });
                }
                Ok(granted) => {
                    let mut pools = self.pools.lock();
                    let pool = pools.entry(slot).or_default();
                    pool.slices.extend(granted);
                    pool.batch = if prefetch { wanted.saturating_mul(2).min(BATCH_MAX) } else { 0 };
                }
                Err(FileError::Refused(Refusal::TooManyPending)) if prefetch => {
                    prefetch = false;
                    release(service, self.remove(is_neighbour)).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns unused ids to the pool.
    pub(super) fn put_back(&self, slot: Slot, slices: Vec<SliceId>) {
        self.pools.lock().entry(slot).or_default().slices.extend(slices);
    }

    /// Calls [`Self::clear`] once after each lost session. A stale id in a batch would cost the mount its tenure.
    pub(super) async fn clear_after_loss(
        &self,
        service: &dyn FileService,
        inode: InodeId,
        lost_sessions: u64,
    ) {
        let group = service.group_of(inode.slot());
        let cleared = || self.cleared.lock();
        let is_due = cleared().get(&group).copied().unwrap_or(0) < lost_sessions;
        if is_due {
            self.clear(service, inode).await;
            cleared().insert(group, lost_sessions);
        }
    }

    /// Empties the pools of a file's group, because some ids belong to a lost session. Releases the ids, because
    /// others may belong to its successor and would count against its limit forever.
    pub(super) async fn clear(&self, service: &dyn FileService, inode: InodeId) {
        let group = service.group_of(inode.slot());
        let turn = self.turn(group).lock_owned().await;
        let pools = self.remove(|slot| service.group_of(slot) == group);
        drop(turn);
        release(service, pools).await;
    }
}

/// Best effort: ids that are not released are freed when the session ends.
async fn release(service: &dyn FileService, pools: Pools) {
    for pool in pools.into_values() {
        for slices in Vec::from(pool.slices).chunks(GRANT_MAX as usize) {
            if let Err(FileError::TimedOut { .. }) = service.abandon(slices.to_vec()).await {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::service::{Delegation, PendingAnswer};
    use super::*;
    use futures::FutureExt;
    use mooseng_core::namespace::{Answer, Caller, Op, Query};

    /// Counts commits.
    #[derive(Default)]
    struct Service(AtomicU64);

    impl FileService for Service {
        fn change<'a>(&'a self, _: &'a Caller, op: &'a Op, _: &'a [u32]) -> PendingAnswer<'a> {
            let first = SliceId::new(0, op.slot(), 1 + 100 * self.0.fetch_add(1, Ordering::Relaxed)).unwrap();
            let answer = match *op {
                Op::GrantSlices { count, .. } => Answer::Slices { first, count },
                _ => Answer::Done,
            };
            async { Ok(answer) }.boxed()
        }

        fn ask<'a>(&'a self, query: &'a Query) -> PendingAnswer<'a> {
            panic!("{query:?}")
        }

        fn delegation(&self, _: InodeId) -> Option<Delegation> {
            None
        }
    }

    /// The commits for 5,120 files that go to this many slots in turn.
    fn commits(grants: &Grants, slots: u16) -> u64 {
        let service = Service::default();
        for slot in (0..slots).cycle().take(5_120).filter_map(Slot::new) {
            let taken = grants.take(&service, InodeId::unused_in(slot), 1, 16).now_or_never();
            assert_eq!(taken.unwrap().unwrap()[0].slot(), slot);
            assert!(grants.pools.lock().values().map(|pool| pool.slices.len()).sum::<usize>() <= POOLED_MAX);
        }
        service.0.into_inner()
    }

    #[test]
    fn writes_to_hundreds_of_slots_rarely_wait_for_a_grant() {
        let grants = Grants::default();
        let [spread, single] = [256, 1].map(|slots| commits(&grants, slots));
        assert!(spread < 5_120 / 5 && single < 5_120 / 25, "{spread} and {single} commits");
    }
}
