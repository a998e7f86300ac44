//! Readiness, metrics and the log of health changes of a metadata server. All call the server's RPC port, so they
//! reflect what clients see.

use super::changes::HealthChanges;
use mooseng_admin::regions::Regions;
use mooseng_admin::verdict::space_warning;
use mooseng_admin::{ca, disks, history, rebalance};
use mooseng_api::http::{Labels, Metrics, Monitored};
use mooseng_core::env::{Address, async_trait, sleep};
use mooseng_machine::RealEnv;
use mooseng_net::proto::admin::{
    AdminClient, ChunkServerHealth, DrainProgress, HealthReply, HealthRequest, LeaderReport,
    SliceHealthCounts,
};
use mooseng_net::proto::cluster::{
    ChunkServerLiveness, ClusterClient, DiskSpaceLevel, GroupStatus, StatusReply, StatusRequest,
};
use mooseng_net::proto::telemetry::ProcessRole;
use mooseng_net::rpc::{CallError, Channel, ChannelConfig};
use std::sync::Arc;
use std::time::Duration;

const STATUS_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause between two looks for changes.
const CHANGES_PAUSE: Duration = Duration::from_secs(1);
/// The pause while the leader has no valid count. Each call counts one batch of slices.
const COUNTING_PAUSE: Duration = Duration::from_millis(10);

/// Each look asks every group, so both pauses grow by their length for this many groups.
const GROUPS_PER_PAUSE: u32 = 32;

pub(super) struct MetaRole {
    env: RealEnv,
    client: ClusterClient,
}

impl MetaRole {
    pub(super) fn new(env: &RealEnv, address: &Address) -> Self {
        let channel = Channel::new(env, address.clone(), ChannelConfig::default());
        Self { env: env.clone(), client: ClusterClient::new(channel) }
    }

    async fn status(&self) -> Result<StatusReply, CallError> {
        self.client.status(&StatusRequest {}, self.env.clock().now() + STATUS_TIMEOUT).await
    }

    async fn status_and_health(&self, request: HealthRequest) -> (Option<StatusReply>, Option<HealthReply>) {
        let admin = AdminClient::new(self.client.channel().clone());
        // An overloaded server runs only one call per connection.
        let status = self.status().await;
        let health = admin.health(&request, self.env.clock().now() + STATUS_TIMEOUT).await;
        (status.ok(), health.ok())
    }

    /// Only the leader replies.
    async fn region_metrics(&self) -> Metrics {
        let deadline = self.env.clock().now() + STATUS_TIMEOUT;
        let now = self.env.clock().wall();
        match Regions::fetch(self.client.channel().clone(), now, deadline).await {
            Ok(Some(regions)) => super::regions::metrics(&regions),
            _ => Metrics::default(),
        }
    }

    /// Logs one line for each change of the cluster's health. Never returns.
    pub(super) async fn log_changes(self: Arc<Self>) {
        let (mut changes, mut pause) = (HealthChanges::default(), CHANGES_PAUSE);
        loop {
            sleep(&self.env, pause).await;
            let (mut status, mut health) = self.status_and_health(HealthRequest { brief: true }).await;
            // That line says how full the disks are.
            if health.iter().flat_map(|health| &health.report).any(|report| changes.is_rebalance_news(report))
            {
                (status, health) = self.status_and_health(HealthRequest::default()).await;
            }
            let is_counting = health.iter().flat_map(|health| &health.report).any(|report| report.counting);
            let groups = status.as_ref().map_or(0, |status| status.cluster_groups.len()) as u32;
            pause =
                if is_counting { COUNTING_PAUSE } else { CHANGES_PAUSE } * (1 + groups / GROUPS_PER_PAUSE);
            if let (Some(group), Some(health)) =
                (status.as_ref().and_then(|status| status.groups.first()), &health)
            {
                changes.observe(group, health).iter().for_each(|event| self.env.log_event(event));
            }
        }
    }
}

#[async_trait]
impl Monitored for MetaRole {
    fn role(&self) -> ProcessRole {
        ProcessRole::Meta
    }

    async fn ready(&self) -> Result<(), String> {
        match self.status().await {
            Ok(reply) => ready(&reply),
            Err(error) => Err(format!("the server is not responding: {error}")),
        }
    }

    async fn metrics(&self) -> Metrics {
        let (status, health) = self.status_and_health(HealthRequest::default()).await;
        let mut all = metrics(status.as_ref()).and(health.as_ref().map(cluster_metrics).unwrap_or_default());
        all.gauge("mooseng_meta_keys_locked", health.as_ref().map(|health| u64::from(health.locked_keys)));
        let is_leader = health.is_some_and(|health| health.report.is_some());
        if is_leader { all.and(self.region_metrics().await) } else { all }
    }

