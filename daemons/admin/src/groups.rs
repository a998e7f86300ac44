//! The state of each metadata group, from what its replicas report. Pure.

use crate::survey::Survey;
use mooseng_core::id::GroupId;
use mooseng_net::proto::cluster::{ClusterGroup, GroupStatus, StatusReply};
use mooseng_net::proto::raft::ReplicaState;
use serde::Serialize;
use utoipa::ToSchema;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, ToSchema, strum::Display)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum GroupState {
    Healthy,
    /// It has a leader, but a voter does not follow it.
    Degraded,
    /// A majority of its voters runs, but has elected no leader.
    #[serde(rename = "no leader")]
    #[strum(to_string = "no leader")]
    NoLeader,
    #[serde(rename = "no quorum")]
    #[strum(to_string = "no quorum")]
    NoQuorum,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct GroupSummary {
    pub group: u64,
    pub state: GroupState,
    /// The server that leads.
    pub leader: Option<u64>,
    /// Unknown if no replica answers.
    pub voters: Option<usize>,
    pub voters_available: usize,
    /// The servers of the voters that follow the leader, including its own.
    #[serde(skip)]
    pub(crate) following: Vec<u64>,
    pub slots: u32,
    pub inodes: Option<u64>,
    /// The addresses of its replicas.
    pub servers: Vec<String>,
    /// The server of each replica that answers, and whether it votes.
    #[serde(rename = "runs_on")]
    pub running: Vec<RunningReplica>,
    #[serde(rename = "pinned")]
    pub is_pinned: bool,
    /// It is being removed.
    #[serde(rename = "leaving")]
    pub is_leaving: bool,
    /// The size of each replica.
    pub memory_bytes: u64,
    #[serde(rename = "quiescent")]
    is_quiescent: bool,
}

/// All groups, according to the server that knows the most of the root group. Empty if no server answers.
pub fn summaries(survey: &Survey) -> Vec<GroupSummary> {
    let Some(newest) = survey.statuses().max_by_key(|reply| reply.groups.first().map(|root| root.applied))
    else {
        return Vec::new();
    };
    newest.cluster_groups.iter().map(|group| GroupSummary::of(survey, group.clone())).collect()
}

/// In how many groups other than the root a server says that it votes.
pub fn votes_of(survey: &Survey, server: u64) -> usize {
    let Some(reply) = survey.statuses().find(|reply| reply.server == server) else { return 0 };
    reply
        .groups
        .iter()
        .filter(|own| own.voters.contains(&own.replica) && own.group != GroupId::ROOT.0)
        .count()
}

/// All groups of a server share its journal, but only those that write notice.
pub fn is_journal_full(status: &StatusReply) -> bool {
    status.groups.iter().any(|group| group.journal_full)
}

/// The replicas of a group that serve, each with its server's reply. A server may have replied at two addresses.
fn serving(survey: &Survey, group: u64) -> Vec<(&StatusReply, &GroupStatus)> {
    let replicas =
        survey.statuses().flat_map(|reply| reply.groups.iter().map(move |replica| (reply, replica)));
    let mut replicas: Vec<_> = replicas
        .filter(|(_, replica)| replica.group == group && replica.state() == ReplicaState::Serving)
        .collect();
    replicas.sort_by_key(|(reply, _)| reply.server);
    replicas.dedup_by_key(|(reply, _)| reply.server);
    replicas
}

impl GroupSummary {
    fn of(
        survey: &Survey,
        ClusterGroup { group, slots, servers, pinned, leaving, memory_bytes }: ClusterGroup,
    ) -> Self {
        let replicas = serving(survey, group);
        let newest = replicas.iter().map(|(_, replica)| *replica).max_by_key(|replica| replica.applied);
        let voters = newest.map_or(&[][..], |replica| &replica.voters);
        let running = || {
            replicas.iter().filter(|(reply, other)| {
                voters.contains(&other.replica)
                    && !other.disputed
                    && !other.disk_stalled
                    && !is_journal_full(reply)
            })
        };
        let followers = |leader: &GroupStatus| {
            let all =
                running().filter(|(_, other)| (other.leader, other.term) == (leader.replica, leader.term));
            Vec::from_iter(all.map(|(reply, _)| reply.server))
        };
        // A deposed leader still names itself.
        let is_majority = |count: usize| count > voters.len() / 2;
        let leader =
            running().find(|(_, own)| own.leader == own.replica && is_majority(followers(own).len()));
        let following = leader.map(|(_, leader)| followers(leader));
        let voters_available = following.as_ref().map_or(running().count(), Vec::len);
        let state = match leader {
            Some(_) if voters_available == voters.len() => GroupState::Healthy,
            Some(_) => GroupState::Degraded,
            None if is_majority(voters_available) => GroupState::NoLeader,
            None => GroupState::NoQuorum,
        };
        Self {
            group,
            state,
            leader: leader.map(|(reply, _)| reply.server),
            voters: newest.map(|_| voters.len()),
            voters_available,
            following: following.unwrap_or_default(),
            slots,
            inodes: newest.and_then(|replica| replica.inodes),
            servers,
            running: replicas
                .iter()
                .map(|(reply, own)| RunningReplica {
                    server: reply.server,
                    voter: voters.contains(&own.replica),
                })
                .collect(),
            is_pinned: pinned,
            is_leaving: leaving,
            memory_bytes,
            is_quiescent: leader.is_some_and(|(_, leader)| leader.quiescent),
        }
    }

    pub fn has_voter(&self, server: u64) -> bool {
        self.running.iter().any(|replica| replica.server == server && replica.voter)
    }

    pub(crate) fn quorum(&self) -> usize {
        self.voters.unwrap_or(0) / 2 + 1
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct RunningReplica {
    pub(crate) server: u64,
    pub(crate) voter: bool,
}
