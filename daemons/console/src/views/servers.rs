//! Metadata and chunk servers. Pure.

use crate::cluster::ClusterView;
use crate::processes::Process;
use crate::records::role_of;
use mooseng_admin::disks;
use mooseng_admin::local::is_own_host;
use mooseng_admin::status::state_name;
use mooseng_admin::timestamp::Timestamp;
use mooseng_admin::verdict::drain_state;
use mooseng_admin::words::liveness_name;
use mooseng_core::placement::host_of;
use mooseng_net::proto::admin::{ChunkServerHealth, MemberHealth};
use mooseng_net::proto::cluster::ChunkServerLiveness;
use mooseng_net::proto::raft::ReplicaState;
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A disk is slow if its mean operation takes this long, and this many times as long as on the median disk.
const SLOW_SECONDS_MIN: f32 = 0.05;
const SLOW_FACTOR_MIN: f32 = 5.0;
/// One slow operation on an idle disk means little.
const SLOW_BUSY_MIN: f32 = 0.05;
const GOOD_STATES: [&str; 8] =
    ["alive", "leader", "voter", "standby", "draining", "drained", "maintenance", "unknown"];

#[derive(Clone, Default, Serialize, ToSchema)]
pub(crate) struct Server {
    /// Such as `meta/1` or `chunk/104`.
    pub(crate) source: String,
    pub(crate) server: u64,
    address: String,
    host: String,
    /// Null if the server was started by hand.
    host_number: Option<u64>,
    rack: String,
    /// Its data directory; empty if unknown.
    path: String,
    /// `ssd` or `hdd`; null for a metadata server.
    kind: Option<String>,
    /// Those of `mooseng host label`.
    labels: Vec<String>,
    /// The source of the chunk server that has this disk. `process` describes that with all its disks.
    process_source: Option<String>,
    /// Why the disk has failed.
    fault: Option<String>,
    opened_percent: Option<u32>,
    scrub_ended: Option<Timestamp>,
    /// Such as `alive`, `leader`, `draining`, `no answer`, `opening`, `hung`, `failed`, `silent`, `lost` or `slow disk`.
    pub(crate) state: String,
    pub(crate) in_trouble: bool,
    pub(crate) slow_disk: bool,
    disk_bytes: u64,
    disk_free_bytes: u64,
    /// These two are null until all groups have counted.
    parts_expected: Option<u64>,
    part_bytes: Option<u64>,
    /// The progress of a drain, in words.
    drain: Option<String>,
    maintenance_ms_left: Option<u64>,
    /// Null if it does not report.
    pub(crate) process: Option<Process>,
}

fn meta_server(view: &ClusterView, member: &MemberHealth) -> Server {
    let status = view.survey.replies_of(member).and_then(|replies| replies.status.as_ref().ok());
    let state = match status.and_then(|status| status.groups.first()) {
        None => "no answer",
        Some(group) if group.state() != ReplicaState::Serving => &state_name(group),
        Some(group) if group.disk_stalled => "disk hangs",
        Some(group) if group.journal_full => "disk full",
        Some(_) if member.silent_ms > 0 => "silent",
        Some(_) if view.survey.report().is_some_and(|report| report.server == member.server) => "leader",
        Some(_) if member.votes => "voter",
        Some(_) => "standby",
    };
    let host = view.hosts.iter().find(|host| host.number == member.server);
    Server {
        source: format!("meta/{}", member.server),
        server: member.server,
        address: member.address.clone(),
        path: host.map(|host| host.metadata_path.clone()).unwrap_or_default(),
        host: host_of(&member.address).to_owned(),
        state: state.to_owned(),
        disk_bytes: status.map_or(0, |status| status.disk_bytes),
        disk_free_bytes: status.map_or(0, |status| status.disk_bytes_free),
        ..Server::default()
    }
}

