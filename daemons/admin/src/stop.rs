//! Decides whether servers may stop: all data must stay readable, and every group must keep its quorum. Pure.
//!
//! Servers in maintenance count as stopped, because they may stop at any time.

use crate::disks::has_disk;
use crate::groups::summaries;
use crate::survey::Survey;
use crate::tolerance::class_names;
use mooseng_core::class::StorageClass;
use mooseng_net::proto::admin::ChunkServerHealth;
use mooseng_net::proto::cluster::ChunkServerLiveness;
use mooseng_net::proto::drain::{CheckStopReply, CheckStopRequest};
use std::collections::BTreeSet;

/// The servers that an operator wants to stop.
#[derive(Default)]
pub struct Stop {
    pub chunk_servers: Vec<u64>,
    pub metadata_servers: Vec<u64>,
}

/// The leader takes seconds to notice that a server has stopped.
fn is_absent(survey: &Survey, chunk: &ChunkServerHealth) -> bool {
    chunk.maintenance_ms_left.is_some() || matches!(survey.chunks.get(&chunk.server), Some(Err(_)))
}

/// The hosts whose chunk servers are all in maintenance.
fn maintained_hosts(survey: &Survey) -> impl Iterator<Item = u64> {
    survey.all_hosts().filter_map(|host| {
        let own = Vec::from_iter(survey.disks().filter(|chunk| has_disk(host, chunk.server)));
        (!own.is_empty() && own.iter().all(|chunk| chunk.maintenance_ms_left.is_some()))
            .then_some(host.number)
    })
}

/// Such as `group 1` or `groups 1, 2`.
pub fn numbered(noun: &str, numbers: &[u64]) -> String {
    let plural = if numbers.len() == 1 { "" } else { "s" };
    format!("{noun}{plural} {}", Vec::from_iter(numbers.iter().map(u64::to_string)).join(", "))
}

impl Stop {
    /// The question for the leader.
    pub fn request(&self, survey: &Survey) -> CheckStopRequest {
        let absent = self.others(survey).filter(|chunk| is_absent(survey, chunk));
        CheckStopRequest {
            servers: self.chunk_servers.clone(),
            absent: absent.map(|chunk| chunk.server).collect(),
            of_backups: false,
            with_trash: false,
        }
    }

    fn others<'a>(&self, survey: &'a Survey) -> impl Iterator<Item = &'a ChunkServerHealth> {
        survey.disks().filter(|chunk| !self.chunk_servers.contains(&chunk.server))
    }

    /// The other chunk servers that are down or in maintenance.
    fn away(&self, survey: &Survey) -> Vec<u64> {
        let away = self
            .others(survey)
            .filter(|chunk| is_absent(survey, chunk) || chunk.liveness() != ChunkServerLiveness::Alive);
        away.map(|chunk| chunk.server).collect()
    }

    /// Why the servers must not stop. Empty if they may.
    pub fn obstacles(&self, survey: &Survey, reply: &CheckStopReply) -> Vec<String> {
        let Some(report) = survey.report() else { return vec!["no metadata leader answers".to_owned()] };
        let mut obstacles = Vec::new();
        if !reply.classes.is_empty() {
            obstacles.push(format!(
                "data in {} would become unreadable",
                class_names(&reply.classes).join(" and ")
            ));
        }
        let groups = self.groups_without_quorum(survey);
        if !groups.is_empty() {
            obstacles.push(format!("{} would have no quorum", numbered("metadata group", &groups)));
        }
        if survey.lacks_hosts && !self.metadata_servers.is_empty() {
            obstacles.push(
                "the leader has not listed the hosts, of which others may be in maintenance".to_owned(),
            );
        }
        if report.changing_voters && !self.metadata_servers.is_empty() {
            obstacles.push("the voters are changing".to_owned());
        }
        let away = self.away(survey);
        obstacles.extend(crate::buckets::stop_obstacles(report, &self.chunk_servers, &away));
        if !obstacles.is_empty() && !away.is_empty() {
            obstacles.push(format!("already down or in maintenance: {}", numbered("chunk server", &away)));
        }
        obstacles
    }

    fn groups_without_quorum(&self, survey: &Survey) -> Vec<u64> {
        let down = BTreeSet::from_iter(maintained_hosts(survey).chain(self.metadata_servers.iter().copied()));
        let harmed = summaries(survey).into_iter().filter(|group| {
            let loses_a_voter = self.metadata_servers.iter().any(|server| group.has_voter(*server));
            loses_a_voter
                && group.following.iter().filter(|server| !down.contains(server)).count() < group.quorum()
        });
        harmed.map(|group| group.group).collect()
    }

    /// Names the classes in use whose writes need more servers than would remain. That harms no stored data.
    pub fn warning(&self, survey: &Survey) -> Option<String> {
        let left = self.others(survey).count() - self.away(survey).len();
        let used =
            survey.report()?.slice_kinds.iter().filter_map(|count| StorageClass::from_raw(count.kind?.class));
        let waiting = used.filter(|class| usize::from(class.parts_to_commit()) > left);
        let mut names = Vec::from_iter(waiting.map(|class| class.to_string()));
        names.dedup();
        (!names.is_empty()).then(|| {
            format!("writes in {} will wait, because too few chunk servers remain", names.join(" and "))
        })
    }
}
