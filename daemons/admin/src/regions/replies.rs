//! The links and volumes of a region, as JSON shows them.

use super::{Link, RegionLag, Regions, Volume, mode_name};
use serde::Serialize;
use utoipa::ToSchema;

#[derive(Clone, Serialize, ToSchema)]
pub struct Federation {
    region: String,
    table_home: String,
    ring: Vec<String>,
    gateways: Vec<String>,
    links: Vec<RegionLink>,
    volumes: Vec<VolumeState>,
}

impl Federation {
    pub fn of(regions: &Regions) -> Self {
        Self {
            region: regions.name.clone(),
            table_home: regions.table_home.clone(),
            ring: regions.ring.clone(),
            gateways: regions.gateways.clone(),
            links: regions.links.iter().map(|link| RegionLink::of(regions, link)).collect(),
            volumes: regions.volumes.iter().map(VolumeState::of).collect(),
        }
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct RegionLink {
    region: String,
    up: bool,
    lag_ms: u64,
    silent_ms: Option<u64>,
    round_trip_us: Option<u64>,
    clock_offset_ms: Option<i64>,
    sent_bytes: Option<u64>,
    received_bytes: Option<u64>,
}

impl RegionLink {
    pub fn of(regions: &Regions, link: &Link) -> Self {
        let report = link.report.as_ref();
        Self {
            region: link.name.clone(),
            up: link.is_up(),
            lag_ms: regions.lag_ms(&link.name),
            silent_ms: report.map(|report| report.silent_ms),
            round_trip_us: report.map(|report| report.round_trip_us),
            clock_offset_ms: report.map(|report| report.clock_offset_ms),
            sent_bytes: report.map(|report| report.bytes_sent),
            received_bytes: report.map(|report| report.bytes_received),
        }
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct VolumeState {
    volume: u16,
    name: String,
    mode: &'static str,
    state: &'static str,
    resync_obstacle: Option<String>,
    merge_failure: Option<String>,
    home: Option<String>,
    lags: Vec<RegionLag>,
    conflicts: u64,
    backlog_percent: u64,
    backlog_ms_left: Option<u64>,
    backlog_changes: Option<u64>,
    backlog_bytes: Option<u64>,
    backlog_bytes_max: Option<u64>,
    held_bytes: Option<u64>,
    held_bytes_max: Option<u64>,
    cache_bytes_max: Option<u64>,
    failover_after_ms: Option<u64>,
}

impl VolumeState {
    pub fn of(volume: &Volume) -> Self {
        let status = volume.status.as_ref();
        Self {
            volume: volume.id.get(),
            name: volume.name.clone(),
            mode: mode_name(volume.mode),
            state: volume.state(),
            resync_obstacle: volume.obstacle.clone(),
            merge_failure: volume.merge_failure.clone(),
            home: volume.home.clone(),
            lags: volume.lags.clone(),
            conflicts: volume.conflicts(),
            backlog_percent: volume.backlog_percent(),
            backlog_ms_left: volume.backlog_ms_left(),
            backlog_changes: status.map(|status| status.backlog_changes),
            backlog_bytes: status.map(|status| status.backlog_bytes),
            backlog_bytes_max: status.map(|status| status.settings.backlog_bytes_max),
            held_bytes: status.map(|status| status.held_bytes),
            held_bytes_max: status.map(|status| status.limits.held_bytes_max),
            cache_bytes_max: status.and_then(|status| status.limits.cache_bytes_max),
            failover_after_ms: status.map(|status| status.settings.failover_after_ms),
        }
    }
}
