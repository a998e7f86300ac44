//! The reply of `mooseng status`, with raw numbers. A part is null if no leader has reported it.

pub mod text;

use crate::buckets::BucketUse;
use crate::ca::Rotation;
use crate::classes::Class;
use crate::groups::{GroupSummary, summaries};
use crate::history::{SnapshotTotals, TrashTotals};
use crate::keys::Keys;
use crate::metaloggers::{MetaloggerState, RestorePoints};
use crate::pools::PoolUse;
use crate::rebalance::RebalanceProgress;
use crate::regions::Federation;
use crate::survey::{MetaReplies, Survey};
use crate::timestamp::Timestamp;
use crate::tolerance::Tolerances;
use crate::verdict::Verdict;
use crate::words::{liveness_name, present};
use crate::{buckets, classes, disks, history, metaloggers, pools};
use mooseng_net::proto::admin::{ChunkServerHealth, LeaderReport};
use mooseng_net::proto::cluster::{DiskSpaceLevel, GroupStatus};
use mooseng_net::proto::raft::ReplicaState;
use serde::Serialize;
use utoipa::ToSchema;

#[derive(Clone, Serialize, ToSchema)]
pub struct ClusterStatus {
    /// `HEALTHY`, `WARNING` or `ERROR`.
    health: &'static str,
    reasons: Vec<Reason>,
    servers: Vec<MetadataServer>,
    groups: Vec<GroupSummary>,
    chunk_servers: Vec<ChunkServer>,
    buckets: Option<Vec<BucketUse>>,
    tolerance: Tolerances,
    slices: Option<SliceTotals>,
    classes: Option<Vec<Class>>,
    pools: Option<Vec<PoolUse>>,
    owners_over_limit: Option<u64>,
    trash: Option<TrashTotals>,
    snapshots: Option<SnapshotTotals>,
    keys: Option<Keys>,
    backup: Option<LastBackup>,
    metaloggers: Option<Vec<MetaloggerState>>,
    points: Option<RestorePoints>,
    rebalance: Option<RebalanceProgress>,
    regions: Option<Federation>,
    ca_rotation: Option<Rotation>,
}

