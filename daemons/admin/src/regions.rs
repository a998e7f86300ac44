//! The links and volumes of a region, from the reports of its gateways.

mod replies;

pub use replies::{Federation, RegionLink, VolumeState};

use mooseng_core::codec::Field;
use mooseng_core::env::Body;
use mooseng_core::id::{RegionId, VolumeId};
use mooseng_core::time::{Instant, WallTime};
use mooseng_net::proto::regions::{BodyOnly, VolumesClient};
use mooseng_net::rpc::{CallError, Channel};
use mooseng_volume::{FederationTable, LinkReport, MemberStatus, Mode, Phase, RegionReport, VolumeKey};
use serde::Serialize;
use utoipa::ToSchema;

const SILENT_AFTER_MS: u64 = 3_000;

/// One region's view of its federation. It has no links while the cluster is in none.
#[derive(Clone, Default)]
pub struct Regions {
    pub name: String,
    /// The region that edits the table.
    pub table_home: String,
    /// All regions, in the order in which changes travel.
    pub ring: Vec<String>,
    pub gateways: Vec<String>,
    pub links: Vec<Link>,
    pub volumes: Vec<Volume>,
}

#[derive(Clone)]
pub struct Link {
    pub name: String,
    /// The freshest report, with the bytes of all gateways.
    pub report: Option<LinkReport>,
}

#[derive(Clone)]
pub struct Volume {
    pub id: VolumeId,
    /// What commands call it: its path, or its number for a caller who may see no paths.
    pub name: String,
    pub mode: Mode,
    pub home: Option<String>,
    /// `None` if no gateway reports a member in this region.
    pub status: Option<MemberStatus>,
    pub lags: Vec<RegionLag>,
    /// Why its resync does not advance. Empty for a caller who may see no paths.
    pub obstacle: Option<String>,
    /// Why its merges keep failing. Empty likewise.
    pub merge_failure: Option<String>,
    /// The members that this region reaches only through another one.
    pub detours: Vec<String>,
}

/// What another region has not acknowledged.
#[derive(Clone, Serialize, ToSchema)]
pub struct RegionLag {
    pub region: String,
    #[serde(rename = "cache")]
    pub is_cache: bool,
    pub changes: u64,
    pub bytes: u64,
    pub age_ms: u64,
}

pub fn mode_name(mode: Mode) -> &'static str {
    match mode {
        Mode::Convergent => "convergent",
        Mode::Home => "home",
        Mode::Strong => "strong",
    }
}

fn region_name(table: &FederationTable, region: RegionId) -> String {
    table.regions.get(&region).map_or_else(|| region.get().to_string(), |entry| entry.name.clone())
}

impl Regions {
    /// `None` outside a federation.
    pub fn federation(&self) -> Option<Federation> {
        self.is_federated().then(|| Federation::of(self))
    }

    /// Asks the root group's leader. Returns `None` if its reply is malformed.
    pub async fn fetch(leader: Channel, now: WallTime, deadline: Instant) -> Result<Option<Self>, CallError> {
        let client = VolumesClient::new(leader);
        let (_, body) = client.describe_region(&BodyOnly {}, Body::Empty, deadline).await?;
        Ok(RegionReport::from_report(&body).ok().map(|report| Self::of(&report, now)))
    }

    pub fn of(report: &RegionReport, now: WallTime) -> Self {
        let Some(table) = &report.table else { return Self::default() };
        let present = table.regions.iter().filter(|(_, entry)| !entry.is_removed);
        let others = present.clone().filter(|(region, _)| **region != report.region);
        let links =
            others.map(|(region, entry)| Link { name: entry.name.clone(), report: link_to(report, *region) });
        let gateways = || report.gateways.iter();
        let volumes = table.volumes.iter().map(|(id, entry)| {
            let key = VolumeKey { id: *id, nonce: entry.nonce };
            let mut members = gateways().flat_map(|gateway| &gateway.volumes);
            let status = members.find(|status| status.progress.volume == key);
            let epoch = status.map(|status| status.progress.position.epoch);
            let detours =
                gateways().flat_map(|gateway| &gateway.detours).filter(|(volume, _)| *volume == key);
            Volume {
                id: *id,
                name: if entry.path.is_empty() { id.get().to_string() } else { entry.path.clone() },
                mode: entry.mode,
                home: epoch
                    .filter(|epoch| entry.mode != Mode::Convergent && epoch.number > 0)
                    .map(|epoch| region_name(table, epoch.home)),
                lags: status.map(|status| lags(table, status, now)).unwrap_or_default(),
                status: status.cloned(),
                obstacle: gateways().find_map(|gateway| gateway.obstacles.get(&key)).cloned(),
                merge_failure: gateways().find_map(|gateway| gateway.merge_failures.get(&key)).cloned(),
                detours: detours.map(|(_, region)| region_name(table, *region)).collect(),
            }
        });
        Self {
            name: region_name(table, report.region),
            table_home: region_name(table, table.position.epoch.home),
            ring: present.map(|(_, entry)| entry.name.clone()).collect(),
            gateways: gateways().map(|report| report.gateway.name.clone()).collect(),
            links: links.collect(),
            volumes: volumes.collect(),
        }
    }