    async fn local_metrics(&self) -> Metrics {
        metrics(self.status().await.ok().as_ref())
    }
}

/// Ready if each of the server's groups has a known leader and enough disk space to grow.
fn ready(reply: &StatusReply) -> Result<(), String> {
    if reply.groups.is_empty() {
        return Err("the server has no replica yet".to_owned());
    }
    match reply.groups.iter().find(|group| group.leader == 0) {
        Some(group) => Err(format!("no known leader for group {}", group.group)),
        None => space_warning(reply).map_or(Ok(()), |warning| Err(warning.to_owned())),
    }
}

type Getter = fn(&GroupStatus) -> u64;

const GAUGES: [(&str, Getter); 11] = [
    ("term", |group| group.term),
    ("has_leader", |group| u64::from(group.leader != 0)),
    ("voters", |group| group.voters.len() as u64),
    ("is_leader", |group| u64::from(group.leader != 0 && group.leader == group.replica)),
    ("log_last_index", |group| group.last_index),
    ("log_commit_index", |group| group.commit),
    ("log_applied_index", |group| group.applied),
    ("snapshot_index", |group| group.snapshot_index),
    ("sessions", |group| group.sessions),
    ("quiescent", |group| u64::from(group.quiescent)),
    ("disk_full", |group| u64::from(group.space_level() > DiskSpaceLevel::Enough)),
];

fn metrics(reply: Option<&StatusReply>) -> Metrics {
    let mut metrics = Metrics::default();
    metrics.gauge("mooseng_meta_up", [u64::from(reply.is_some())]);
    metrics.gauge("mooseng_meta_disk_bytes", reply.map(|reply| reply.disk_bytes));
    metrics.gauge("mooseng_meta_disk_free_bytes", reply.map(|reply| reply.disk_bytes_free));
    let memory = reply.and_then(|reply| reply.memory);
    metrics.gauge("mooseng_meta_memory_used_bytes", memory.map(|memory| memory.used));
    metrics.gauge("mooseng_meta_memory_budget_bytes", memory.map(|memory| memory.budget));
    let groups = || reply.iter().flat_map(|reply| &reply.groups);
    for (name, get) in GAUGES {
        let values = groups().map(|group| (group.group, get(group)));
        metrics.gauge_by(&format!("mooseng_group_{name}"), "group", values);
    }
    let inodes = groups().filter_map(|group| Some((group.group, group.inodes?)));
    metrics.gauge_by("mooseng_group_inodes", "group", inodes);
    let tables = groups().flat_map(|status| {
        let labels = |name: &str| vec![("group", status.group.to_string()), ("table", name.to_owned())];
        status.tables.iter().map(move |table| (labels(&table.name), table.entries))
    });
    metrics.add("mooseng_group_table_entries", "gauge", tables);
    let groups = reply.iter().flat_map(|reply| &reply.cluster_groups);
    let sizes = groups.clone().map(|group| (group.group, group.memory_bytes));
    metrics.gauge_by("mooseng_group_memory_bytes", "group", sizes);
    let leaving = groups.clone().map(|group| (group.group, group.leaving.into()));
    metrics.gauge_by("mooseng_group_leaving", "group", leaving);
    metrics.gauge_by("mooseng_group_slots", "group", groups.map(|group| (group.group, group.slots.into())));
    metrics
}

type CountGetter = fn(&SliceHealthCounts) -> u64;

const SLICE_GAUGES: [(&str, CountGetter); 6] = [
    ("slices", |counts| counts.live),
    ("slices_under_replicated", |counts| counts.under_replicated),
    ("slices_at_risk", |counts| counts.at_risk),
    ("slices_repairing", |counts| counts.repairing),
    ("slices_unavailable", |counts| counts.unavailable),
    ("slices_lost", |counts| counts.lost),
];

