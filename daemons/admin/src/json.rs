//! Formats the status as JSON, with raw numbers.

use crate::disks;
use crate::groups::{GroupSummary, summaries};
use crate::survey::{MetaReplies, Survey};
use crate::verdict::Verdict;
use crate::words::liveness_name;
use crate::{ca, history, rebalance, tolerance};
use mooseng_core::time::WallTime;
use mooseng_machine::calendar::utc;
use mooseng_net::proto::admin::{ChunkServerHealth, LeaderReport};
use mooseng_net::proto::cluster::{DiskSpaceLevel, GroupStatus};
use mooseng_net::proto::raft::ReplicaState;
use serde_json::{Value, json};

pub fn report(survey: &Survey, verdict: &Verdict) -> Value {
    let reasons = verdict.topics.iter().flat_map(|topic| {
        let reasons = topic.reasons.iter();
        reasons.map(|(level, text)| json!({ "level": level.word(), "topic": topic.name, "text": text }))
    });
    let chunks = survey.report().into_iter().flat_map(|report| &report.chunk_servers);
    let totals = survey.report().and_then(history::totals);
    json!({
        "health": verdict.level().word(),
        "reasons": reasons.collect::<Vec<_>>(),
        "servers": survey.servers.iter().map(meta_server).collect::<Vec<_>>(),
        "groups": summaries(survey).iter().map(GroupSummary::to_json).collect::<Vec<_>>(),
        "chunk_servers": chunks.map(|chunk| chunk_server(survey, chunk)).collect::<Vec<_>>(),
        "buckets": survey.report().map(crate::buckets::to_json),
        "tolerance": tolerance::to_json(survey),
        "slices": survey.report().and_then(slices),
        "classes": survey.report().and_then(crate::classes::to_json),
        "pools": survey.report().map(crate::pools::to_json),
        "owners_over_limit": survey.report().map(|report| report.owners_over_limit),
        "trash": totals.map(history::trash_json),
        "snapshots": totals.map(history::snapshots_json),
        "keys": survey.report().and_then(|report| report.keys.as_ref()).map(crate::keys::to_json),
        "backup": survey.report().and_then(backup),
        "metaloggers": survey.report().map(crate::metaloggers::to_json),
        "points": survey.report().map(crate::metaloggers::points_json),
        "rebalance": survey.report().and_then(rebalance::to_json),
        "regions": survey.regions.to_json(),
        "ca_rotation": survey.report().and_then(|report| report.rotation.as_ref()).map(ca::to_json),
    })
}

fn slices(report: &LeaderReport) -> Option<Value> {
    let counts = report.slices.as_ref()?;
    Some(json!({
        "live": counts.live,
        "under_replicated": counts.under_replicated,
        "at_risk": counts.at_risk,
        "repairing": counts.repairing,
        "short_of_servers": counts.short_of_servers,
        "unavailable": counts.unavailable,
        "lost": counts.lost,
        "age_ms": counts.age_ms,
        "garbage": report.garbage,
        "repaired": report.repaired,
        "repair_ms_left": report.repair_ms_left,
        "bytes": report.bytes,
        "dead_bytes": report.bytes_dead,
    }))
}

fn backup(report: &LeaderReport) -> Option<Value> {
    let backup = report.backup.as_ref()?;
    let exists = backup.index != 0;
    Some(json!({
        "index": exists.then_some(backup.index),
        "time": exists.then(|| utc(WallTime(backup.time))),
        "age_ms": exists.then_some(backup.age_ms),
        "running": backup.running || backup.unfinished,
        "count": backup.count,
        "oldest_age_ms": exists.then_some(backup.oldest_age_ms),
        "unconfirmed_restore": backup.unconfirmed,
        "held_slices": backup.held_slices,
        "held_bytes": backup.held_bytes,
        "held_unreadable": backup.held_unreadable,
    }))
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

fn meta_server(MetaReplies { address, status, .. }: &MetaReplies) -> Value {
    let reply = match status {
        Ok(reply) => reply,
        Err(error) => return json!({ "address": address.as_str(), "error": error.to_string() }),
    };
    let groups = reply.groups.iter().map(|group| {
        json!({
            "group": group.group,
            "replica": group.replica,
            "state": state_name(group),
            "leader": group.leader,
            "leader_address": group.leader_address,
            "term": group.term,
            "commit": group.commit,
            "applied": group.applied,
            "last_index": group.last_index,
            "voters": group.voters,
            "learners": group.learners,
            "snapshot_index": group.snapshot_index,
            "sessions": group.sessions,
            "disk_space": space_level_name(group),
            "state_hash": group.state_hash.iter().rev().map(|byte| format!("{byte:02x}")).collect::<String>(),
        })
    });
    json!({
        "address": address.as_str(),
        "cluster": reply.cluster.to_string(),
        "server": reply.server,
        "build": reply.build,
        "disk_bytes": reply.disk_bytes,
        "disk_free_bytes": reply.disk_bytes_free,
        "memory_used_bytes": reply.memory.map(|memory| memory.used),
        "memory_budget_bytes": reply.memory.map(|memory| memory.budget),
        "groups": groups.collect::<Vec<_>>(),
    })
}

fn chunk_server(survey: &Survey, status: &ChunkServerHealth) -> Value {
    let mut entry = json!({
        "server": status.server,
        "address": status.address,
        "rack": status.rack,
        "path": status.path,
        "process": status.process,
        "kind": disks::kind_of(status).name(),
        "labels": disks::label_names(status),
        "trouble": disks::trouble(status),
        "fault": disks::fault(status),
        "opened_percent": disks::opened_percent(status),
        "scrub_ended_seconds": disks::scrub_ended_seconds(status),
        "liveness": liveness_name(status.liveness()),
        "silent_ms": status.silent_ms,
        "parts_expected": status.parts_expected,
        "draining": status.draining,
        "drain": status.drain.map(|left| json!({
            "parts": left.parts,
            "bytes": left.bytes,
            "without_server": left.without_server,
            "without_space": left.without_space,
            "without_rack": left.without_rack,
            "unreadable": left.unreadable,
            "ms_left": left.ms_left,
        })),
        "maintenance_ms_left": status.maintenance_ms_left,
        "disk_bytes": status.total,
        "disk_free_bytes": status.free,
        "disk": (status.disk != 0).then(|| format!("{:016x}", status.disk)),
    });
    match survey.chunks.get(&status.server) {
        None => {}
        Some(Err(error)) => entry["error"] = error.to_string().into(),
        Some(Ok(reply)) => {
            entry["cluster"] = reply.cluster.to_string().into();
            entry["build"] = reply.build.as_str().into();
            entry["parts"] = reply.parts.into();
            entry["bytes"] = reply.bytes.into();
            entry["damaged"] = reply.damaged.into();
            entry["write_error"] = Some(reply.write_error.as_str()).filter(|error| !error.is_empty()).into();
            entry["uploads"] = reply.uploads.into();
            entry["scrubs"] = reply.scrubs.into();
            entry["scrubbed_bytes"] = reply.scrubbed_bytes.into();
        }
    }
    entry
}
