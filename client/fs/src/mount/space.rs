//! Capacity, free space and mount statistics.

use super::{FsError, Mount};
use crate::cache::Cache;
use crate::data::required_pool;
use crate::disk_cache::{DiskCache, DiskCacheStats};
use crate::write_behind::WriteBehindStats;
use mooseng_core::class::{Classes, FileClass, StorageClass};
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{Answer, Caller, LimitUse, Query};
use mooseng_net::disks::{DiskLists, space_of};
use mooseng_net::proto::cluster::PoolSpace;

/// Capacity of the live chunk servers in file bytes, that is, excluding redundancy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct FsSpace {
    pub total: u64,
    pub free: u64,
}

/// What copies from the trash into one directory may take.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RestoreSpace {
    /// Files from outside volumes need no space.
    pub shares_data: bool,
    /// After more bytes, a trash that has only their sources gives way.
    pub bytes_max: u64,
}

/// Inodes in use, and an estimate of how many more fit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Inodes {
    pub used: u64,
    pub free: u64,
}

/// The mount's current resource usage.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MountStats {
    pub open_files: u64,
    pub open_directories: u64,
    /// Accepted by `write` and not yet committed.
    pub unwritten_bytes: u64,
    pub cache_bytes: u64,
    /// Reads that have found their small file prefetched.
    pub small_file_hits: u64,
    pub disk_cache: Option<DiskCacheStats>,
    pub write_behind: WriteBehindStats,
    /// The name and the number of entries of each table that grows with use.
    pub tables: Vec<(&'static str, usize)>,
}

impl Mount {
    /// The named classes, as the leader has them now.
    pub async fn classes(&self) -> Result<Classes, FsError> {
        Ok(self.sessions.disk_lists().await?.0.table.value.classes.clone())
    }

    /// Returns the capacity for the storage class of `inode`, and the inode counts. A quota above `inode` limits them.
    pub async fn space(&self, inode: InodeId) -> Result<(FsSpace, Inodes), FsError> {
        let class = self.query_attr(&Caller::ROOT, &Query::GetAttr { inode }).await?.class;
        let (lists, reply) = self.sessions.disk_lists().await?;
        let (class, pool) = space_for(class, &lists, &reply.pools);
        let inodes = Inodes { used: reply.inodes, free: reply.inodes_free };
        let cluster =
            (FsSpace { total: file_bytes(pool.total, class), free: file_bytes(pool.free, class) }, inodes);
        let [bytes, inodes] = self.tightest_limits(inode).await?;
        Ok(within_quota(cluster, bytes, inodes))
    }

    /// The trash leaves a reserve free on each disk. It also leaves a tenth of the disk, or its own size if that is less.
    pub async fn restore_space(&self, directory: InodeId) -> Result<RestoreSpace, FsError> {
        let class = self.query_attr(&Caller::ROOT, &Query::GetAttr { inode: directory }).await?.class;
        let (lists, reply) = self.sessions.disk_lists().await?;
        let (class, pool) = space_for(class, &lists, &reply.pools);
        let total = file_bytes(pool.total, class);
        let free = file_bytes(pool.free_beyond_reserve, class);
        let parts = u64::from(class.parts());
        let of_small_trash =
            free / pool.file_systems.saturating_mul(class.data().into()).saturating_add(parts) * parts;
        Ok(RestoreSpace {
            shares_data: directory.volume().is_none()
                && self.export().is_none_or(|export| export.shows_everything()),
            // A new leader knows no disks yet.
            bytes_max: if total == 0 {
                u64::MAX
            } else {
                free.saturating_sub(total / 10).max(of_small_trash)
            },
        })
    }