/// The facts behind `mooseng status`. Only a confirmed leader has any.
fn cluster_metrics(health: &HealthReply) -> Metrics {
    let Some(report) = &health.report else { return Metrics::default() };
    let voters = || health.members.iter().filter(|member| member.votes);
    let chunks =
        |liveness| report.chunk_servers.iter().filter(|chunk| chunk.liveness() == liveness).count() as u64;
    let mut metrics = Metrics::default();
    for (name, value) in [
        ("voters", voters().count() as u64),
        ("voters_silent", voters().filter(|voter| voter.silent_ms > 0).count() as u64),
        ("chunk_servers", report.chunk_servers.len() as u64),
        ("chunk_servers_alive", chunks(ChunkServerLiveness::Alive)),
        ("chunk_servers_silent", chunks(ChunkServerLiveness::Silent)),
        ("chunk_servers_lost", chunks(ChunkServerLiveness::Lost)),
        ("owner_quotas", report.owner_quotas),
        ("owners_over_limit", report.owners_over_limit),
        ("slices_counted", u64::from(report.slices.is_some())),
        ("restore_unconfirmed", u64::from(report.backup.is_some_and(|backup| backup.unconfirmed))),
        ("ca_rotation_step", report.rotation.as_ref().map_or(0, ca::step_number)),
        ("ca_rotation_stuck", u64::from(report.rotation.as_ref().is_some_and(|rotation| rotation.stuck))),
    ] {
        metrics.gauge(&format!("mooseng_cluster_{name}"), [value]);
    }
    for (name, get) in SLICE_GAUGES {
        metrics.gauge(&format!("mooseng_cluster_{name}"), report.slices.as_ref().map(get));
    }
    for (name, sum) in
        [("data_bytes", report.bytes), ("dead_bytes", report.bytes_dead), ("slices_garbage", report.garbage)]
    {
        metrics.gauge(&format!("mooseng_cluster_{name}"), report.silent_groups.is_empty().then_some(sum));
    }
    tolerance_metrics(&mut metrics, report);
    history_metrics(&mut metrics, report);
    super::buckets::add_metrics(&mut metrics, report);
    super::classes::add_metrics(&mut metrics, report);
    super::metaloggers::add_metrics(&mut metrics, report);
    key_metrics(&mut metrics, report);
    mode_metrics(&mut metrics, report);
    disk_metrics(&mut metrics, report);
    rebalance_metrics(&mut metrics, report);
    metrics.add("mooseng_cluster_parts_repaired_total", "counter", [(Labels::new(), report.repaired)]);
    metrics
}

fn tolerance_metrics(metrics: &mut Metrics, report: &LeaderReport) {
    let tolerance = report.tolerance.as_ref();
    let failures = tolerance.and_then(|tolerance| tolerance.least).into_iter().flat_map(|least| {
        [("server", least.servers), ("disk", least.disks), ("host", least.hosts), ("rack", least.racks)]
    });
    let failures = failures.map(|(domain, count)| (domain, count.into()));
    metrics.gauge_by("mooseng_cluster_failures_tolerated", "domain", failures);
    let classes = tolerance.into_iter().flat_map(|tolerance| {
        [("host", &tolerance.classes_needing_a_host), ("rack", &tolerance.classes_needing_a_rack)]
    });
    let classes = classes.map(|(domain, all)| (domain, all.len() as u64));
    metrics.gauge_by("mooseng_cluster_classes_at_risk", "domain", classes);
}

fn history_metrics(metrics: &mut Metrics, report: &LeaderReport) {
    let totals = history::totals(report);
    metrics.gauge("mooseng_cluster_trash_files", totals.map(|totals| totals.trash_files));
    metrics.gauge("mooseng_cluster_trash_bytes", totals.map(|totals| totals.trash_bytes));
    metrics.gauge("mooseng_cluster_snapshots", totals.map(|totals| totals.snapshots));
    metrics.gauge("mooseng_cluster_snapshot_bytes", totals.map(|totals| totals.snapshot_bytes));
    metrics.gauge("mooseng_cluster_schedules", totals.map(|totals| totals.schedules));
    let known = report.history.unwrap_or_default();
    metrics.gauge("mooseng_cluster_trash_purged_early", [u64::from(history::is_purging_early(&known))]);
    metrics.gauge("mooseng_cluster_schedules_missed", [known.schedules_missed]);
    metrics.gauge("mooseng_cluster_sweep_lag_seconds", [known.sweep_lag_ms / 1_000]);
}

fn key_metrics(metrics: &mut Metrics, report: &LeaderReport) {
    let Some(keys) = report.keys.as_ref().filter(|keys| keys.complete) else { return };
    let versions = keys.versions.iter().map(|status| {
        let labels = vec![("key", status.name.clone()), ("version", status.version.to_string())];
        (labels, status.used.unwrap_or_default().bytes)
    });
    metrics.add("mooseng_cluster_key_bytes", "gauge", versions);
    metrics.gauge("mooseng_cluster_unencrypted_bytes", [keys.without_key.unwrap_or_default().bytes]);
    metrics.gauge("mooseng_cluster_erased_bytes", [keys.erased.unwrap_or_default().bytes]);
}

