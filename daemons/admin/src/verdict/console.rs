//! Judges a cluster of hosts in which no console runs.

use super::Topic;
use crate::survey::Survey;

/// The hosts up to this number start a console when they join.
pub const CONSOLE_HOSTS: u64 = 2;

const REMEDY: &str = "run `systemctl enable --now mooseng-console` on a host with a metadata server";

pub(super) fn judge(survey: &Survey) -> Option<Topic> {
    let mut topic = survey.lacks_console.then(|| Topic::new("console"))?;
    // On a host that is up, the console is starting, or the operator has stopped it.
    if survey.members().iter().any(|member| member.server <= CONSOLE_HOSTS && member.silent_ms == 0) {
        topic.facts.push(format!("none runs; {REMEDY}"));
    } else {
        topic.warn(format!(
            "no console runs, because the first hosts are gone, so no events are stored; {REMEDY}"
        ));
    }
    Some(topic)
}