    /// The tightest quotas on bytes and on inodes at `inode`.
    pub(super) async fn tightest_limits(&self, inode: InodeId) -> Result<[Option<LimitUse>; 2], FsError> {
        match self.sessions.query(&Caller::ROOT, &Query::Space { inode }).await {
            Ok(Answer::Space { bytes, inodes }) => Ok([bytes, inodes]),
            // If the quotas are unknown, only the cluster's space counts.
            Ok(_) | Err(FsError::Io { .. }) => Ok([None, None]),
            Err(error) => Err(error),
        }
    }

    /// Fails if `bytes` of this storage class certainly do not fit.
    pub(super) async fn check_space(&self, class: FileClass, bytes: u64) -> Result<(), FsError> {
        // If free space is unknown, leave the error to `write`.
        let Ok((lists, reply)) = self.sessions.disk_lists().await else { return Ok(()) };
        let (class, pool) = space_for(class, &lists, &reply.pools);
        // The trash may have more copies than the new data.
        let reclaimable =
            reply.reclaimable_bytes.unwrap_or(0).saturating_mul(lists.table.value.disks.len() as u64);
        match pool.free_at_most.map(|free| file_bytes(free, class)) {
            Some(free) if free.saturating_add(reclaimable) < bytes => {
                Err(FsError::NoSpace { what: format!("{bytes} bytes requested, {free} free") })
            }
            _ => Ok(()),
        }
    }

    pub fn session_id(&self) -> Option<SessionId> {
        self.sessions.current_id()
    }

    pub fn stats(&self) -> MountStats {
        let holds = self.sessions.holds().entries();
        let page_versions = self.sessions.pages().count();
        MountStats {
            open_files: self.files.count(),
            open_directories: self.directories.count(),
            unwritten_bytes: self.open_files.unwritten_bytes(),
            cache_bytes: self.cache().map_or(0, Cache::bytes) as u64,
            small_file_hits: self.open_files.small_file_hits(),
            disk_cache: self.open_files.disk_cache().map(DiskCache::stats),
            write_behind: self.write_behind_stats(),
            tables: vec![
                ("cache", self.cache().map_or(0, Cache::entries)),
                ("kernel cache", self.cache().map_or(0, Cache::kernel_entries)),
                ("holds", holds),
                ("page versions", page_versions),
                ("recent files", self.open_files.entries()),
                ("access times", self.access_times.entries()),
                ("lock owners", self.sessions.locks.entries()),
            ],
        }
    }
}

/// Shows each limit as the capacity. If the cluster has less free than a quota leaves, the capacity shrinks with it.
fn within_quota(
    (space, all): (FsSpace, Inodes),
    bytes: Option<LimitUse>,
    inodes: Option<LimitUse>,
) -> (FsSpace, Inodes) {
    let space = bytes.map_or(space, |bytes| {
        let free = bytes.free().min(space.free);
        FsSpace { total: bytes.used.min(bytes.limit) + free, free }
    });
    (space, inodes.map_or(all, |inodes| Inodes { used: inodes.used, free: inodes.free().min(all.free) }))
}

/// The redundancy of a class's new data, and the space of the disks that may take them.
fn space_for(class: FileClass, lists: &DiskLists, pools: &[PoolSpace]) -> (StorageClass, PoolSpace) {
    let target = lists.table.value.classes.target(class, 0, false).unwrap_or(StorageClass::default().into());
    let redundancy = target.format.redundancy;
    (redundancy, space_of(pools, required_pool(redundancy, target.pool)).cloned().unwrap_or_default())
}

/// Converts disk bytes to file bytes by the class's ratio of data parts to all parts.
fn file_bytes(disk_bytes: u64, class: StorageClass) -> u64 {
    (u128::from(disk_bytes) * u128::from(class.data()) / u128::from(class.parts())) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_is_counted_in_file_bytes() {
        let of = |class: &str| file_bytes(1_500, class.parse().unwrap());
        assert_eq!(["copies=1", "copies=3", "ec=4+2"].map(of), [1_500, 500, 1_000]);
        assert_eq!(file_bytes(u64::MAX, "ec=4+4".parse().unwrap()), u64::MAX / 2);
    }
}
