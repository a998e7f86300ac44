//! Judges the metadata servers. A voter is available if it replies, can vote, and the leader hears it.

use super::{Topic, impairment};
use crate::ca;
use crate::groups::summaries;
use crate::groups::{is_journal_full, votes_of};
use crate::survey::{MetaReplies, Survey};
use crate::words::{human_duration, human_size, long_duration};
use mooseng_core::id::ClusterId;
use mooseng_machine::FOREIGN_SERVER;
use mooseng_meta_raft::hash_vote::TIE_REMEDY;
use mooseng_net::proto::admin::MemberHealth;
use mooseng_net::proto::cluster::{DiskSpaceLevel, GroupStatus, StatusReply};
use mooseng_net::proto::hosts::{HostStage, HostStatus, RotationStatusReply};
use mooseng_net::proto::raft::ReplicaState;
use std::collections::{BTreeMap, BTreeSet};

/// A host that has been silent for less may only be restarting.
const RESTART_MS_MAX: u64 = 600_000;

/// A survey takes some seconds itself.
const CLOCK_ERROR_SECONDS_MAX: u64 = 60;

const REFUSED: &str = "servers run, but do not accept this credential. Check the addresses, or get a new one on a \
    working host: `mooseng token create host --for HOST` for a host, `mooseng token create operator/NAME` for a person";

const REPLACED_REMEDY: &str = "start the restored server, and read its log. If it has a new address, stop the old \
    servers, set their key join to it, empty their data directories, and run `mooseng disk add DIRECTORY` for each";

pub(super) fn judge(topic: &mut Topic, survey: &Survey) {
    let replies = || survey.servers.iter().filter_map(|server| Some((server, server.status.as_ref().ok()?)));
    if replies().next().is_none() {
        topic.facts.push("no server answers".to_owned());
        topic.facts.extend(survey.servers.iter().filter_map(failure));
        if is_refused(survey) {
            return topic.error(REFUSED);
        }
        if survey.servers.iter().any(impairment::is_stalled) {
            return topic.error(impairment::CUT_OFF);
        }
        let start =
            if survey.has_hosts() { start_command(survey) } else { "`mooseng server meta` or `mooseng up`" };
        return topic.error(format!(
            "start the metadata servers with {start}, or name them with `mooseng status --metadata HOST:PORT`"
        ));
    }
    if replies().map(|(_, status)| status.cluster).collect::<BTreeSet<_>>().len() > 1 {
        let each = replies()
            .map(|(server, status)| format!("{} is in {}", server.address, ClusterId(status.cluster)));
        topic.facts.extend(each);
        return topic.error(
            "these servers belong to different clusters; name only one cluster with \
             `mooseng status --metadata HOST:PORT`",
        );
    }
    let replaced = replies().filter(|(_, status)| status.replaced).map(|(server, _)| server.address.as_str());
    let replaced = Vec::from_iter(replaced).join(", ");
    if !replaced.is_empty() {
        topic.error(format!(
            "a restore or recovery has replaced the metadata at {replaced}; {REPLACED_REMEDY}"
        ));
        if survey.members().is_empty() {
            return;
        }
    }
    if impairment::is_view_partial(survey) {
        topic.facts.extend(survey.servers.iter().filter_map(failure));
        return topic.error(impairment::CUT_OFF);
    }
    judge_quorum(topic, survey);
    for member in survey.members() {
        let host = survey.host_of(member.server);
        let name =
            host.map_or(format!("server {} at {}", member.server, member.address), |host| host.name.clone());
        impairment::judge(topic, survey, member, &name);
        match problem(survey, member) {
            Some(problem) => topic.warn(format!("{name} {problem}")),
            None if !member.votes && votes_of(survey, member.server) > 0 => topic
                .facts
                .push(format!("{name} votes in other groups than group 1; see `mooseng cluster group ls`")),
            // The learner of a host stands by.
            None if member.votes || host.is_some() => {}
            None => topic.facts.push(format!("{name} copies the log and does not vote yet")),
        }
    }
    survey.servers.iter().for_each(|server| judge_address(topic, survey, server));
    judge_clocks(topic, survey);
    survey.hosts.iter().for_each(|host| judge_host(topic, survey, host));
}

