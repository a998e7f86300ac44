//! Judges the memory for metadata, on the server that has used the largest share of its budget.

use super::Topic;
use crate::survey::Survey;
use crate::words::human_size;
use mooseng_meta_state::hosts::METADATA_HOSTS_MAX;
use mooseng_net::memory::MemoryLevel;

pub(super) fn judge(topic: &mut Topic, survey: &Survey) {
    let servers = survey.statuses().filter_map(|reply| Some((reply.server, reply.memory?)));
    let Some((server, memory)) = servers.max_by_key(|(_, memory)| (memory.percent(), memory.used)) else {
        return;
    };
    let [used, budget] = [memory.used, memory.budget].map(human_size);
    topic.facts.push(format!("{used} of {budget} of memory on the fullest server"));
    let consequence = match memory.level() {
        MemoryLevel::Enough => return,
        MemoryLevel::Short => "from 95 % on, its groups refuse new files",
        MemoryLevel::NearlyFull => "its groups refuse new files",
        MemoryLevel::Full => "its groups refuse new files and new data",
    };
    let name = survey.host_of(server).map_or(format!("server {server}"), |host| host.name.clone());
    let history = survey.report().and_then(|report| report.history).unwrap_or_default();
    let removable = if history.snapshots > 0 { "files and snapshots" } else { "files" };
    let may_add_host = survey.has_hosts() && survey.members().len() < METADATA_HOSTS_MAX;
    let hosts =
        if may_add_host { "add hosts with `mooseng token create host --with-metadata`, " } else { "" };
    let reason = format!(
        "{name} has used {} % of its memory budget: {consequence}; remove {removable}, {hosts}add memory, \
         or raise `metadata-budget`",
        memory.percent()
    );
    match memory.level() {
        MemoryLevel::Short => topic.warn(reason),
        _ => topic.error(format!("writes fail, because {reason}")),
    }
}
