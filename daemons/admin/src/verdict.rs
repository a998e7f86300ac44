//! Judges the servers' replies. Pure. The cluster is healthy only if a confirmed leader has counted all slices, and
//! no server or slice gives a reason against it.

mod console;
mod disks;
mod drain;
mod groups;
mod impairment;
mod memory;
mod metadata;
mod regions;
mod storage;
mod tolerance;
mod writes;

pub use console::CONSOLE_HOSTS;
pub use drain::{DrainState, drain_state};
pub use metadata::space_warning;

use crate::groups::summaries;
use crate::history;
use crate::keys;
use crate::survey::Survey;
use std::collections::BTreeSet;

/// The values are the exit codes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Level {
    Healthy = 0,
    /// Redundancy is reduced or unknown, or a disk is full.
    Warning = 1,
    /// There is no quorum or no answer, or data cannot be read or written.
    Error = 2,
}

impl Level {
    pub fn word(self) -> &'static str {
        match self {
            Level::Healthy => "HEALTHY",
            Level::Warning => "WARNING",
            Level::Error => "ERROR",
        }
    }
}

/// The findings on one subject.
pub struct Topic {
    pub name: &'static str,
    pub facts: Vec<String>,
    /// Each says what is wrong and what helps.
    pub reasons: Vec<(Level, String)>,
}

impl Topic {
    pub(crate) fn new(name: &'static str) -> Self {
        Self { name, facts: Vec::new(), reasons: Vec::new() }
    }

    pub(crate) fn warn(&mut self, reason: impl Into<String>) {
        self.reasons.push((Level::Warning, reason.into()));
    }

    /// What a silent host explains is only a fact, because that host has its own warning.
    fn warn_of_effect(&mut self, survey: &Survey, reason: String) {
        if survey.hosts.iter().any(|host| survey.is_silent(host)) {
            self.facts.push(reason)
        } else {
            self.warn(reason)
        }
    }

    pub(crate) fn error(&mut self, reason: impl Into<String>) {
        self.reasons.push((Level::Error, reason.into()));
    }
}

pub struct Verdict {
    pub topics: Vec<Topic>,
}

impl Verdict {
    pub fn of(survey: &Survey) -> Self {
        let mut topics = ["metadata", "chunk servers", "data"].map(Topic::new);
        let [of_metadata, of_chunk_servers, of_data] = &mut topics;
        metadata::judge(of_metadata, survey);
        tolerance::judge_metadata(of_metadata, survey);
        memory::judge(of_metadata, survey);
        writes::judge_metadata(of_metadata, survey);
        for (line, leads) in keys::locked_servers(survey) {
            if leads { of_metadata.error(line) } else { of_metadata.warn(line) }
        }
        if let Some(report) = survey.report() {
            report.rotation.iter().for_each(|rotation| metadata::judge_rotation(of_metadata, rotation));
            storage::judge_servers(of_chunk_servers, survey, report);
            storage::judge_data(of_data, survey, report);
            tolerance::judge_data(of_data, report);
            if let Some(file) = &survey.incomplete
                && survey.is_repair_stuck()
            {
                storage::judge_incomplete(of_data, file);
            }
            storage::judge_lost_and_found(of_data, report);
            storage::judge_stalls(of_data, report);
            of_data.facts.extend(crate::classes::facts(report));
            of_data.facts.extend(storage::quota_fact(report));
            let healths = survey.servers.iter().flat_map(|server| &server.health);
            of_data
                .facts
                .extend(BTreeSet::from_iter(healths.flat_map(|health| health.limited_tenants.clone())));
            of_data.reasons.extend(crate::classes::warnings(report));
            of_data.facts.extend(history::facts(report));
            of_data.facts.extend(report.keys.iter().flat_map(keys::facts));
            history::warnings(report).into_iter().for_each(|warning| of_data.warn(warning.text));
            report.backup.iter().for_each(|backup| storage::judge_backup(of_data, backup));
            storage::judge_protection(of_data, survey, report);
            storage::judge_remote(of_data, survey, report);
        } else {
            of_chunk_servers.facts.push("unknown without a leader".to_owned());
            of_data.facts.push("unknown without a leader".to_owned());
        }
        let (mut topics, groups) = (Vec::from(topics), summaries(survey));
        if groups.len() > 1 && !impairment::is_view_partial(survey) {
            topics.insert(1, groups::judge(survey, &groups));
        }
        topics.extend(survey.report().and_then(crate::buckets::judge));
        topics.extend(survey.report().and_then(crate::metaloggers::judge));
        topics.extend(console::judge(survey));
        if survey.regions.is_federated() {
            topics.push(regions::judge(&survey.regions));
        }
        topics.iter_mut().for_each(|topic| topic.reasons.sort_by_key(|(level, _)| std::cmp::Reverse(*level)));
        Self { topics }
    }

    pub fn level(&self) -> Level {
        let levels = self.topics.iter().flat_map(|topic| &topic.reasons).map(|(level, _)| *level);
        levels.max().unwrap_or(Level::Healthy)
    }
}
