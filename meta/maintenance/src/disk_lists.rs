//! Builds the lists of disks that the root group's leader sends. Pure.
//!
//! Thousands of callers ask each second, so they share one result for a moment. It never lags behind the state.

use crate::registry::{Registry, ServerLiveness, ServerSpace, ample_bytes_min};
use mooseng_core::env::Address;
use mooseng_core::id::ServerId;
use mooseng_core::placement::{FREE_BYTES_MIN, spare_bytes_min};
use mooseng_core::time::Instant;
use mooseng_meta_state::State;
use mooseng_net::disks::{DiskException, DiskLists, DiskTable, Incarnations, ListedDisk, pool_spaces};
use mooseng_net::proto::cluster::{ChunkServerLiveness, ChunkServerStatus, PoolSpace};
use std::time::Duration;

/// For how long the lists may lack new heartbeats. It grows with the cost of building them.
const AGE_PER_DISK: Duration = Duration::from_micros(50);
const AGE_MAX: Duration = Duration::from_millis(250);
/// On ZFS and Btrfs, a disk's size changes with each write. The table ignores changes below this fraction of it.
const SIZE_DIVISOR: u64 = 256;

#[derive(Clone, Debug, Default)]
pub struct ListedDisks {
    pub lists: DiskLists,
    pub pools: Vec<PoolSpace>,
    /// For how long the leader had received heartbeats.
    pub listened: Duration,
    sources: Option<Sources>,
    expires: Instant,
}

/// What the lists depend on, beside the heartbeats.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Sources {
    term: u64,
    disks: u128,
    classes: u128,
    has_default_key: bool,
}

impl ListedDisks {
    pub fn refresh(&mut self, root: &State, registry: &Registry, now: Instant) {
        let sources = Sources {
            term: registry.term(),
            disks: root.disks.records_hash(),
            classes: root.classes.records_hash(),
            has_default_key: root.keys.has_default_key(),
        };
        if self.sources.replace(sources) == Some(sources) && now < self.expires {
            return;
        }
        self.expires = now + AGE_MAX.min(AGE_PER_DISK * root.disks.chunk_servers().len() as u32);
        self.listened = now.since(registry.started());
        self.pools = pool_spaces(&statuses(root, registry, now));
        let table = table(root, registry, &self.lists.table.value, now);
        self.lists.table.set(table);
        let servers = || root.disks.all().map(|(server, _)| server);
        let exceptions = servers().map(|server| (server, exception(root, registry, server, now)));
        self.lists.exceptions.set(exceptions.filter(|(_, one)| *one != DiskException::default()).collect());
        self.lists.incarnations.set(Incarnations {
            heard: servers()
                .filter_map(|server| Some((server, registry.heartbeat(server)?.incarnation)))
                .collect(),
            retired: root
                .disks
                .modes()
                .filter(|(_, mode)| mode.is_retired)
                .map(|(server, _)| server)
                .collect(),
        });
    }
}

fn table(root: &State, registry: &Registry, before: &DiskTable, now: Instant) -> DiskTable {
    let disks = root.disks.all().map(|(server, record)| {
        let space = registry.space(server);
        let listed = before.disks.get(&server).map_or(0, |disk| disk.total);
        let disk = ListedDisk {
            process: record.process,
            address: Address::new(&*record.address),
            rack: record.rack.to_string(),
            kind: record.kind,
            labels: record.labels,
            total: if listed.abs_diff(space.total) < listed / SIZE_DIVISOR { listed } else { space.total },
            file_system: space.disk,
        };
        (server, disk)
    });
    DiskTable {
        disks: disks.collect(),
        buckets: registry.buckets.listed(now),
        classes: root.classes.all(),
        has_default_key: root.keys.has_default_key(),
    }
}

fn exception(root: &State, registry: &Registry, server: ServerId, now: Instant) -> DiskException {
    let ServerSpace { total, free, .. } = registry.space(server);
    let reached = [spare_bytes_min(total), FREE_BYTES_MIN, crate::repair::FREE_BYTES_MIN]
        .into_iter()
        .find(|bytes| free >= *bytes);
    let liveness = registry.liveness(server, now);
    let mode = root.disks.mode(server);
    DiskException {
        is_silent: liveness != ServerLiveness::Alive,
        is_lost: liveness == ServerLiveness::Lost,
        free: (free < ample_bytes_min(total)).then_some(reached.unwrap_or(0)),
        drain: mode.drain,
        maintenance_ms: mode.maintenance.map_or(0, |maintenance| maintenance.left_ms),
        sealed: mode.sealed,
    }
}

/// All disks with their exact space, as operators see them.
pub fn statuses(root: &State, registry: &Registry, now: Instant) -> Vec<ChunkServerStatus> {
    let each = root.disks.all().map(|(server, record)| {
        let ServerSpace { total, free, disk } = registry.space(server);
        let mode = root.disks.mode(server);
        ChunkServerStatus {
            server: server.0,
            address: record.address.to_string(),
            rack: record.rack.to_string(),
            total,
            free,
            liveness: wire_liveness(registry.liveness(server, now).during(mode)).into(),
            disk,
            draining: mode.is_draining(),
            process: record.process.0,
            kind: record.kind as u32,
            labels: record.labels.to_string(),
        }
    });
    each.collect()
}

pub fn wire_liveness(liveness: ServerLiveness) -> ChunkServerLiveness {
    match liveness {
        ServerLiveness::Alive => ChunkServerLiveness::Alive,
        ServerLiveness::Silent => ChunkServerLiveness::Silent,
        ServerLiveness::Lost => ChunkServerLiveness::Lost,
    }
}
