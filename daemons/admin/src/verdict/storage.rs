//! Judges the chunk servers and the slices by the leader's report.

use super::drain::{DrainState, drain_state};
use super::{Topic, disks, writes};
use crate::rebalance;
use crate::survey::{IncompleteFile, Survey};
use crate::words::{count, human_duration, human_estimate, human_size, silent_groups};
use mooseng_net::proto::admin::{ChunkServerHealth, LeaderReport, SliceHealthCounts};
use mooseng_net::proto::backup::BackupReport;
use mooseng_net::proto::cluster::ChunkServerLiveness;
use mooseng_net::proto::hosts::{HostStage, HostStatus};
use std::collections::BTreeMap;

/// A chunk server with less free space than two of the largest parts counts as full.
const FREE_BYTES_MIN: u64 = 128 << 20;
/// The age of older counts is shown. Parts in a newer count still exist, because deletion waits twice as long.
const FRESH_MS_MAX: u64 = 5_000;
const UNPROTECTED_MS_MAX: u64 = 86_400_000;

pub(super) fn judge_servers(topic: &mut Topic, survey: &Survey, report: &LeaderReport) {
    let all = &report.chunk_servers;
    for host in survey.hosts.iter().filter(|host| host.stage() == HostStage::Member) {
        judge_disks(topic, report, host);
    }
    if all.is_empty() {
        topic.facts.push("none".to_owned());
        return topic.error(format!(
            "writes fail: file data cannot be stored; add chunk servers with {}",
            add_command(survey)
        ));
    }
    let alive = || all.iter().filter(|chunk| chunk.liveness() == ChunkServerLiveness::Alive);
    // Servers on one disk share its space, and fail together. A disk of 0 is unknown.
    let mut disks = BTreeMap::<_, Vec<&ChunkServerHealth>>::new();
    for chunk in alive() {
        disks.entry((chunk.disk, (chunk.disk == 0).then_some(chunk.server))).or_default().push(chunk);
    }
    let sum = |bytes: fn(&ChunkServerHealth) -> u64| {
        human_size(disks.values().map(|servers| bytes(servers[0])).fold(0, u64::saturating_add))
    };
    let (free, total) = (sum(|chunk| chunk.free), sum(|chunk| chunk.total));
    topic.facts.push(format!("{} of {} alive, {free} of {total} free", alive().count(), all.len()));
    for servers in disks.values().filter(|servers| servers.len() > 1) {
        let numbers: Vec<String> = servers.iter().map(|chunk| chunk.server.to_string()).collect();
        topic.facts.push(format!("servers {} share a disk", numbers.join(", ")));
    }
    let covered = disks::judge_processes(topic, survey, report);
    for chunk in all {
        if let Some(Ok(reply)) = survey.chunks.get(&chunk.server)
            && reply.generation > survey.generation()
        {
            topic.error(format!(
                "server {} follows a restored or recovered cluster, so these metadata servers are outdated, and all \
                 that they accept will be LOST; stop writing, copy new files elsewhere, and start the restored server",
                chunk.server
            ));
        } else if disks::is_on_silent_voter(survey, chunk) {
            topic.facts.push(format!(
                "server {} {} is silent with its host",
                chunk.server,
                disks::place(survey, chunk)
            ));
        } else if !covered.contains(&chunk.server)
            && let Some(problem) = disks::reported_problem(chunk).or_else(|| problem(survey, report, chunk))
        {
            topic.warn(format!("server {} {} {problem}", chunk.server, disks::place(survey, chunk)));
        }
        judge_mode(topic, report, chunk);
    }
    disks::judge_scrubs(topic, survey, report);
    disks::judge_workers(topic, report);
    topic.facts.extend(rebalance::describe(report).filter(|_| rebalance::is_running(report)));
    if let Some(warning) = rebalance::warning(report) {
        topic.warn(warning);
    }
    writes::judge_chunk_servers(topic, survey, report);
}

pub(super) fn add_command(survey: &Survey) -> &'static str {
    if survey.has_hosts() {
        "`mooseng token create host` or `mooseng disk add DIRECTORY`"
    } else {
        "`mooseng server chunk --create`"
    }
}