impl ClusterStatus {
    pub fn of(survey: &Survey, verdict: &Verdict) -> Self {
        let report = survey.report();
        let totals = report.and_then(history::totals);
        Self {
            health: verdict.level().word(),
            reasons: reasons(verdict),
            servers: survey.servers.iter().map(MetadataServer::of).collect(),
            groups: summaries(survey),
            chunk_servers: survey.disks().map(|chunk| ChunkServer::of(survey, chunk)).collect(),
            buckets: report.map(buckets::list),
            tolerance: Tolerances::of(survey),
            slices: report.and_then(SliceTotals::of),
            classes: report.and_then(classes::complete_summaries),
            pools: report.map(pools::labelled),
            owners_over_limit: report.map(|report| report.owners_over_limit),
            trash: totals.map(TrashTotals::of),
            snapshots: totals.map(SnapshotTotals::of),
            keys: report.and_then(|report| report.keys.as_ref()).map(Keys::of),
            backup: report.and_then(LastBackup::of),
            metaloggers: report.map(metaloggers::states),
            points: report.map(RestorePoints::of),
            rebalance: report.and_then(RebalanceProgress::of),
            regions: survey.regions.federation(),
            ca_rotation: report.and_then(|report| report.rotation.as_ref()).map(Rotation::of),
        }
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct Reason {
    pub level: &'static str,
    topic: &'static str,
    pub text: String,
}

pub fn reasons(verdict: &Verdict) -> Vec<Reason> {
    let reasons = verdict.topics.iter().flat_map(|topic| {
        topic.reasons.iter().map(|(level, text)| Reason {
            level: level.word(),
            topic: topic.name,
            text: text.clone(),
        })
    });
    reasons.collect()
}

#[derive(Clone, Serialize, ToSchema)]
pub struct SliceTotals {
    live: u64,
    under_replicated: u64,
    at_risk: u64,
    repairing: u64,
    short_of_servers: u64,
    unavailable: u64,
    lost: u64,
    age_ms: u64,
    garbage: u64,
    repaired: u64,
    bytes: u64,
    repair_ms_left: Option<u64>,
    dead_bytes: u64,
}

impl SliceTotals {
    pub fn of(report: &LeaderReport) -> Option<Self> {
        let counts = report.slices.as_ref()?;
        Some(Self {
            live: counts.live,
            under_replicated: counts.under_replicated,
            at_risk: counts.at_risk,
            repairing: counts.repairing,
            short_of_servers: counts.short_of_servers,
            unavailable: counts.unavailable,
            lost: counts.lost,
            age_ms: counts.age_ms,
            garbage: report.garbage,
            repaired: report.repaired,
            bytes: report.bytes,
            repair_ms_left: report.repair_ms_left,
            dead_bytes: report.bytes_dead,
        })
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct LastBackup {
    number: Option<u64>,
    time: Option<Timestamp>,
    age_ms: Option<u64>,
    running: bool,
    count: u32,
    oldest_age_ms: Option<u64>,
    unconfirmed_restore: bool,
    held_slices: u64,
    held_bytes: u64,
    held_unreadable: u64,
}

impl LastBackup {
    pub fn of(report: &LeaderReport) -> Option<Self> {
        let backup = report.backup.as_ref()?;
        let exists = backup.index != 0;
        Some(Self {
            number: exists.then_some(backup.index),
            time: exists.then(|| Timestamp::from_nanos(backup.time)),
            age_ms: exists.then_some(backup.age_ms),
            running: backup.running || backup.unfinished,
            count: backup.count,
            oldest_age_ms: exists.then_some(backup.oldest_age_ms),
            unconfirmed_restore: backup.unconfirmed,
            held_slices: backup.held_slices,
            held_bytes: backup.held_bytes,
            held_unreadable: backup.held_unreadable,
        })
    }
}

pub fn state_name(group: &GroupStatus) -> String {
    ReplicaState::try_from(group.state)
        .map_or("unknown", |state| state.as_str_name())
        .trim_start_matches("REPLICA_STATE_")
        .to_lowercase()
}

fn space_level_name(group: &GroupStatus) -> String {
    DiskSpaceLevel::try_from(group.space_level)
        .map_or("unknown", |level| level.as_str_name())
        .trim_start_matches("DISK_SPACE_LEVEL_")
        .to_lowercase()
}

#[derive(Clone, Serialize, ToSchema)]
pub struct MetadataServer {
    address: String,
    /// Why it has not answered. The other keys are then null or empty.
    error: Option<String>,
    cluster: Option<String>,
    server: Option<u64>,
    build: Option<String>,
    disk_bytes: Option<u64>,
    disk_free_bytes: Option<u64>,
    memory_used_bytes: Option<u64>,
    memory_budget_bytes: Option<u64>,
    groups: Vec<ReplicaStatus>,
}

impl MetadataServer {
    pub fn of(MetaReplies { address, status, .. }: &MetaReplies) -> Self {
        let reply = status.as_ref().ok();
        let memory = reply.and_then(|reply| reply.memory);
        Self {
            address: address.to_string(),
            error: status.as_ref().err().map(ToString::to_string),
            cluster: reply.map(|reply| reply.cluster.to_string()),
            server: reply.map(|reply| reply.server),
            build: reply.map(|reply| reply.build.clone()),
            disk_bytes: reply.map(|reply| reply.disk_bytes),
            disk_free_bytes: reply.map(|reply| reply.disk_bytes_free),
            memory_used_bytes: memory.map(|memory| memory.used),
            memory_budget_bytes: memory.map(|memory| memory.budget),
            groups: reply.iter().flat_map(|reply| &reply.groups).map(ReplicaStatus::of).collect(),
        }
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct ReplicaStatus {
    group: u64,
    replica: u64,
    leader: u64,
    term: u64,
    commit: u64,
    applied: u64,
    last_index: u64,
    snapshot_index: u64,
    sessions: u64,
    state: String,
    leader_address: String,
    voters: Vec<u64>,
    learners: Vec<u64>,
    disk_space: String,
    state_hash: String,
}

impl ReplicaStatus {
    pub fn of(group: &GroupStatus) -> Self {
        Self {
            group: group.group,
            replica: group.replica,
            leader: group.leader,
            term: group.term,
            commit: group.commit,
            applied: group.applied,
            last_index: group.last_index,
            snapshot_index: group.snapshot_index,
            sessions: group.sessions,
            state: state_name(group),
            leader_address: group.leader_address.clone(),
            voters: group.voters.clone(),
            learners: group.learners.clone(),
            disk_space: space_level_name(group),
            state_hash: group.state_hash.iter().rev().map(|byte| format!("{byte:02x}")).collect(),
        }
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct ChunkServer {
    server: u64,
    process: u64,
    silent_ms: u64,
    parts_expected: u64,
    address: String,
    rack: String,
    path: String,
    kind: &'static str,
    labels: Vec<String>,
    trouble: Option<&'static str>,
    fault: Option<String>,
    opened_percent: Option<u32>,
    scrub_ended: Option<Timestamp>,
    liveness: &'static str,
    draining: bool,
    drain: Option<DrainLeft>,
    maintenance_ms_left: Option<u64>,
    disk_bytes: u64,
    disk_free_bytes: u64,
    file_system: Option<String>,
    /// Why it has not answered. The keys below are then null.
    error: Option<String>,
    cluster: Option<String>,
    build: Option<String>,
    write_error: Option<String>,
    parts: Option<u64>,
    bytes: Option<u64>,
    damaged: Option<u64>,
    uploads: Option<u64>,
    scrubs: Option<u64>,
    scrubbed_bytes: Option<u64>,
}

impl ChunkServer {
    pub fn of(survey: &Survey, status: &ChunkServerHealth) -> Self {
        let asked = survey.chunks.get(&status.server);
        let reply = asked.and_then(|asked| asked.as_ref().ok());
        Self {
            server: status.server,
            process: status.process,
            silent_ms: status.silent_ms,
            parts_expected: status.parts_expected,
            address: status.address.clone(),
            rack: status.rack.clone(),
            path: status.path.clone(),
            kind: disks::kind_of(status).name(),
            labels: disks::label_names(status),
            trouble: disks::trouble(status),
            fault: disks::fault(status).map(str::to_owned),
            opened_percent: disks::opened_percent(status),
            scrub_ended: disks::scrub_ended(status),
            liveness: liveness_name(status.liveness()),
            draining: status.draining,
            drain: DrainLeft::of(status),
            maintenance_ms_left: status.maintenance_ms_left,
            disk_bytes: status.total,
            disk_free_bytes: status.free,
            file_system: (status.disk != 0).then(|| format!("{:016x}", status.disk)),
            error: asked.and_then(|asked| asked.as_ref().err()).map(ToString::to_string),
            cluster: reply.map(|reply| reply.cluster.to_string()),
            build: reply.map(|reply| reply.build.clone()),
            write_error: reply.and_then(|reply| present(&reply.write_error)),
            parts: reply.map(|reply| reply.parts),
            bytes: reply.map(|reply| reply.bytes),
            damaged: reply.map(|reply| reply.damaged),
            uploads: reply.map(|reply| reply.uploads),
            scrubs: reply.map(|reply| reply.scrubs),
            scrubbed_bytes: reply.map(|reply| reply.scrubbed_bytes),
        }
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct DrainLeft {
    parts: u64,
    bytes: u64,
    without_server: u64,
    without_space: u64,
    without_rack: u64,
    unreadable: u64,
    ms_left: Option<u64>,
}

impl DrainLeft {
    pub fn of(status: &ChunkServerHealth) -> Option<Self> {
        let left = status.drain?;
        Some(Self {
            parts: left.parts,
            bytes: left.bytes,
            without_server: left.without_server,
            without_space: left.without_space,
            without_rack: left.without_rack,
            unreadable: left.unreadable,
            ms_left: left.ms_left,
        })
    }
}
