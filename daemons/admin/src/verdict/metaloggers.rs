//! Judges the metaloggers and the restore points. No change waits for them, so nothing here is an error.

use super::Topic;
use crate::metaloggers::{facts, warnings};
use mooseng_net::proto::admin::LeaderReport;

pub(super) fn judge(report: &LeaderReport) -> Option<Topic> {
    let mut topic = Topic { facts: facts(report), ..Topic::new("metalogger") };
    warnings(report).into_iter().for_each(|warning| topic.warn(warning.text));
    (!topic.facts.is_empty()).then_some(topic)
}