/// Judges the disks that the leader's report lacks.
fn judge_disks(topic: &mut Topic, report: &LeaderReport, host: &HostStatus) {
    let name = &host.name;
    let is_registered = |server| report.chunk_servers.iter().any(|chunk| chunk.server == server);
    if !host.metadata && !host.disks.is_empty() && !host.disks.iter().any(|disk| is_registered(disk.server)) {
        if !host.disks.iter().any(|disk| disk.unregistered) {
            return topic.warn(format!(
                "{name} has only retired disks; run `mooseng disk add DIRECTORY` there, or \
                 `mooseng host rm {name}`"
            ));
        }
        return topic.warn(format!(
            "{name} has joined, but has no registered chunk server; start its servers and read their logs, or run \
             `mooseng host rm {name}`"
        ));
    }
    for disk in host.disks.iter().filter(|disk| disk.unregistered) {
        let (server, disk) = (disk.server, &disk.name);
        topic.warn(format!(
            "server {server} of {name} has never registered; run `systemctl start mooseng-chunk` there and \
             look for disk {disk} in its log, or remove it with `mooseng disk rm {server} --force`"
        ));
    }
}

/// A drain or maintenance is no reason for a warning by itself.
fn judge_mode(topic: &mut Topic, report: &LeaderReport, chunk: &ChunkServerHealth) {
    let name = format!("server {}", chunk.server);
    if let Some(left) = chunk.maintenance_ms_left {
        topic.facts.push(format!("{name} is in maintenance for another {}", human_duration(left)));
    }
    match drain_state(report, chunk) {
        Some((DrainState::Moving | DrainState::Drained, text)) => topic.facts.push(format!("{name} {text}")),
        Some((DrainState::Hindered | DrainState::Stuck, text)) => topic.warn(format!("{name} {text}")),
        None => {}
    }
}

/// The first advice for a server that does not run.
fn check_disk(survey: &Survey, chunk: &ChunkServerHealth) -> String {
    let mut disks = survey.hosts.iter().flat_map(|host| &host.disks);
    match disks.find(|disk| disk.server == chunk.server) {
        _ if chunk.path.is_empty() => String::new(),
        Some(disk) => format!("check that disk {} is mounted for {}, and ", disk.name, chunk.path),
        None => "check that its disk is mounted, and ".to_owned(),
    }
}

fn problem(survey: &Survey, report: &LeaderReport, chunk: &ChunkServerHealth) -> Option<String> {
    // The leader's scans may take hours to notice an emptied disk. An old count includes parts deleted since.
    let is_fresh = report.slices.is_some_and(|counts| counts.age_ms <= FRESH_MS_MAX);
    let parts_min = if is_fresh { chunk.parts_expected } else { chunk.parts_expected / 2 };
    let silence = human_duration(chunk.silent_ms);
    let unit =
        survey.host_of(chunk.server).map(|host| format!("`systemctl start mooseng-chunk` on {}", host.name));
    let start = unit.as_deref().unwrap_or("`mooseng server chunk`");
    let check = check_disk(survey, chunk);
    Some(match (chunk.liveness(), survey.chunks.get(&chunk.server)) {
        (ChunkServerLiveness::Unspecified, _) => "has not reported to the new leader yet".to_owned(),
        (ChunkServerLiveness::Silent, _) => {
            format!("has been silent for {silence}; {check}start it with {start}, or read its log if it runs")
        }
        (ChunkServerLiveness::Lost, Some(Ok(_))) => format!(
            "is lost after {silence} of silence, but runs; read its log, and check that its settings name the current \
             metadata servers"
        ),
        (ChunkServerLiveness::Lost, _) if report.backup.is_some_and(|backup| backup.unconfirmed) => {
            format!("is lost after {silence} of silence; {check}start it with {start}")
        }
        (ChunkServerLiveness::Lost, _) => {
            let retire = format!("`mooseng disk rm {}`", chunk.server);
            let format_with = if unit.is_some() { "disk add DIRECTORY" } else { "server chunk --create" };
            format!(
                "is lost after {silence} of silence; {check}start it with {start}, or remove it with {retire}; \
                 a new, empty disk needs `mooseng {format_with}`"
            )
        }
        (ChunkServerLiveness::Alive, Some(Err(error))) => {
            format!("does not answer ({error}); {check}start it with {start}, or check the network")
        }
        (ChunkServerLiveness::Alive, Some(Ok(reply))) if !reply.write_error.is_empty() => format!(
            "takes no new parts, because its disk refuses writes ({}); repair the disk, or run `mooseng disk drain {}`",
            reply.write_error, chunk.server
        ),
        (ChunkServerLiveness::Alive, Some(Ok(reply))) if reply.parts < parts_min => format!(
            "stores only {} of {}; the counts below miss that until the leader has scanned it",
            reply.parts,
            count(chunk.parts_expected, "part")
        ),
        // With millions of slices, the counts take minutes to include new damage.
        (ChunkServerLiveness::Alive, Some(Ok(reply))) if reply.damaged > 0 => {
            format!("has found {}; check its disk", count(reply.damaged, "damaged part"))
        }
        (ChunkServerLiveness::Alive, _) if chunk.free < FREE_BYTES_MIN => {
            format!("has only {} free; {}", human_size(chunk.free), writes::space_remedy(report))
        }
        (ChunkServerLiveness::Alive, _) => return None,
    })
}

