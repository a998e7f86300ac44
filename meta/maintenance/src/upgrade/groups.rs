//! What a restart demands of the groups other than the root: a leader, no voter behind, and no leadership on the server
//! that stops. Every metadata server is a member of the root group, so the survey has asked them all.

use super::{BuildSurvey, RestartStep};
use mooseng_core::id::{GroupId, ReplicaId};
use mooseng_net::proto::upgrade::{
    GroupSurvey, ProcessReport, ReplicaReport, ServerKind, SurveyedServer, SurveyedVoter,
};

/// The step to take if a group has no leader, or its voters are changing.
pub(super) fn absence(survey: &BuildSurvey) -> Option<RestartStep> {
    survey.groups.iter().find_map(|group| match group.leader {
        0 => Some(RestartStep::Blocked(format!("group {} does not answer", group.group))),
        _ => group.changing_voters.then_some(RestartStep::Wait),
    })
}

pub(super) fn have_same_leaders(before: &[GroupSurvey], now: &[GroupSurvey]) -> bool {
    let term = |group: &GroupSurvey| (group.group, group.term);
    before.iter().map(term).eq(now.iter().map(term))
}

/// Names a voter that has not applied what its leader had in the log `before`.
pub(super) fn lag(survey: &BuildSurvey, before: &[GroupSurvey]) -> Option<String> {
    survey.groups.iter().zip(before).find_map(|(group, before)| {
        let is_current = |voter: &SurveyedVoter| {
            reports(survey, group, voter).is_some_and(|(_, replica)| replica.applied >= before.last_index)
        };
        let behind = group.voters.iter().find(|voter| !is_current(voter))?;
        Some(format!("metadata server {} is behind in group {}", behind.server, group.group))
    })
}

/// The groups that `next` leads, each with the voter to take over. One that need not restart is preferred.
pub(super) fn successors(survey: &BuildSurvey, next: &SurveyedServer) -> Vec<(GroupId, ReplicaId)> {
    let led =
        survey.groups.iter().filter(|group| next.kind() != ServerKind::Chunk && group.leader == next.server);
    let successor = |group: &GroupSurvey| {
        let others = group.voters.iter().filter(|voter| voter.server != next.server);
        let can_lead = |replica| group.successors.iter().any(|voter| voter.replica == replica);
        let (_, replica) =
            others.filter_map(|voter| reports(survey, group, voter)).max_by_key(|(process, replica)| {
                (can_lead(replica.replica), process.next_levels.is_none(), replica.applied)
            })?;
        Some((GroupId(group.group), ReplicaId(replica.replica)))
    };
    led.filter_map(successor).collect()
}

/// The reports of a voter's process and replica, if that is in its leader's term.
fn reports<'a>(
    survey: &'a BuildSurvey,
    group: &GroupSurvey,
    voter: &SurveyedVoter,
) -> Option<(&'a ProcessReport, &'a ReplicaReport)> {
    let mut processes = survey.reports().filter(|(server, _)| server.kind() != ServerKind::Chunk);
    let (_, process) = processes.find(|(server, _)| server.server == voter.server)?;
    let expected = (group.group, voter.replica, group.term);
    let replica = process.other_replicas.iter().find(|own| (own.group, own.replica, own.term) == expected)?;
    Some((process, replica))
}
