//! Access to the queues of local changes. Unlike the cache's entries, they outlive their session.

use super::{Cache, CacheState};
use crate::cache::{CacheTable, Granted, Invalidation};
use crate::write_behind::{Exclusion, LateChange, MountState, Queue, QueueEvent};
use futures::channel::oneshot;
use futures::future::{BoxFuture, FutureExt, join_all};
use mooseng_core::id::{GroupId, InodeId};
use mooseng_core::time::Instant;
use std::collections::BTreeMap;

/// Keeps local changes away from the inodes of a synchronous request until it is dropped.
pub(crate) struct ExclusionGuard {
    cache: Cache,
    exclusions: [Option<Exclusion>; 2],
}

impl Drop for ExclusionGuard {
    fn drop(&mut self) {
        let mount = &mut self.cache.lock().write_behind;
        self.exclusions.into_iter().flatten().for_each(|exclusion| mount.end_exclusion(exclusion));
    }
}

impl Cache {
    pub(crate) fn with_table<R>(
        &self,
        group: GroupId,
        work: impl FnOnce(&mut CacheTable, &MountState) -> R,
    ) -> R {
        let mut inner = self.lock();
        let CacheState { tables, write_behind, config, .. } = &mut *inner;
        let result =
            work(tables.entry(group).or_insert_with(|| CacheTable::new(group, *config)), write_behind);
        inner.trim();
        result
    }

    pub(crate) fn with_queue<R>(&self, group: GroupId, work: impl FnOnce(&mut Queue) -> R) -> R {
        work(&mut self.lock().table(group).queue)
    }

    /// Like [`Self::with_queue`], for the group of an inode.
    pub(crate) fn with_queue_of<R>(&self, inode: InodeId, work: impl FnOnce(&mut Queue) -> R) -> R {
        work(&mut self.lock().table_of(inode).queue)
    }

    pub(crate) fn for_each_queue(&self, work: impl FnMut(&mut Queue)) {
        self.lock().tables.values_mut().map(|table| &mut table.queue).for_each(work);
    }

    /// The number of the last answered change of each queue that is not empty.
    pub(crate) fn queue_positions(&self) -> BTreeMap<GroupId, u64> {
        let inner = self.lock();
        let busy = inner.tables.iter().filter(|(_, table)| table.queue.has_changes());
        busy.map(|(group, table)| (*group, table.queue.answered)).collect()
    }

    /// Keeps out of the table of `group` what the queue of a slot's former owner has yet to change.
    pub(crate) fn drop_outdated_leases(&self, group: GroupId, granted: &mut Granted) {
        let inner = self.lock();
        for (_, table) in inner.tables.iter().filter(|(other, _)| **other != group) {
            granted.inodes.retain(|inode| !table.queue.is_dirty(*inode));
        }
    }

    pub(crate) fn with_mount_state<R>(&self, work: impl FnOnce(&mut MountState) -> R) -> R {
        work(&mut self.lock().write_behind)
    }

    pub(crate) fn exclude(&self, exclusions: [Option<Exclusion>; 2]) -> ExclusionGuard {
        let mount = &mut self.lock().write_behind;
        exclusions.into_iter().flatten().for_each(|exclusion| mount.exclude(exclusion));
        ExclusionGuard { cache: self.clone(), exclusions }
    }

    pub(crate) fn notify(&self, event: &QueueEvent) {
        let observers = self.lock().write_behind.observers.clone();
        observers.iter().for_each(|observer| observer(event));
    }

    /// Ends a group's tenure, and drops all its entries. The future resolves once the listeners have followed.
    pub(crate) fn end_tenure(&self, group: GroupId) -> (Vec<LateChange>, BoxFuture<'static, ()>) {
        let mut inner = self.lock();
        let changes = inner.table(group).queue.begin_late();
        let dropped = inner.table(group).reset().within(group, inner.slots.map());
        drop(inner);
        (changes, self.invalidate_listeners(dropped))
    }

    /// See [`Queue::flush_before_write`].
    pub(crate) fn flushes_before_write(&self, now: Instant) -> Vec<(Instant, oneshot::Receiver<()>)> {
        let flush = |table: &mut CacheTable| {
            let has_lease = table.lease_generation(now).is_some();
            table.queue.flush_before_write(has_lease, now)
        };
        self.lock().tables.values_mut().filter_map(flush).collect()
    }

    /// Makes the kernel drop inodes, and then writes back their data, as a recall does.
    pub(crate) fn invalidate_listeners(&self, dropped: Invalidation) -> BoxFuture<'static, ()> {
        let kernel = self.lock().kernel.clone();
        let files = self.lock().files.clone();
        async move {
            if let Some(kernel) = kernel {
                kernel.invalidate(dropped.clone()).await;
                if let Invalidation::Inodes(inodes) = &dropped {
                    let pages: Vec<_> = inodes.iter().map(|inode| kernel.pages_dropped(*inode)).collect();
                    join_all(pages).await;
                }
            }
            if let Some(files) = files {
                files.invalidate(dropped).await;
            }
        }
        .boxed()
    }
}