/// Like a drain, a rotation of the CA is a reason for a warning only if it is stuck.
pub(super) fn judge_rotation(topic: &mut Topic, rotation: &RotationStatusReply) {
    topic.facts.push(format!("the CA is being replaced, {}", ca::step(rotation)));
    if !rotation.stuck {
        return;
    }
    let Some(first) = ca::awaited(rotation).into_iter().next() else {
        return topic.warn("the rotation of the CA is stuck; check the leader's master.key and its disk");
    };
    let remedy = if rotation.forced {
        "it needs a majority of the voters, so start them and read their logs"
    } else {
        "start or remove them, or skip them with `mooseng security ca rotate --force`"
    };
    topic.warn(format!(
        "the rotation of the CA is stuck, {first}. `mooseng security ca show` lists all such members; {remedy}"
    ));
}

/// Whether a server runs, but it and this command do not accept each other's certificates.
fn is_refused(survey: &Survey) -> bool {
    let mut failures = survey.servers.iter().filter_map(|server| server.status.as_ref().err());
    failures.any(|error| error.is_removed() || error.to_string().contains(FOREIGN_SERVER))
}

fn start_command(survey: &Survey) -> &'static str {
    if survey.has_hosts() { "`systemctl start mooseng-meta`" } else { "`mooseng server meta`" }
}

/// Judges a host whose removal or start is not complete.
fn judge_host(topic: &mut Topic, survey: &Survey, host: &HostStatus) {
    let (name, has_replica) =
        (&host.name, survey.members().iter().any(|member| member.server == host.number));
    match host.stage() {
        HostStage::Leaving => topic.facts.push(format!("{name} is leaving the cluster")),
        HostStage::Member if !host.metadata_path.is_empty() && !has_replica => topic.warn(format!(
            "{name} has no replica of the metadata; start its server and read its log, or run `mooseng host replace {name}`"
        )),
        HostStage::Member if host.metadata && !has_replica => topic.warn(format!(
            "{name} has joined, but its metadata server has not; start it and read its log, or run \
             `mooseng host rm {name}`"
        )),
        _ => {}
    }
}

/// What helps if a host's server is silent.
fn silent_host(host: &HostStatus, silent_ms: u64) -> String {
    let remedy = match host.stage() {
        HostStage::Member if silent_ms < RESTART_MS_MAX => {
            format!("start its servers, or run `mooseng host replace {}`", host.name)
        }
        HostStage::Member => format!("run `mooseng host replace {}`", host.name),
        _ => "it leaves when another metadata server is ready to vote".to_owned(),
    };
    let disk = match host.metadata_path.as_str() {
        "" => String::new(),
        path => format!(". If the host is up, first check that the disk for {path} is mounted"),
    };
    format!("has not answered for {}: {remedy}{disk}", long_duration(silent_ms))
}

fn failure(server: &MetaReplies) -> Option<String> {
    server.status.as_ref().err().map(|error| format!("{}: {error}", server.address))
}

fn judge_quorum(topic: &mut Topic, survey: &Survey) {
    let voters = || survey.members().iter().filter(|member| member.votes);
    let (all, available) =
        (voters().count(), voters().filter(|voter| problem(survey, voter).is_none()).count());
    let (mut fact, needed) = (format!("{available} of {all} voters available"), all / 2 + 1);
    let waits = |voter: &&MemberHealth| {
        state_of(survey, voter) == ReplicaState::Waiting || cannot_write(survey, voter)
    };
    let waiting = voters().filter(waits).count();
    let start = start_command(survey);
    match survey.report() {
        _ if all == 0 => {
            fact = "the voters are unknown".to_owned();
            topic.error(format!("no server reports a leader; start the voters with {start}"));
        }
        None if survey
            .servers
            .iter()
            .filter_map(MetaReplies::group)
            .filter(|group| group.disputed)
            .count()
            > 1 =>
        {
            topic.error(format!("no majority decides which state is right; {TIE_REMEDY}"));
        }
        None if is_refused(survey) => topic.error(REFUSED),
        _ if available < needed && available + waiting >= needed => topic.error(format!(
            "no quorum: it takes {needed} of the voters; enough of them run, but not all can vote yet. Follow the \
             warnings below"
        )),
        _ if available < needed => {
            topic.error(format!(
                "no quorum: it takes {needed} of the voters; start them with {start}. If they are lost for good, \
                 stop all survivors and run `mooseng cluster recover`"
            ));
        }
        None => topic
            .error("no leader answers; if `mooseng status --watch` shows none soon, read the servers' logs"),
        Some(report) => {
            let name = survey
                .host_of(report.server)
                .map_or(format!("server {}", report.server), |host| host.name.clone());
            fact += &match report.changing_voters {
                true => format!(", {name} leads; the voters are changing"),
                false => format!(
                    ", {name} leads; {} more may fail",
                    spare_voters(survey).fold(available - needed, usize::min)
                ),
            }
        }
    }
    topic.facts.push(fact);
}

