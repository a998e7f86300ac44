//! What the leaders of the groups other than the root have last reported to this server. It may be seconds old.

use mooseng_core::id::{GroupId, ServerId, SessionId};
use mooseng_net::proto::groups::{GroupReport, GroupWeight};
use mooseng_net::proto::upgrade::GroupSurvey;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub struct KnownReports {
    /// Each with its number of inodes.
    surveys: BTreeMap<GroupId, (GroupSurvey, u64)>,
    weights: BTreeMap<GroupId, GroupWeight>,
    /// The sessions that have yet to report their open files. Each list is sorted, and none is empty.
    awaited: BTreeMap<GroupId, Vec<u64>>,
    /// The groups that have reported since housekeeping last took this set.
    pub(crate) fresh: BTreeSet<GroupId>,
}

impl KnownReports {
    /// Keeps a report and returns its group, unless a later one is known.
    pub(super) fn insert(&mut self, report: GroupReport) -> Option<GroupId> {
        let (survey, age) = (report.survey?, |survey: &GroupSurvey| (survey.term, survey.last_index));
        let group = GroupId(survey.group);
        if self.survey(group).is_some_and(|known| age(known) > age(&survey)) {
            return None;
        }
        self.surveys.insert(group, (survey, report.inodes));
        self.set_awaited(group, report.awaited_sessions);
        self.fresh.insert(group);
        self.weights.insert(group, report.weight.unwrap_or_default());
        Some(group)
    }

    pub(super) fn forget(&mut self, group: GroupId) {
        self.surveys.remove(&group);
        self.weights.remove(&group);
        self.awaited.remove(&group);
    }

    pub fn weight(&self, group: GroupId) -> Option<GroupWeight> {
        self.weights.get(&group).copied()
    }

    pub fn survey(&self, group: GroupId) -> Option<&GroupSurvey> {
        self.surveys.get(&group).map(|(survey, _)| survey)
    }

    /// The servers of a group's voters and learners.
    pub fn servers(&self, group: GroupId) -> Option<impl Iterator<Item = ServerId>> {
        let survey = self.survey(group)?;
        Some(survey.voters.iter().chain(&survey.learners).map(|member| ServerId(member.server)))
    }

    /// Could a server have a replica of one of these groups?
    pub(crate) fn may_host(&self, server: ServerId, mut groups: impl Iterator<Item = GroupId>) -> bool {
        groups.any(|group| self.servers(group).is_none_or(|mut all| all.any(|one| one == server)))
    }

    pub fn inodes(&self) -> u64 {
        self.surveys.values().fold(0, |sum, (_, inodes)| sum.saturating_add(*inodes))
    }

    pub(crate) fn set_awaited(&mut self, group: GroupId, sessions: Vec<u64>) {
        if sessions.is_empty() {
            self.awaited.remove(&group);
        } else {
            self.awaited.insert(group, sessions);
        }
    }

    pub fn awaited(&self, group: GroupId) -> Vec<u64> {
        self.awaited.get(&group).cloned().unwrap_or_default()
    }

    pub(super) fn awaiting(&self, session: SessionId) -> impl Iterator<Item = GroupId> {
        let waiting =
            self.awaited.iter().filter(move |(_, sessions)| sessions.binary_search(&session.0).is_ok());
        waiting.map(|(group, _)| *group)
    }
}