pub(super) fn judge_data(topic: &mut Topic, survey: &Survey, report: &LeaderReport) {
    let Some(counts) = &report.slices else {
        topic.facts.push("not counted yet".to_owned());
        if let Some(silent) = silent_groups(&report.silent_groups) {
            return topic.error(format!("{silent}, so the health of the data is unknown"));
        }
        let why = if report.counting { "is still counting" } else { "waits for heartbeats before it counts" };
        return topic.warn(format!("the leader {why}; follow it with `mooseng status --watch`"));
    };
    let SliceHealthCounts { live, under_replicated, at_risk, unavailable, lost, age_ms, .. } = *counts;
    let (slices, unreadable) = (|number| count(number, "slice"), unavailable.saturating_add(lost));
    let end =
        report.repair_ms_left.map_or(String::new(), |ms| format!("; repair ends in {}", human_estimate(ms)));
    topic.facts.push(format!(
        "{} under-replicated, {at_risk} at risk, {unreadable} unreadable{end}",
        slices(under_replicated)
    ));
    let (stored, dead) = (human_size(report.bytes), human_size(report.bytes_dead));
    topic.facts.push(format!("{stored} in {}, {dead} reclaimable", slices(live)));
    if age_ms > FRESH_MS_MAX {
        topic.facts.push(format!("this count began {} ago", human_duration(age_ms)));
    }
    // The leader needs 3 s to call them silent, and may still hear a server that this computer cannot reach.
    if survey.chunks.values().any(Result::is_err) {
        topic.facts.push("parts on servers that do not answer still count as present".to_owned());
    }
    let list = "`mooseng file find --unreadable` lists the files";
    if lost > 0 {
        topic.error(format!(
            "{} cannot be read: too many parts are damaged or on lost servers; bring those servers back with \
             their disks; {list}",
            slices(lost)
        ));
    }
    if unavailable > 0 {
        topic.error(format!("{} cannot be read until silent servers return; {list}", slices(unavailable)));
    }
    judge_redundancy(topic, survey, report, counts);
}

fn judge_redundancy(topic: &mut Topic, survey: &Survey, report: &LeaderReport, counts: &SliceHealthCounts) {
    let SliceHealthCounts { under_replicated, at_risk, repairing, short_of_servers, .. } = *counts;
    let slices = |number| count(number, "slice");
    if at_risk > 0 {
        let list = "`mooseng file find --at-risk` lists the files";
        topic.warn_of_effect(
            survey,
            format!("one more failure can make {} unreadable; {list}", slices(at_risk)),
        );
    }
    if short_of_servers > 0 {
        let (slices, add) = (slices(short_of_servers), add_command(survey));
        topic.warn_of_effect(
            survey,
            format!("too few servers are alive to complete {slices}; add one with {add}"),
        );
    }
    if repairing > short_of_servers {
        let (slices, parts) = (slices(repairing - short_of_servers), count(report.repaired, "part"));
        topic.warn_of_effect(
            survey,
            format!("repair is pending for {slices}; this leader has rebuilt {parts}"),
        );
    }
    if under_replicated > repairing {
        let slices = slices(under_replicated - repairing);
        topic.warn_of_effect(
            survey,
            format!("silent servers hold parts of {slices}; repair begins when they count as lost"),
        );
    }
}

/// Names the remedy for slices that repair cannot complete. A hostile client can commit such slices.
pub(super) fn judge_incomplete(topic: &mut Topic, file: &IncompleteFile) {
    let remedy = "if repair cannot complete them, restore or remove them, and revoke an export that \
                  keeps writing such files";
    let list = "`mooseng file find --incomplete` lists";
    topic.warn(match file {
        IncompleteFile::Path(path) => {
            format!(
                "missing parts hold up restarts and drains: {list} {path} and any other such files; {remedy}"
            )
        }
        IncompleteFile::Unknown => {
            format!("missing parts hold up restarts and drains: {list} the files; {remedy}")
        }
        IncompleteFile::Nameless => {
            "missing parts can hold up restarts and drains, but no listed file has them; if that \
            lasts, purge the trash that `mooseng cluster fsck` names, end the session that keeps a removed file open \
            (`mooseng cluster session ls`), and take a new backup if you keep one"
                .to_owned()
        }
    });
}

