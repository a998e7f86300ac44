//! The disks with each label, by the leader's report. Pure.

use crate::disks::{kind_of, labels_of};
use mooseng_core::label::Label;
use mooseng_core::placement::FREE_BYTES_MIN;
use mooseng_net::proto::admin::LeaderReport;
use mooseng_net::proto::cluster::ChunkServerLiveness;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use utoipa::ToSchema;

#[derive(Clone, Default, Serialize, ToSchema)]
pub struct PoolUse {
    pub label: String,
    // Without lost disks. Disks on one file system count once.
    pub total_bytes: u64,
    pub used_bytes: u64,
    // The disks that are alive and not draining, and those of them that have space.
    pub working_disks: u64,
    pub writable_disks: u64,
}

/// `None` is the pool of all disks.
pub fn pools(report: &LeaderReport) -> BTreeMap<Option<Label>, PoolUse> {
    let mut pools = BTreeMap::<Option<Label>, PoolUse>::new();
    let mut counted = BTreeSet::new();
    for disk in &report.chunk_servers {
        // A new leader has not heard of it yet.
        let is_unknown = disk.liveness() == ChunkServerLiveness::Unspecified;
        let is_working = !disk.draining && (is_unknown || disk.liveness() == ChunkServerLiveness::Alive);
        let file_system = (disk.disk, (disk.disk == 0).then_some(disk.server));
        for label in kind_of(disk).pools(labels_of(disk)) {
            let pool = pools.entry(label).or_default();
            pool.working_disks += u64::from(is_working);
            pool.writable_disks += u64::from(is_working && (is_unknown || disk.free >= FREE_BYTES_MIN));
            if disk.liveness() != ChunkServerLiveness::Lost && counted.insert((label, file_system)) {
                pool.total_bytes = pool.total_bytes.saturating_add(disk.total);
                pool.used_bytes = pool.used_bytes.saturating_add(disk.total.saturating_sub(disk.free));
            }
        }
    }
    pools
}

pub fn labelled(report: &LeaderReport) -> Vec<PoolUse> {
    pools(report)
        .into_iter()
        .filter_map(|(label, pool)| Some(PoolUse { label: label?.to_string(), ..pool }))
        .collect()
}