fn rebalance_metrics(metrics: &mut Metrics, report: &LeaderReport) {
    let (range, moved) = (rebalance::utilisation_range(report), report.rebalance.unwrap_or_default());
    metrics.gauge("mooseng_cluster_utilisation_min_ppm", range.map(|(min, _)| min));
    metrics.gauge("mooseng_cluster_utilisation_max_ppm", range.map(|(_, max)| max));
    metrics.gauge("mooseng_cluster_rebalance_running", [u64::from(rebalance::is_running(report))]);
    metrics.gauge("mooseng_cluster_rebalance_failing", [u64::from(moved.failing_server != 0)]);
    metrics.add("mooseng_cluster_rebalance_parts_total", "counter", [(Labels::new(), moved.parts_moved)]);
    metrics.add("mooseng_cluster_rebalance_bytes_total", "counter", [(Labels::new(), moved.bytes_moved)]);
}

fn disk_metrics(metrics: &mut Metrics, report: &LeaderReport) {
    let all = || report.chunk_servers.iter();
    for state in ["opening", "hung", "failed"] {
        let count = all().filter(|disk| disks::trouble(disk) == Some(state)).count();
        metrics.gauge(&format!("mooseng_cluster_disks_{state}"), [count as u64]);
    }
    let oldest = all().filter_map(disks::unscrubbed_since_seconds).min();
    metrics.gauge("mooseng_cluster_oldest_scrub_timestamp_seconds", oldest);
}

fn mode_metrics(metrics: &mut Metrics, report: &LeaderReport) {
    let servers = |is: fn(&ChunkServerHealth) -> bool| {
        [report.chunk_servers.iter().filter(|chunk| is(chunk)).count() as u64]
    };
    metrics.gauge("mooseng_cluster_chunk_servers_draining", servers(|chunk| chunk.draining));
    metrics.gauge(
        "mooseng_cluster_chunk_servers_in_maintenance",
        servers(|chunk| chunk.maintenance_ms_left.is_some()),
    );
    let parts = |get: fn(DrainProgress) -> u64| {
        report
            .slices
            .map(|_| report.chunk_servers.iter().filter_map(|chunk| chunk.drain).map(get).sum::<u64>())
    };
    metrics.gauge("mooseng_cluster_drain_parts_left", parts(|left| left.parts));
    let blocked =
        |left: DrainProgress| left.without_server + left.without_space + left.without_rack + left.unreadable;
    metrics.gauge("mooseng_cluster_drain_parts_blocked", parts(blocked));
    metrics.gauge("mooseng_cluster_repair_seconds_left", report.repair_ms_left.map(|ms| ms / 1_000));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(leader: u64) -> StatusReply {
        let group =
            GroupStatus { group: 1, replica: 3, leader, term: 7, applied: 40, ..GroupStatus::default() };
        StatusReply { server: 3, groups: vec![group], ..StatusReply::default() }
    }

    #[test]
    fn readiness_requires_a_leader_and_disk_space() {
        assert_eq!(ready(&reply(2)), Ok(()));
        assert_eq!(ready(&reply(0)), Err("no known leader for group 1".to_owned()));
        assert!(ready(&StatusReply::default()).is_err());
        let mut short = reply(2);
        short.groups[0].space_level = DiskSpaceLevel::NearlyFull as i32;
        assert_eq!(ready(&short), Err("disk nearly full, growth refused".to_owned()));
    }

    #[test]
    fn slices_that_are_not_counted_have_no_samples() {
        assert_eq!(cluster_metrics(&HealthReply::default()).into_text(), "");
        let text = |slices| {
            let report = Some(LeaderReport { slices, ..LeaderReport::default() });
            cluster_metrics(&HealthReply { report, ..Default::default() }).into_text()
        };
        assert!(text(None).contains("\nmooseng_cluster_slices_counted 0\n"));
        assert!(!text(None).contains("\nmooseng_cluster_slices_lost "));
        let counts = SliceHealthCounts { lost: 3, ..SliceHealthCounts::default() };
        assert!(text(Some(counts)).contains("\nmooseng_cluster_slices_lost 3\n"));
    }

    #[test]
    fn metrics_are_labeled_by_group() {
        let text = metrics(Some(&reply(3))).into_text();
        for line in [
            "mooseng_meta_up 1",
            "mooseng_group_has_leader{group=\"1\"} 1",
            "mooseng_group_is_leader{group=\"1\"} 1",
            "mooseng_group_log_applied_index{group=\"1\"} 40",
        ] {
            assert!(text.lines().any(|other| other == line), "{line} is not in\n{text}");
        }
        assert!(metrics(None).into_text().contains("mooseng_meta_up 0\n"));
    }
}