    pub fn is_federated(&self) -> bool {
        !self.name.is_empty()
    }

    pub fn hears(&self, region: &str) -> bool {
        region == self.name || self.links.iter().any(|link| link.name == region && link.is_up())
    }

    /// Directly, or through another member of the volume.
    pub fn reaches(&self, volume: &Volume, region: &str) -> bool {
        self.hears(region) || volume.detours.iter().any(|other| other == region)
    }

    /// The most that any volume of a region is behind.
    pub fn lag_ms(&self, region: &str) -> u64 {
        let lags = self.volumes.iter().flat_map(|volume| &volume.lags);
        lags.filter(|lag| lag.region == region).map(|lag| lag.age_ms).max().unwrap_or(0)
    }
}

fn link_to(report: &RegionReport, region: RegionId) -> Option<LinkReport> {
    let all = report.gateways.iter().flat_map(|gateway| &gateway.links).filter(|link| link.region == region);
    let mut freshest = all.clone().min_by_key(|link| link.silent_ms)?.clone();
    freshest.bytes_sent = all.clone().map(|link| link.bytes_sent).fold(0, u64::saturating_add);
    freshest.bytes_received = all.map(|link| link.bytes_received).fold(0, u64::saturating_add);
    Some(freshest)
}

fn lags(table: &FederationTable, status: &MemberStatus, now: WallTime) -> Vec<RegionLag> {
    let now_ms = u64::try_from(now.0 / 1_000_000).unwrap_or(0);
    let others = status.members.iter().filter(|(_, peer)| peer.region != status.region);
    let mut lags = Vec::from_iter(others.map(|(member, peer)| {
        let lag = status.lags.get(member).copied().unwrap_or_default();
        RegionLag {
            region: region_name(table, peer.region),
            is_cache: peer.is_cache,
            changes: lag.changes,
            bytes: lag.bytes,
            age_ms: lag.oldest.map_or(0, |oldest| now_ms.saturating_sub(oldest.millis())),
        }
    }));
    lags.sort_by(|one, other| one.region.cmp(&other.region));
    lags
}

impl Link {
    pub fn is_up(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.silent_ms < SILENT_AFTER_MS)
    }

    /// In either direction; 0 while the link is down.
    pub fn clock_error_ms(&self) -> u64 {
        match &self.report {
            Some(report) if self.is_up() => report.clock_offset_ms.unsigned_abs(),
            _ => 0,
        }
    }
}

pub(crate) fn percent(used: u64, limit: u64) -> u64 {
    used.saturating_mul(100) / limit.max(1)
}

impl Volume {
    fn phase(&self) -> Option<&Phase> {
        Some(&self.status.as_ref()?.progress.phase)
    }

    pub fn state(&self) -> &'static str {
        match self.phase() {
            None => "not reported",
            Some(Phase::Active) if self.obstacle.is_some() => "awaits resync",
            Some(Phase::Active) => "active",
            Some(Phase::Joining | Phase::Loading { .. } | Phase::Filling) => "resyncing",
            Some(Phase::Leaving) => "leaving",
            Some(Phase::Restored) => "restored",
            Some(Phase::Stopped { .. }) => "stopped",
            Some(Phase::Dropped) => "removed",
        }
    }

    pub fn needs_operator(&self) -> bool {
        matches!(self.phase(), Some(Phase::Restored | Phase::Stopped { .. }))
    }

    pub fn conflicts(&self) -> u64 {
        self.status.as_ref().map_or(0, |status| status.conflicts)
    }

    /// Of the limit for metadata or of that for held data, whichever is nearer.
    pub fn backlog_percent(&self) -> u64 {
        let Some(status) = &self.status else { return 0 };
        let held = percent(status.held_bytes, status.limits.held_bytes_max);
        held.max(percent(status.backlog_bytes, status.settings.backlog_bytes_max))
    }

    pub fn slowest(&self) -> Option<&RegionLag> {
        self.lags.iter().filter(|lag| lag.changes > 0).max_by_key(|lag| lag.changes)
    }

    /// When the backlog is full, if it grows as it has since its oldest change.
    pub fn backlog_ms_left(&self) -> Option<u64> {
        let age_ms = self.slowest().filter(|lag| lag.age_ms > 0)?.age_ms;
        let used = self.backlog_percent().min(100);
        age_ms.saturating_mul(100 - used).checked_div(used)
    }
}
