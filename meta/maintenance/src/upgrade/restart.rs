//! Chooses the server that may restart next. Only one restarts at a time, because a slice is committed with as few
//! parts as survive the loss of one server. They go rack by rack and host by host, and the leader goes last.
//! A chunk server restarts with all its disks.

use super::{BuildSurvey, groups, name};
use crate::health::{HealthPass, incomplete};
use mooseng_core::id::{GroupId, ReplicaId, ServerId};
use mooseng_core::plant;
use mooseng_core::time::Instant;
use mooseng_net::proto::cluster::DiskState;
use mooseng_net::proto::level::Levels;
use mooseng_net::proto::upgrade::{GroupSurvey, ProcessReport, ServerKind, SurveyedServer};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long all servers must have run unchanged. By then a restarted voter votes again, and clients have reconnected.
const STEADY_MIN: Duration = Duration::from_secs(1);
/// A server that takes longer to restart counts as failed.
const RESTART_MAX: Duration = Duration::from_secs(60);

/// What the leader does after a survey.
#[derive(Clone, PartialEq, Debug)]
pub enum RestartStep {
    /// No server wants to restart.
    Idle,
    /// Surveys again soon.
    Wait,
    /// Like `Wait`, but the operator may have to remove this obstacle.
    Blocked(String),
    /// Runs [`check_slices`], and passes the result on with the next survey.
    CheckSlices,
    HandOver(ReplicaId),
    /// Like `HandOver`, for groups other than the root.
    HandOverGroups(Vec<(GroupId, ReplicaId)>),
    Permit(Box<SurveyedServer>),
}

/// A period in which no server has stopped or changed its request.
struct Steady {
    since: Instant,
    term: u64,
    /// The end of the leader's log at the start. A voter that has applied less is behind.
    last_index: u64,
    processes: Vec<(u64, Option<Levels>)>,
    /// The other groups at the start.
    groups: Vec<GroupSurvey>,
}

#[derive(Default)]
pub struct RestartPlanner {
    steady: Option<Steady>,
    /// The server that got the latest permit, and when.
    restarting: Option<(SurveyedServer, Instant)>,
}

impl RestartPlanner {
    /// Records that a server may have accepted a permit.
    pub fn on_permit(&mut self, server: SurveyedServer, now: Instant) {
        self.restarting = Some((server, now));
    }

    /// Makes the next permit wait until the entries that are now in the log are applied.
    pub fn start_over(&mut self) {
        self.steady = None;
    }

    /// Marks the servers that have a permit and are not back yet.
    pub fn mark_restarting(&mut self, survey: &mut BuildSurvey, now: Instant) {
        let mut is_back = true;
        for server in &mut survey.servers {
            server.restarting = server.report.as_ref().is_some_and(|report| report.permitted);
            if let Some((before, at)) = &self.restarting
                && (before.server, before.replica) == (server.server, server.replica)
            {
                // If it replies, it has restarted, refused the permit, or says that it is about to stop.
                is_back = server.report.is_some() && !server.restarting;
                server.restarting |= !is_back && now < *at + RESTART_MAX;
                server.host.clone_from(&before.host);
            }
        }
        self.restarting.take_if(|_| is_back);
    }

    /// A server that the new build may have stopped. The next one could follow it. No leader knows all earlier permits,
    /// so every lost chunk server counts for the others.
    fn failed_server<'a>(
        &self,
        survey: &'a BuildSurvey,
        next: &SurveyedServer,
    ) -> Option<&'a SurveyedServer> {
        let mut silent = survey.servers.iter().filter(|server| server.report.is_none() && !server.restarting);
        silent.find(|server| {
            let is_alike = [server.kind(), next.kind()] == [ServerKind::Chunk; 2];
            let has_permit =
                self.restarting.as_ref().is_some_and(|(before, _)| before.server == server.server);
            plant!("upgrade-goes-on-after-a-failure", has_permit || (is_alike && server.lost), false)
        })
    }

    /// `slices` is the result of the check that the previous step asked for, if it did.
    pub fn decide(
        &mut self,
        survey: &BuildSurvey,
        slices: Option<Result<(), String>>,
        now: Instant,
    ) -> RestartStep {
        let steady = self.steady.take();
        let next = match next_server(survey) {
            Ok(next) => next,
            Err(step) => return step,
        };
        if let Some(failed) = self.failed_server(survey, next) {
            return RestartStep::Blocked(format!(
                "{} is down, and the new build may be the cause; see its log. To go back, install the previous build on all \
                 hosts and start that server. If its host has failed, remove it",
                name(failed)
            ));
        }
        if let Some(step) = absence(survey).or_else(|| groups::absence(survey)) {
            return step;
        }
        let processes =
            survey.reports().map(|(_, report)| (report.incarnation, report.next_levels)).collect();
        let steady = steady.filter(|steady| steady.term == survey.term && steady.processes == processes);
        let steady = steady.filter(|steady| groups::have_same_leaders(&steady.groups, &survey.groups));
        let (term, last_index, groups) = (survey.term, survey.last_index, survey.groups.clone());
        let steady =
            self.steady.insert(steady.unwrap_or(Steady { since: now, term, last_index, processes, groups }));
        if now < steady.since + STEADY_MIN || survey.applied < steady.last_index {
            return RestartStep::Wait;
        }
        let is_behind = |(server, report): &(&SurveyedServer, &ProcessReport)| {
            (report.replica, report.term) != (server.replica, term) || report.applied < steady.last_index
        };
        if let Some((server, _)) = voters(survey).find(is_behind) {
            return RestartStep::Blocked(format!("{} is behind", name(server)));
        }
        if let Some(why) = groups::lag(survey, &steady.groups) {
            return RestartStep::Blocked(why);
        }
        let Some(slices) = slices else { return RestartStep::CheckSlices };
        self.steady = None;
        if let Err(why) = slices {
            return RestartStep::Blocked(why);
        }
        let successors = groups::successors(survey, next);
        if !successors.is_empty() && may_hand_over() {
            return RestartStep::HandOverGroups(successors);
        }
        let others = voters(survey).filter(|(server, _)| !leads(survey, server));
        let can_lead = |server: &SurveyedServer| survey.successors.contains(&ReplicaId(server.replica));
        match others.max_by_key(|(server, report)| (can_lead(server), report.applied)) {
            Some((successor, _)) if leads(survey, next) && may_hand_over() => {
                RestartStep::HandOver(ReplicaId(successor.replica))
            }
            _ => RestartStep::Permit(Box::new(next.clone())),
        }
    }
}