/// The claim of an export changes no verdict.
pub(super) fn judge_lost_and_found(topic: &mut Topic, report: &LeaderReport) {
    let sessions = report.lost_and_found_sessions.iter();
    topic.facts.extend(
        sessions.map(|session| format!("session {session} reports files in its export's lost+found")),
    );
    for directory in &report.lost_and_found {
        topic.warn(format!(
            "a mount has saved files that lost their names in {}; move or remove them",
            directory.escape_debug()
        ));
    }
}

/// The claim of an export changes no verdict.
pub(super) fn judge_stalls(topic: &mut Topic, report: &LeaderReport) {
    for session in &report.stalled_sessions {
        topic.warn(format!(
            "the write-back of session {session} makes no progress; `mooseng cluster session ls` names its mount, and \
             `mooseng debug profile` there shows the cause"
        ));
    }
    let sessions = report.stalled_export_sessions.iter();
    topic.facts.extend(sessions.map(|session| format!("session {session} reports a stalled write-back")));
}

/// Copies do not help against a mistake, or the loss of the metadata. `mooseng up` is only for trials.
pub(super) fn judge_protection(topic: &mut Topic, survey: &Survey, report: &LeaderReport) {
    let backup = report.backup.unwrap_or_default();
    let is_protected = backup.index != 0 || !report.metaloggers.is_empty();
    if !survey.hosts.is_empty() && !is_protected && backup.files_age_ms >= UNPROTECTED_MS_MAX {
        topic.warn(
            "the files have neither a backup nor a metalogger; take one with `mooseng backup create FILE`",
        );
    }
}

pub(super) fn judge_remote(topic: &mut Topic, survey: &Survey, report: &LeaderReport) {
    if report.remote_slices > 0 {
        let is_cut_off =
            survey.regions.gateways.is_empty() || survey.regions.links.iter().any(|link| !link.is_up());
        let effect = if is_cut_off { ", and reads of those in a silent region fail" } else { "" };
        topic.facts.push(format!(
            "only other regions have the data of {}{effect}",
            count(report.remote_slices, "slice")
        ));
    }
}

pub(super) fn judge_backup(topic: &mut Topic, backup: &BackupReport) {
    let held = human_size(backup.held_bytes);
    if backup.unconfirmed {
        topic.warn("the cluster was restored or recovered, so it deletes no data and removes no server; check your files, \
             then run `mooseng cluster confirm`".to_owned());
    }
    let age = human_duration(backup.age_ms);
    // Restore points share the held slices, so their line has the sum.
    let holding = |verb| if backup.points > 0 { String::new() } else { format!(" and {verb} {held}") };
    if backup.count > 1 {
        let oldest = human_duration(backup.oldest_age_ms);
        topic.facts.push(format!("{} backups are {age} to {oldest} old{}", backup.count, holding("hold")));
    } else if backup.index != 0 {
        topic.facts.push(format!("the newest backup is {age} old{}", holding("holds")));
    } else if backup.held_slices > 0 && !backup.running && backup.points == 0 {
        topic.facts.push(format!("freeing {held} that a backup held"));
    }
    if backup.running || backup.unfinished {
        topic.facts.push("a backup has begun and is not complete".to_owned());
    }
    if backup.held_unreadable > 0 && backup.index != 0 {
        let slices = count(backup.held_unreadable, "slice");
        topic.warn(format!(
            "{slices} of backups cannot be read; take a new one with `mooseng backup create FILE`, and release the others"
        ));
    } else if backup.held_unreadable > 0 && backup.points > 0 {
        topic
            .facts
            .push(format!("{} of restore points cannot be read", count(backup.held_unreadable, "slice")));
    }
}

/// A full quota is no fault of the cluster, so this is never a warning.
pub(super) fn quota_fact(report: &LeaderReport) -> Option<String> {
    let quotas = count(report.owner_quotas, "quota");
    match report.owners_over_limit {
        0 => None,
        over => Some(format!(
            "users and groups have used up {over} of {quotas}; see `mooseng quota ls --users --groups`"
        )),
    }
}
