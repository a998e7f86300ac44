//! Numbers of slices that were granted ahead, so that writing does not wait for them: a pool for
//! each slot, since files of one slot share them.

use super::error::FileError;
use super::service::FileService;
use futures::lock::Mutex;
use mooseng_core::extent::GRANT_MAX;
use mooseng_core::id::{InodeId, SliceId, Slot};
use mooseng_core::namespace::Refusal;
use std::collections::{BTreeMap, VecDeque};

/// Slots whose numbers are kept.
const SLOTS_MAX: usize = 64;
/// A slot that uses its numbers up is granted more at a time, up to this: each grant is a commit that a write waits
/// for. With so many in each slot, a session has as many slices pending as it may.
const BATCH_MAX: u32 = 64;

#[derive(Debug, Default)]
struct Pool {
    slices: VecDeque<SliceId>,
    /// How many are asked for next, at least.
    batch: u32,
}

type Pools = BTreeMap<Slot, Pool>;

#[derive(Debug, Default)]
pub(super) struct Grants {
    pools: Mutex<Pools>,
}

impl Grants {
    /// `count` numbers for a file. Asks for `batch` when the pool is empty, and then for more at a time.
    pub(super) async fn take(
        &self,
        service: &impl FileService,
        inode: InodeId,
        count: usize,
        batch: u32,
    ) -> Result<Vec<SliceId>, FileError> {
        // Held while asking: who comes meanwhile finds the pool filled.
        let mut pools = self.pools.lock().await;
        if pools.len() >= SLOTS_MAX && !pools.contains_key(&inode.slot()) {
            let other = pools.pop_first();
            give_back(service, other).await;
        }
        let mut spare = true;
        loop {
            let pool = pools.entry(inode.slot()).or_default();
            if pool.slices.len() >= count {
                return Ok(pool.slices.drain(..count).collect());
            }
            let missing = u32::try_from(count - pool.slices.len()).unwrap_or(GRANT_MAX);
            // When numbers are short, only what is needed is asked for, and others are given back.
            let wanted = if spare { missing.max(batch).max(pool.batch) } else { missing };
            match service.grant(inode, wanted.min(GRANT_MAX)).await {
                Ok(granted) if granted.is_empty() => {
                    return Err(FileError::Io { what: "the metadata service granted no slice".to_owned() });
                }
                Ok(granted) => {
                    pool.slices.extend(granted);
                    pool.batch = if spare { wanted.saturating_mul(2).min(BATCH_MAX) } else { 0 };
                }
                Err(FileError::Refused(Refusal::TooManyPending)) if spare => {
                    spare = false;
                    let kept = pools.remove(&inode.slot()).unwrap_or_default();
                    give_back(service, std::mem::take(&mut *pools)).await;
                    pools.insert(inode.slot(), kept);
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Takes back numbers under which nothing was stored.
    pub(super) async fn put_back(&self, slot: Slot, slices: Vec<SliceId>) {
        self.pools.lock().await.entry(slot).or_default().slices.extend(slices);
    }

    /// Empties all pools, because some numbers are of a lost session. Others may be of its successor, and would
    /// count against its limit for ever.
    pub(super) async fn forget(&self, service: &impl FileService) {
        let pools = std::mem::take(&mut *self.pools.lock().await);
        give_back(service, pools).await;
    }
}

/// What does not arrive ends with the session.
async fn give_back(service: &impl FileService, pools: impl IntoIterator<Item = (Slot, Pool)>) {
    for (_, pool) in pools {
        for slices in Vec::from(pool.slices).chunks(GRANT_MAX as usize) {
            if let Err(FileError::TimedOut { .. }) = service.abandon(slices.to_vec()).await {
                return;
            }
        }
    }
}
