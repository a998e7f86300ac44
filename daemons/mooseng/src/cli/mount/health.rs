//! Readiness and metrics of a mount.

use mooseng_api::http::{Metrics, Monitored};
use mooseng_client::mount::{Mount, MountStats};
use mooseng_core::env::async_trait;
use mooseng_core::id::SessionId;
use mooseng_core::sync::Mutex;
use mooseng_fuse::MountPoint;
use mooseng_net::proto::telemetry::ProcessRole;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct MountRole {
    place: MountPoint,
    /// Set once the mount has a session.
    mount: Mutex<Option<Arc<Mount>>>,
}

impl MountRole {
    pub(super) fn new(place: MountPoint) -> Self {
        Self { place, mount: Mutex::default() }
    }

    pub(super) fn set_mount(&self, mount: Arc<Mount>) {
        *self.mount.lock() = Some(mount);
    }

    fn mount(&self) -> Option<Arc<Mount>> {
        self.mount.lock().clone()
    }

    async fn check(&self) -> Result<MountStats, String> {
        let mount = self.mount().ok_or("no session with the metadata service yet")?;
        // Free space is not cached, so this call reaches the metadata service.
        let space = timeout(STATUS_TIMEOUT, mount.space(mount.root())).await;
        let space = space.map_err(|_| "the metadata service is not responding".to_owned())?;
        space.map_err(|error| format!("the metadata service is not responding: {error}"))?;
        Ok(mount.stats())
    }
}

#[async_trait]
impl Monitored for MountRole {
    fn role(&self) -> ProcessRole {
        ProcessRole::Mount
    }

    /// Ready if the file system is mounted and the metadata service responds.
    async fn ready(&self) -> Result<(), String> {
        self.check().await?;
        if self.place.is_mounted() { Ok(()) } else { Err("not mounted".to_owned()) }
    }

    async fn metrics(&self) -> Metrics {
        metrics(Some(self.check().await.is_ok()), self.mount().map(|mount| mount.stats()))
    }

    async fn local_metrics(&self) -> Metrics {
        metrics(None, self.mount().map(|mount| mount.stats()))
    }

    fn session(&self) -> Option<SessionId> {
        self.mount()?.session_id()
    }
}

type Getter = fn(&MountStats) -> u64;

const GAUGES: [(&str, Getter); 6] = [
    ("open_files", |stats| stats.open_files),
    ("open_directories", |stats| stats.open_directories),
    ("dirty_bytes", |stats| stats.unwritten_bytes),
    ("cache_bytes", |stats| stats.cache_bytes),
    ("delegated_directories", |stats| stats.write_behind.delegations),
    ("queued_changes", |stats| stats.write_behind.queued),
];

const COUNTERS: [(&str, Getter); 6] = [
    ("small_file_hits", |stats| stats.small_file_hits),
    ("local_changes", |stats| stats.write_behind.local_changes),
    ("batches", |stats| stats.write_behind.batches),
    ("directory_recalls", |stats| stats.write_behind.recalls),
    ("late_changes", |stats| stats.write_behind.late_changes),
    ("lost_changes", |stats| stats.write_behind.lost_changes),
];

fn metrics(metadata_up: Option<bool>, stats: Option<MountStats>) -> Metrics {
    let mut metrics = Metrics::default();
    metrics.gauge("mooseng_mount_metadata_up", metadata_up.map(u64::from));
    for (name, get) in GAUGES {
        metrics.gauge(&format!("mooseng_mount_{name}"), stats.as_ref().map(get));
    }
    for (name, get) in COUNTERS {
        let sample = stats.as_ref().map(|stats| (Vec::new(), get(stats)));
        metrics.add(&format!("mooseng_mount_{name}_total"), "counter", sample);
    }
    if let Some(cache) = stats.as_ref().and_then(|stats| stats.disk_cache) {
        metrics.gauge("mooseng_mount_disk_cache_bytes", [cache.bytes]);
        metrics.gauge("mooseng_mount_disk_cache_limit_bytes", [cache.bytes_max]);
        for (name, value) in
            [("hit_bytes", cache.hit_bytes), ("miss_bytes", cache.miss_bytes), ("errors", cache.errors)]
        {
            metrics.add(&format!("mooseng_mount_disk_cache_{name}_total"), "counter", [(Vec::new(), value)]);
        }
    }
    let tables = stats.iter().flat_map(|stats| &stats.tables);
    let sizes = tables.map(|(name, entries)| (name, *entries as u64));
    metrics.gauge_by("mooseng_mount_table_entries", "table", sizes);
    metrics
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_are_exported() {
        let stats = MountStats { open_files: 3, unwritten_bytes: 9, ..MountStats::default() };
        let text = metrics(Some(true), Some(stats)).into_text();
        for line in [
            "mooseng_mount_metadata_up 1",
            "mooseng_mount_open_files 3",
            "mooseng_mount_dirty_bytes 9",
            "mooseng_mount_lost_changes_total 0",
        ] {
            assert!(text.lines().any(|other| other == line), "{line} is not in\n{text}");
        }
        assert!(metrics(Some(false), None).into_text().contains("mooseng_mount_metadata_up 0\n"));
    }
}