/// How many more voters each group other than the root can lose.
fn spare_voters(survey: &Survey) -> impl Iterator<Item = usize> {
    summaries(survey).into_iter().skip(1).map(|group| group.voters_available.saturating_sub(group.quorum()))
}

/// The state of the replica on a member's server. `Absent` if that server does not answer.
fn state_of(survey: &Survey, member: &MemberHealth) -> ReplicaState {
    match survey.replies_of(member).filter(|replies| replies.server() == Some(member.server)) {
        Some(replies) => replies.group().map_or(ReplicaState::Unspecified, GroupStatus::state),
        None => ReplicaState::Absent,
    }
}

fn cannot_write(survey: &Survey, member: &MemberHealth) -> bool {
    survey.replies_of(member).is_some_and(|replies| {
        replies.group().is_some_and(|group| group.disk_stalled)
            || replies.status.as_ref().is_ok_and(is_journal_full)
    })
}

/// What helps a replica with an uncertain log tail. Without a leader, a voter may still be listed as a learner.
fn uncertain_tail(survey: &Survey) -> String {
    let (names, ids): (Vec<String>, Vec<String>) = survey
        .members()
        .iter()
        .filter(|member| matches!(state_of(survey, member), ReplicaState::Absent | ReplicaState::Damaged))
        .map(|member| {
            (format!("replica {} on server {}", member.replica, member.server), member.replica.to_string())
        })
        .unzip();
    let (condition, ids) = if ids.is_empty() {
        (
            "If one is lost for good, take its ID from the REPLICA column of `mooseng status -v`".to_owned(),
            "ID".to_owned(),
        )
    } else {
        (
            format!(
                "Bring back {}; is the disk mounted? Only if the data are lost for good",
                names.join(" and ")
            ),
            ids.join(","),
        )
    };
    format!(
        "cannot read its last journal write, and votes again when all other voters have reported their logs. \
         {condition}, stop this server and run `mooseng server meta --config FILE --dead-replicas {ids}` as its user, with \
         its usual settings (/etc/mooseng/host.toml on a host). That may lose the acknowledged changes in that write"
    )
}

/// Why a member is not available, and what helps.
fn problem(survey: &Survey, member: &MemberHealth) -> Option<String> {
    let (silence, start) = (human_duration(member.silent_ms), start_command(survey));
    let Some(replies) = survey.replies_of(member) else {
        return Some("has only just joined; run `mooseng status` again".to_owned());
    };
    let group = match (&replies.status, replies.group()) {
        (Err(error), _) if error.is_stalled_connection() => {
            return Some("accepts connections, but does not answer; its server hangs, or its network drops large packets".to_owned());
        }
        (Err(_), _) if member.silent_ms > 0 => {
            if let Some(host) = survey.host_of(member.server) {
                return Some(silent_host(host, member.silent_ms));
            }
            return Some(format!("has been silent for {silence}; start it with {start}, or replace it"));
        }
        (Err(error), _) => {
            return Some(format!("does not answer ({error}); start it with {start}, or check the network"));
        }
        (Ok(status), _) if status.server != member.server => {
            return Some(format!("is gone: server {} has its address, and will replace it", status.server));
        }
        (Ok(_), Some(group)) if group.disk_stalled => {
            return Some("has a disk that does not answer; read the kernel log of its host".to_owned());
        }
        (Ok(status), _) if is_journal_full(status) => {
            return Some(
                "has no space for its journal, and stores no changes; add space to its disk".to_owned(),
            );
        }
        (Ok(_), None) => return Some("is starting".to_owned()),
        (Ok(_), Some(group)) => group,
    };
    Some(match group.state() {
        ReplicaState::Unspecified => "is starting, or overloaded".to_owned(),
        ReplicaState::Waiting if group.leader == 0 => uncertain_tail(survey),
        ReplicaState::Waiting => "does not vote until the group has confirmed its log".to_owned(),
        ReplicaState::Serving if group.disputed => {
            "has another state than a second server, and waits for the hashes of a majority".to_owned()
        }
        ReplicaState::Serving if group.replica == member.replica && member.silent_ms == 0 => return None,
        ReplicaState::Serving if group.replica == member.replica => {
            format!("runs, but the leader has not heard it for {silence}; check the network between them")
        }
        ReplicaState::Serving | ReplicaState::Damaged | ReplicaState::Absent => {
            format!(
                "has lost replica {}, and must rejoin through a leader; its log has details",
                member.replica
            )
        }
    })
}

