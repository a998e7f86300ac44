//! Capacity, free space and mount statistics.

use super::{FsError, Mount};
use crate::cache::Cache;
use crate::data::{ListedServer, server_source};
use crate::disk_cache::{DiskCache, DiskCacheStats};
use crate::write_behind::WriteBehindStats;
use mooseng_core::class::StorageClass;
use mooseng_core::id::{InodeId, SessionId};
use mooseng_core::namespace::{Answer, Caller, LimitUse, Query};
use mooseng_core::placement::FREE_BYTES_MIN;
use std::collections::BTreeMap;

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
    /// Returns the capacity for the storage class of `inode`, and the inode counts. A quota above `inode` limits them.
    pub async fn space(&self, inode: InodeId) -> Result<(FsSpace, Inodes), FsError> {
        let class = self.query_attr(&Caller::ROOT, &Query::GetAttr { inode }).await?.class;
        let reply = self.sessions.server_statuses().await?;
        let inodes = Inodes { used: reply.inodes, free: reply.inodes_free };
        let cluster = (space(&server_source::addressable(reply), class), inodes);
        let [bytes, inodes] = self.tightest_limits(inode).await?;
        Ok(within_quota(cluster, bytes, inodes))
    }

    /// The trash leaves a reserve free on each disk. It also leaves a tenth of the disk, or its own size if that is less.
    pub async fn restore_space(&self, directory: InodeId) -> Result<RestoreSpace, FsError> {
        let class = self.query_attr(&Caller::ROOT, &Query::GetAttr { inode: directory }).await?.class;
        let mut servers = server_source::addressable(self.sessions.server_statuses().await?);
        for server in &mut servers {
            server.free = server.free.saturating_sub(2 * FREE_BYTES_MIN);
        }
        let FsSpace { total, free } = space(&servers, class);
        let parts = u64::from(class.parts());
        let of_small_trash = free / (parts + disks(&servers).len() as u64 * u64::from(class.data())) * parts;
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
    pub(super) async fn check_space(&self, class: StorageClass, bytes: u64) -> Result<(), FsError> {
        // If free space is unknown, leave the error to `write`.
        let Ok(reply) = self.sessions.server_statuses().await else { return Ok(()) };
        // The trash may have more copies than the new data.
        let reclaimable = reply.reclaimable_bytes.unwrap_or(0).saturating_mul(reply.servers.len() as u64);
        match free_at_most(&server_source::addressable(reply), class) {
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

/// Converts disk bytes to file bytes by the class's ratio of data parts to all parts.
fn space(servers: &[ListedServer], class: StorageClass) -> FsSpace {
    let disks = disks(servers);
    let sum = |bytes: fn(&FsSpace) -> u64| {
        let disks: u128 = disks.iter().map(|disk| u128::from(bytes(disk))).sum();
        let files = disks * u128::from(class.data()) / u128::from(class.parts());
        u64::try_from(files).unwrap_or(u64::MAX)
    };
    FsSpace { total: sum(|disk| disk.total), free: sum(|disk| disk.free) }
}

/// Free file bytes if every chunk server were alive. `None` if one has not reported its capacity.
fn free_at_most(servers: &[ListedServer], class: StorageClass) -> Option<u64> {
    let all_known = !servers.is_empty() && servers.iter().all(|server| server.total > 0);
    let all_alive: Vec<_> =
        servers.iter().map(|server| ListedServer { alive: true, ..server.clone() }).collect();
    all_known.then(|| space(&all_alive, class).free)
}

/// The disks of the live servers, counting a shared disk once. Its servers measure at different times and may
/// reserve different amounts, so the lowest values count.
fn disks(servers: &[ListedServer]) -> Vec<FsSpace> {
    let (mut unshared, mut shared) = (Vec::new(), BTreeMap::new());
    for server in servers.iter().filter(|server| server.alive && server.total > 0) {
        let reported = FsSpace { total: server.total, free: server.free };
        if server.disk == 0 {
            unshared.push(reported);
            continue;
        }
        let disk = shared.entry(server.disk).or_insert(reported);
        *disk = FsSpace { total: disk.total.min(reported.total), free: disk.free.min(reported.free) };
    }
    unshared.extend(shared.into_values());
    unshared
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::env::Address;
    use mooseng_core::id::ServerId;

    fn server(number: u64, disk: u64, total: u64, free: u64) -> ListedServer {
        let (server, address) = (ServerId(number), Address::new("c:1"));
        ListedServer { server, address, rack: "a".into(), total, free, disk, alive: true, draining: false }
    }

    #[test]
    fn space_is_counted_in_file_bytes() {
        let offline = ListedServer { alive: false, ..server(3, 0, 9_000, 9_000) };
        let servers = [server(1, 0, 900, 600), server(2, 0, 600, 300), offline];
        let of = |class: &str| space(&servers, class.parse().unwrap());
        assert_eq!(of("copies=1"), FsSpace { total: 1_500, free: 900 });
        assert_eq!(of("copies=3"), FsSpace { total: 500, free: 300 });
        assert_eq!(of("ec=4+2"), FsSpace { total: 1_000, free: 600 });
        let vast = [server(1, 0, u64::MAX, u64::MAX), server(2, 0, u64::MAX, 0)];
        assert_eq!(
            space(&vast, StorageClass::copies(1).unwrap()),
            FsSpace { total: u64::MAX, free: u64::MAX }
        );
        assert_eq!(space(&[], StorageClass::default()), FsSpace::default());
    }

    #[test]
    fn a_shared_disk_is_counted_once() {
        let servers =
            [server(1, 7, 900, 600), server(2, 7, 900, 590), server(3, 8, 90, 60), server(4, 0, 90, 60)];
        let once = StorageClass::copies(1).unwrap();
        assert_eq!(space(&servers, once), FsSpace { total: 900 + 90 + 90, free: 590 + 60 + 60 });
        let offline = ListedServer { alive: false, free: 0, ..server(5, 7, 900, 0) };
        assert_eq!(space(&[servers[0].clone(), offline], once), FsSpace { total: 900, free: 600 });
        let offline = ListedServer { alive: false, ..server(6, 9, 90, 60) };
        assert_eq!(free_at_most(&[servers[0].clone(), offline.clone()], once), Some(660));
        let unknown = ListedServer { total: 0, free: 0, ..offline };
        assert_eq!(free_at_most(&[servers[0].clone(), unknown], once), None);
        assert_eq!(free_at_most(&[], once), None);
    }
}
