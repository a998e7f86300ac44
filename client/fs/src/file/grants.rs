//! Pools of slice ids granted in advance, so that writes do not wait for a grant. The files of a slot share
//! one pool. Each group limits its own pending slices, so a file never waits for a call to another group.

use super::error::FileError;
use super::service::FileService;
use mooseng_core::extent::GRANT_MAX;
use mooseng_core::id::{GroupId, InodeId, SliceId, Slot};
use mooseng_core::namespace::Refusal;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Max slots of one group with a pool.
const SLOTS_MAX: usize = 64;
/// Grants for a busy slot grow up to this size, because each grant is a commit that a write waits for. With
/// this many ids in every pool, a session reaches its limit of pending slices.
const BATCH_MAX: u32 = 64;

#[derive(Debug, Default)]
struct GrantPool {
    slices: VecDeque<SliceId>,
    /// Minimum size of the next grant.
    batch: u32,
}

type Pools = BTreeMap<Slot, GrantPool>;

#[derive(Debug, Default)]
pub(super) struct Grants {
    pools: Mutex<Pools>,
    /// Held during the requests to a group, so that concurrent callers find their pool filled.
    turns: Mutex<BTreeMap<GroupId, Arc<futures::lock::Mutex<()>>>>,
}

impl Grants {
    fn pools(&self) -> MutexGuard<'_, Pools> {
        self.pools.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn turn(&self, group: GroupId) -> Arc<futures::lock::Mutex<()>> {
        self.turns.lock().unwrap_or_else(PoisonError::into_inner).entry(group).or_default().clone()
    }

    /// Removes the pools of the selected slots, except the last `kept` ones.
    fn remove(&self, is_selected: impl Fn(Slot) -> bool, kept: usize) -> Pools {
        let mut pools = self.pools();
        let slots = Vec::from_iter(pools.keys().rev().copied().filter(|slot| is_selected(*slot)).skip(kept));
        slots.iter().filter_map(|slot| pools.remove_entry(slot)).collect()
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
        if !self.pools().contains_key(&slot) {
            release(service, self.remove(is_neighbour, SLOTS_MAX - 1)).await;
        }
        let mut prefetch = true;
        loop {
            let wanted = {
                let mut pools = self.pools();
                let pool = pools.entry(slot).or_default();
                if pool.slices.len() >= count {
                    return Ok(pool.slices.drain(..count).collect());
                }
                let missing = u32::try_from(count - pool.slices.len()).unwrap_or(GRANT_MAX);
                // At the limit of pending slices, request only the missing ids and release the other pools.
                if prefetch { missing.max(batch).max(pool.batch) } else { missing }
            };
            match service.grant(inode, wanted.min(GRANT_MAX)).await {
                Ok(granted) if granted.is_empty() => {
                    return Err(FileError::Io { what: "the metadata service granted no slice".to_owned() });
                }
                Ok(granted) => {
                    let mut pools = self.pools();
                    let pool = pools.entry(slot).or_default();
                    pool.slices.extend(granted);
                    pool.batch = if prefetch { wanted.saturating_mul(2).min(BATCH_MAX) } else { 0 };
                }
                Err(FileError::Refused(Refusal::TooManyPending)) if prefetch => {
                    prefetch = false;
                    release(service, self.remove(is_neighbour, 0)).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns unused ids to the pool.
    pub(super) fn put_back(&self, slot: Slot, slices: Vec<SliceId>) {
        self.pools().entry(slot).or_default().slices.extend(slices);
    }

    /// Empties the pools of a file's group, because some ids belong to a lost session. Releases the ids, because
    /// others may belong to its successor and would count against its limit forever.
    pub(super) async fn clear(&self, service: &dyn FileService, inode: InodeId) {
        let group = service.group_of(inode.slot());
        let turn = self.turn(group).lock_owned().await;
        let pools = self.remove(|slot| service.group_of(slot) == group, 0);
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