/// Judges what the list of members does not show.
fn judge_address(topic: &mut Topic, survey: &Survey, server: &MetaReplies) {
    let address = &server.address;
    let Ok(status) = &server.status else {
        if survey.members().iter().all(|member| member.address != address.as_str()) {
            topic.facts.push(format!("{address} does not answer, and is no known member's address"));
        }
        return;
    };
    let name = format!("server {} at {address}", status.server);
    let is_member = survey.members().iter().any(|member| member.server == status.server);
    let serves = server.group().is_some_and(|group| group.state() == ReplicaState::Serving);
    match &server.health {
        Err(error) if serves => {
            topic.warn(format!("{name} does not report its health ({error}); read its log"))
        }
        _ if is_member || status.replaced => {}
        _ => topic.warn(format!("{name} has not joined yet, or was removed; read its log")),
    }
    for fault in server.health.iter().flat_map(|health| &health.faults) {
        topic.warn(format!("{name}: {fault}"));
    }
    if let Some(warning) = space_warning(status) {
        let (free, total) = (human_size(status.disk_bytes_free), human_size(status.disk_bytes));
        // A removal needs the journal, too.
        let remedy = if is_journal_full(status) { "add space" } else { "add space, or remove files" };
        topic.warn(format!("{name}: {warning}: {free} of {total} free; {remedy}"));
    }
}

/// Compares each server's clock with the median of all, this computer's included.
fn judge_clocks(topic: &mut Topic, survey: &Survey) {
    let clocks = survey.servers.iter().filter_map(|server| {
        let time = server.health.as_ref().ok().map(|health| health.time).filter(|time| *time != 0)?;
        Some((server.server()?, (time / 1_000_000_000, &server.address)))
    });
    let clocks = BTreeMap::from_iter(clocks);
    let own = survey.time_seconds.cast_signed();
    let mut all = Vec::from_iter(clocks.values().map(|(seconds, _)| *seconds).chain([own]));
    all.sort_unstable();
    let middles = [all[(all.len() - 1) / 2], all[all.len() / 2]];
    let median = middles.into_iter().min_by_key(|seconds| seconds.abs_diff(own)).unwrap_or(own);
    let error = |seconds: i64| {
        let (difference, side) =
            (seconds.abs_diff(median), if seconds > median { "ahead of" } else { "behind" });
        (difference > CLOCK_ERROR_SECONDS_MAX)
            .then(|| format!("{} {side}", long_duration(difference.saturating_mul(1_000))))
    };
    for (server, (seconds, address)) in clocks {
        if let Some(error) = error(seconds) {
            topic.warn(format!(
                "the clock of server {server} at {address} is {error} the others; correct its time service"
            ));
        }
    }
    topic
        .facts
        .extend(error(own).map(|error| format!("this computer's clock is {error} those of the servers")));
}

/// A warning if the disk is too full for the metadata to grow.
pub fn space_warning(reply: &StatusReply) -> Option<&'static str> {
    let warning = |group: &GroupStatus| match group.space_level() {
        DiskSpaceLevel::NearlyFull => Some("disk nearly full, growth refused"),
        DiskSpaceLevel::Full => Some("disk full, growth refused"),
        DiskSpaceLevel::Enough | DiskSpaceLevel::Unspecified => None,
    };
    reply.groups.iter().find_map(warning)
}