fn chunk_server(view: &ClusterView, chunk: &ChunkServerHealth) -> Server {
    let trouble = disks::trouble(chunk);
    let is_counted = view.report.slices.is_some();
    let state = match view.survey.chunks.get(&chunk.server) {
        _ if view.survey.report().is_none() => "unknown",
        _ if chunk.liveness() == ChunkServerLiveness::Lost => liveness_name(chunk.liveness()),
        _ if chunk.liveness() != ChunkServerLiveness::Alive || trouble.is_some() => {
            trouble.unwrap_or(liveness_name(chunk.liveness()))
        }
        Some(Err(_)) => "no answer",
        Some(Ok(reply)) if !reply.write_error.is_empty() => "cannot write",
        Some(Ok(reply)) if reply.damaged > 0 => "damaged parts",
        _ if chunk.drain.is_some_and(|left| left.parts == 0) => "drained",
        _ if chunk.draining => "draining",
        _ if chunk.maintenance_ms_left.is_some() => "maintenance",
        _ => "alive",
    };
    Server {
        source: format!("chunk/{}", chunk.server),
        server: chunk.server,
        address: chunk.address.clone(),
        host: host_of(&chunk.address).to_owned(),
        rack: chunk.rack.clone(),
        path: chunk.path.clone(),
        kind: Some(disks::kind_of(chunk).name().to_owned()),
        labels: disks::label_names(chunk),
        process_source: Some(format!("chunk/{}", chunk.process)),
        fault: disks::fault(chunk).map(str::to_owned),
        opened_percent: disks::opened_percent(chunk),
        scrub_ended: disks::scrub_ended(chunk),
        state: state.to_owned(),
        disk_bytes: chunk.total,
        disk_free_bytes: chunk.free,
        parts_expected: is_counted.then_some(chunk.parts_expected),
        part_bytes: is_counted.then_some(chunk.part_bytes),
        drain: drain_state(&view.report, chunk).map(|(_, text)| text),
        maintenance_ms_left: chunk.maintenance_ms_left,
        ..Server::default()
    }
}

/// A chunk server that only its own reports show.
fn unlisted(process: &Process) -> Option<Server> {
    Some(Server {
        server: process.source.strip_prefix("chunk/")?.parse().ok()?,
        source: process.source.clone(),
        host: process.host.clone(),
        state: "unknown".to_owned(),
        ..Server::default()
    })
}

/// The mean disk time from which a server of this role counts as slow.
fn slow_seconds(processes: &BTreeMap<String, Process>, role: &str) -> f32 {
    let peers = processes.values().filter(|process| role_of(&process.source) == role);
    let mut means: Vec<f32> = peers.filter_map(|process| process.load.disk_mean_seconds).collect();
    means.sort_by(f32::total_cmp);
    let median = means.get(means.len().saturating_sub(1) / 2).unwrap_or(&0.0);
    SLOW_SECONDS_MIN.max(median * SLOW_FACTOR_MIN)
}

pub(crate) fn list(view: &ClusterView, processes: &BTreeMap<String, Process>) -> Vec<Server> {
    let mut servers = Vec::from_iter(view.members.iter().map(|member| meta_server(view, member)));
    servers.extend(view.report.chunk_servers.iter().map(|chunk| chunk_server(view, chunk)));
    if view.report_ms == 0 {
        servers.extend(processes.values().filter_map(unlisted));
    }
    let mut hosts = BTreeMap::new();
    for host in view.hosts.iter().chain(&view.survey.local_hosts) {
        hosts.insert(format!("meta/{}", host.number), host);
        hosts.extend(host.disks.iter().map(|disk| (format!("chunk/{}", disk.server), host)));
    }
    let limits = BTreeMap::from(["meta", "chunk"].map(|role| (role, slow_seconds(processes, role))));
    for server in &mut servers {
        if let Some(host) = hosts.get(&server.source) {
            server.host_number = Some(host.number);
            if !is_own_host(&host.name, &host.address) {
                server.host.clone_from(&host.name);
            }
        }
        server.process = processes.get(server.process_source.as_ref().unwrap_or(&server.source)).cloned();
        let load = server.process.as_ref().map(|process| process.load).unwrap_or_default();
        server.slow_disk = load.disk_busy >= SLOW_BUSY_MIN
            && load.disk_mean_seconds >= Some(limits[role_of(&server.source)]);
        if server.slow_disk && GOOD_STATES.contains(&server.state.as_str()) {
            server.state = "slow disk".to_owned();
        }
        server.in_trouble = !GOOD_STATES.contains(&server.state.as_str());
    }
    servers
}
