//! Judges the disks of chunk servers that have several: one line for each faulty disk, or one for a silent host.

use super::Topic;
use crate::disks::{kind_of, labels_of, scrub_ended_seconds, unscrubbed_since_seconds};
use crate::survey::Survey;
use crate::words::{count, human_duration};
use mooseng_net::proto::admin::{ChunkServerHealth, LeaderReport};
use mooseng_net::proto::cluster::{ChunkServerLiveness, DiskState};
use std::collections::{BTreeMap, BTreeSet};

const SCRUB_AGE_DAYS_MAX: u64 = 30;
const DAY_SECONDS: u64 = 86_400;

/// Such as `of node3`.
pub(super) fn place(survey: &Survey, disk: &ChunkServerHealth) -> String {
    survey.host_of(disk.server).map_or(format!("at {}", disk.address), |host| format!("of {}", host.name))
}

/// Warns of each process whose disks all have the same problem. Returns these disks.
pub(super) fn judge_processes(topic: &mut Topic, survey: &Survey, report: &LeaderReport) -> BTreeSet<u64> {
    let mut processes = BTreeMap::<_, Vec<&ChunkServerHealth>>::new();
    for disk in &report.chunk_servers {
        processes.entry((disk.process, &disk.address)).or_default().push(disk);
    }
    let mut covered = BTreeSet::new();
    for disks in processes.values().filter(|disks| disks.len() > 1 && !is_on_silent_voter(survey, disks[0])) {
        if let Some(problem) = shared_problem(survey, disks) {
            let place = place(survey, disks[0]);
            topic.warn(format!("the chunk server {place} with {} disks {problem}", disks.len()));
            covered.extend(disks.iter().map(|disk| disk.server));
        }
    }
    covered
}

/// Then the metadata have the warning and the remedy for its host.
pub(super) fn is_on_silent_voter(survey: &Survey, disk: &ChunkServerHealth) -> bool {
    survey.host_of(disk.server).is_some_and(|host| {
        survey.is_silent(host) && survey.members().iter().any(|member| member.server == host.number)
    })
}

fn shared_problem(survey: &Survey, disks: &[&ChunkServerHealth]) -> Option<String> {
    let start = "run `systemctl start mooseng-chunk` there, or check its log and network";
    if disks.iter().all(|disk| matches!(survey.chunks.get(&disk.server), Some(Err(_)))) {
        return Some(format!("does not answer; {start}"));
    }
    if disks.iter().any(|disk| disk.condition.is_some() || survey.chunks.contains_key(&disk.server)) {
        return None;
    }
    let last = disks.iter().min_by_key(|disk| disk.silent_ms)?;
    let silence = human_duration(last.silent_ms);
    match last.liveness() {
        ChunkServerLiveness::Alive => None,
        ChunkServerLiveness::Unspecified => Some("has not reported to the new leader yet".to_owned()),
        ChunkServerLiveness::Silent => Some(format!("has been silent for {silence}; {start}")),
        ChunkServerLiveness::Lost => {
            let name = survey.host_of(last.server).map_or("HOST", |host| host.name.as_str());
            Some(format!(
                "is lost after {silence} of silence; {start}; if it is gone, run `mooseng host rm {name}`"
            ))
        }
    }
}

/// What a running chunk server reports against one of its disks.
pub(super) fn reported_problem(disk: &ChunkServerHealth) -> Option<String> {
    let condition = disk.condition.as_ref()?;
    let path = if disk.path.is_empty() { "DIRECTORY" } else { disk.path.as_str() };
    let retire = format!("if it is broken, run `mooseng disk rm {}` once it counts as lost", disk.server);
    let lost = if disk.liveness() == ChunkServerLiveness::Lost { "is lost, and " } else { "" };
    let problem = match condition.state() {
        DiskState::Unspecified | DiskState::Serving => return None,
        // The store may hang before it can report a stall.
        DiskState::Opening if !lost.is_empty() => format!(
            "has read only {} % of {path}; if that does not grow, check the disk and the kernel's log; {retire}",
            condition.opened_percent
        ),
        DiskState::Opening => {
            format!("is opening {path}, and has read {} %; wait for it", condition.opened_percent)
        }
        DiskState::Stalled => format!("hangs in {path}; check the disk and the kernel's log; {retire}"),
        DiskState::Failed => {
            let fault = condition.fault.replace(char::is_control, " ");
            format!(
                "cannot use {path} ({fault}); mount or replace the disk, and run `mooseng disk add {path}` on its host"
            )
        }
    };
    Some(format!("{lost}{problem}"))
}

pub(super) fn judge_scrubs(topic: &mut Topic, survey: &Survey, report: &LeaderReport) {
    let ages = report.chunk_servers.iter().filter_map(|disk| {
        Some((survey.time_seconds.saturating_sub(unscrubbed_since_seconds(disk)?) / DAY_SECONDS, disk))
    });
    let overdue = Vec::from_iter(ages.filter(|(days, _)| *days >= SCRUB_AGE_DAYS_MAX));
    if let Some((days, disk)) = overdue.iter().max_by_key(|(days, _)| *days) {
        let event = if scrub_ended_seconds(disk).is_some() { "ended its last" } else { "began its first" };
        topic.warn(format!(
            "the scrub of {} is overdue, so damage may go unnoticed: server {} {} {event} one {days} days ago; \
             raise the rate with `mooseng config set scrub.rate RATE`",
            count(overdue.len() as u64, "disk"),
            disk.server,
            place(survey, disk)
        ));
    }
}

pub(super) fn judge_workers(topic: &mut Topic, report: &LeaderReport) {
    let Ok(label) = report.workers_label.parse() else { return };
    let mut admitted =
        report.chunk_servers.iter().filter(|disk| kind_of(disk).is_in(labels_of(disk), Some(label)));
    if admitted.all(|disk| disk.liveness() == ChunkServerLiveness::Lost) {
        topic.warn(format!(
            "no worker compacts or rewrites files, because no live disk has the label {label}; run \
             `mooseng host label HOST {label}` or `mooseng config reset workers.label`"
        ));
    }
}
