//! Judges the groups of a cluster that has several.

use super::Topic;
use crate::groups::{GroupState, GroupSummary};
use crate::stop::numbered;
use crate::survey::Survey;

pub(super) fn judge(survey: &Survey, groups: &[GroupSummary]) -> Topic {
    let mut topic = Topic::new("groups");
    let leading = groups.iter().filter(|group| group.leader.is_some()).count();
    topic.facts.push(format!("{leading} of {} have a leader", groups.len()));
    for group in groups.iter().filter(|group| group.is_leaving) {
        topic
            .facts
            .push(format!("group {} is being removed, and has {} slots left", group.group, group.slots));
    }
    let named = |state| {
        let numbers =
            Vec::from_iter(groups.iter().filter(|group| group.state == state).map(|group| group.group));
        (!numbers.is_empty()).then(|| numbered("group", &numbers))
    };
    if let Some(groups) = named(GroupState::NoQuorum) {
        topic
            .error(format!("no quorum in {groups}; check the servers that `mooseng cluster group ls` lists"));
    }
    if let Some(groups) = named(GroupState::NoLeader) {
        topic.error(format!(
            "no leader in {groups}; if `mooseng status --watch` shows none soon, read the servers' logs"
        ));
    }
    if let Some(groups) = named(GroupState::Degraded) {
        topic.warn_of_effect(
            survey,
            format!(
                "a voter is missing in {groups}; check the servers that `mooseng cluster group ls` lists"
            ),
        );
    }
    topic
}
