//! Pools of slice ids granted in advance, so that writes do not wait for a grant. The files of a slot share
//! one pool.

use super::error::FileError;
use super::service::FileService;
use futures::lock::Mutex;
use mooseng_core::extent::GRANT_MAX;
use mooseng_core::id::{InodeId, SliceId, Slot};
use mooseng_core::namespace::Refusal;
use std::collections::{BTreeMap, VecDeque};

/// Max slots with a pool.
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
}

impl Grants {
    /// Takes `count` ids for a file. Refills the pool with `batch` ids at first, and with more each time.
    pub(super) async fn take(
        &self,
        service: &dyn FileService,
        inode: InodeId,
        count: usize,
        batch: u32,
    ) -> Result<Vec<SliceId>, FileError> {
        // Held during the request, so that concurrent callers find the pool filled.
        let mut pools = self.pools.lock().await;
        if pools.len() >= SLOTS_MAX && !pools.contains_key(&inode.slot()) {
            let other = pools.pop_first();
            release(service, other).await;
        }
        let mut prefetch = true;
        loop {
            let pool = pools.entry(inode.slot()).or_default();
            if pool.slices.len() >= count {
                return Ok(pool.slices.drain(..count).collect());
            }
            let missing = u32::try_from(count - pool.slices.len()).unwrap_or(GRANT_MAX);
            // At the limit of pending slices, request only the missing ids and release the other pools.
            let wanted = if prefetch { missing.max(batch).max(pool.batch) } else { missing };
            match service.grant(inode, wanted.min(GRANT_MAX)).await {
                Ok(granted) if granted.is_empty() => {
                    return Err(FileError::Io { what: "the metadata service granted no slice".to_owned() });
                }
                Ok(granted) => {
                    pool.slices.extend(granted);
                    pool.batch = if prefetch { wanted.saturating_mul(2).min(BATCH_MAX) } else { 0 };
                }
                Err(FileError::Refused(Refusal::TooManyPending)) if prefetch => {
                    prefetch = false;
                    let kept = pools.remove(&inode.slot()).unwrap_or_default();
                    release(service, std::mem::take(&mut *pools)).await;
                    pools.insert(inode.slot(), kept);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns unused ids to the pool.
    pub(super) async fn put_back(&self, slot: Slot, slices: Vec<SliceId>) {
        self.pools.lock().await.entry(slot).or_default().slices.extend(slices);
    }

    /// Empties all pools, because some ids belong to a lost session. Releases the ids, because others may
    /// belong to its successor and would count against its limit forever.
    pub(super) async fn clear(&self, service: &dyn FileService) {
        let pools = std::mem::take(&mut *self.pools.lock().await);
        release(service, pools).await;
    }
}

/// Best effort: ids that are not released are freed when the session ends.
async fn release(service: &dyn FileService, pools: impl IntoIterator<Item = (Slot, GrantPool)>) {
    for (_, pool) in pools {
        for slices in Vec::from(pool.slices).chunks(GRANT_MAX as usize) {
            if let Err(FileError::TimedOut { .. }) = service.abandon(slices.to_vec()).await {
                return;
            }
        }
    }
}