fn may_hand_over() -> bool {
    plant!("leader-restarts-without-handover", true, false)
}

fn leads(survey: &BuildSurvey, server: &SurveyedServer) -> bool {
    server.kind() == ServerKind::Voter && server.server == survey.leader.0
}

fn voters(survey: &BuildSurvey) -> impl Iterator<Item = (&SurveyedServer, &ProcessReport)> {
    survey.reports().filter(|(server, _)| server.kind() == ServerKind::Voter)
}

/// The waiting server whose turn it is.
fn next_server(survey: &BuildSurvey) -> Result<&SurveyedServer, RestartStep> {
    let waiting = survey.reports().filter_map(|(server, report)| Some((server, report.next_levels?)));
    let (able, unable): (Vec<_>, Vec<_>) =
        waiting.partition(|(server, next)| next.contains(survey.level) && stalled_disk(server).is_none());
    let chunk_servers = survey.servers.iter().filter(|server| server.kind() == ServerKind::Chunk);
    let racks: BTreeMap<&str, &str> = chunk_servers.map(|server| (&*server.host, &*server.rack)).collect();
    let leader = survey.servers.iter().find(|server| leads(survey, server));
    let next = able.into_iter().map(|(server, _)| server).min_by_key(|server| {
        let is_beside_leader = leader.is_some_and(|leader| leader.host == server.host);
        let rack = match server.rack.as_str() {
            "" => racks.get(server.host.as_str()).copied(),
            rack => Some(rack),
        };
        (leads(survey, server), is_beside_leader, rack, &server.host, server.server)
    });
    next.ok_or_else(|| match unable.first() {
        None => RestartStep::Idle,
        Some((server, _)) if let Some(disk) = stalled_disk(server) => RestartStep::Blocked(format!(
            "disk {disk} of {} hangs; repair the disk, or restart that server by hand",
            name(server)
        )),
        Some((server, _)) => RestartStep::Blocked(format!(
            "the build installed for {} does not support format level {}",
            name(server),
            survey.level
        )),
    })
}

/// A thread that waits for a disk would keep its process from executing the new build. A disk that is lost while it
/// is being opened may hang, too.
fn stalled_disk(server: &SurveyedServer) -> Option<u64> {
    let stalled = server.report.as_ref()?.disks.iter().find(|disk| match disk.state() {
        DiskState::Opening => !server.disks.contains(&disk.server),
        state => state == DiskState::Stalled,
    });
    stalled.map(|disk| disk.server)
}

/// Names a disk that neither serves nor is lost.
fn absent_disk(server: &SurveyedServer, report: &ProcessReport) -> Option<String> {
    server.disks.iter().find_map(|number| {
        match report.disks.iter().find(|disk| disk.server == *number).map(|disk| disk.state()) {
            Some(DiskState::Serving) => None,
            Some(DiskState::Opening) => Some(format!("{} is opening disk {number}", name(server))),
            _ => Some(format!("disk {number} of {} does not serve", name(server))),
        }
    })
}

/// The step to take if a server or a disk is restarting or missing, or if the voters are changing.
fn absence(survey: &BuildSurvey) -> Option<RestartStep> {
    if survey.is_changing_voters || survey.servers.iter().any(|server| server.restarting) {
        return Some(RestartStep::Wait);
    }
    if let Some(why) = survey.reports().find_map(|(server, report)| absent_disk(server, report)) {
        return Some(RestartStep::Blocked(why));
    }
    let missing = survey.servers.iter().find(|server| server.report.is_none() && !server.lost)?;
    Some(RestartStep::Blocked(format!("{} does not answer", name(missing))))
}

/// Fails if a slice lacks parts. `pass` must count a state from before the survey.
pub fn check_slices(pass: &HealthPass, survey: &BuildSurvey) -> Result<(), String> {
    if incomplete(&pass.counts) > 0 {
        return Err("slices lack parts; see `mooseng status`".to_owned());
    }
    // The leader may not have compared the inventory of an emptied disk yet.
    let mut chunk_servers = survey.reports().filter(|(server, _)| server.kind() == ServerKind::Chunk);
    let expected = |disk: u64| pass.parts.get(&ServerId(disk)).copied().unwrap_or(0);
    match chunk_servers.find(|(_, report)| report.disks.iter().any(|disk| disk.parts < expected(disk.server)))
    {
        Some((server, _)) => Err(format!("{} has lost parts", name(server))),
        None => Ok(()),
    }
}
