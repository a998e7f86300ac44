//! Formats the status for a terminal with 80 columns.

use crate::status::state_name;
use crate::survey::{MetaReplies, Survey};
use crate::verdict::Verdict;
use crate::words::{escaped, human_size, liveness_name, or_dash, table};
use mooseng_net::proto::admin::ChunkServerHealth;
use mooseng_net::proto::cluster::GroupStatus;
use mooseng_net::proto::raft::ReplicaState;

const COLUMNS: usize = 80;
/// The width of the column that names the topics.
const TOPIC_COLUMNS: usize = 15;
/// Marks the further lines of a sentence.
const INDENT: &str = "  ";

pub fn summary(verdict: &Verdict) -> Vec<String> {
    let mut lines = vec![verdict.level().word().to_owned()];
    for topic in &verdict.topics {
        let reasons =
            topic.reasons.iter().map(|(level, text)| format!("{}: {text}", level.word().to_lowercase()));
        let sentences = topic.facts.iter().cloned().chain(reasons);
        for (index, line) in sentences.flat_map(|sentence| wrap(&escaped(&sentence))).enumerate() {
            lines.push(format!("{:TOPIC_COLUMNS$}{line}", if index == 0 { topic.name } else { "" }));
        }
    }
    lines
}

/// Breaks a sentence at spaces, but not inside a `command`, so that it can be pasted.
fn wrap(sentence: &str) -> Vec<String> {
    let (mut lines, mut is_command) = (Vec::<String>::new(), false);
    let words = sentence.split(|letter| {
        is_command ^= letter == '`';
        letter == ' ' && !is_command
    });
    for word in words {
        match lines.last_mut() {
            None => lines.push(word.to_owned()),
            Some(line) if TOPIC_COLUMNS + line.chars().count() + word.chars().count() < COLUMNS => {
                line.extend([" ", word]);
            }
            Some(_) => lines.push(format!("{INDENT}{word}")),
        }
    }
    lines
}

/// A table of the metadata servers, and one of the chunk servers.
pub fn servers(survey: &Survey) -> Vec<String> {
    let mut lines = vec![String::new()];
    let header = ["META", "ADDRESS", "REPLICA", "ROLE", "TERM", "APPLIED", "BUILD"];
    lines.extend(table(header, survey.servers.iter().map(|server| meta_row(survey, server))));
    if let Some(report) = survey.report() {
        lines.push(String::new());
        let header = ["CHUNK", "ADDRESS", "RACK", "STATE", "FREE", "PARTS", "DAMAGED"];
        lines.extend(table(header, report.chunk_servers.iter().map(|chunk| chunk_row(survey, chunk))));
    }
    lines
}

/// A server that does not reply is described by its membership.
fn meta_row(survey: &Survey, server: &MetaReplies) -> [String; 7] {
    let member = survey.members().iter().find(|member| member.address == server.address.as_str());
    let group = server.group();
    [
        or_dash(server.server().or(member.map(|member| member.server))),
        server.address.to_string(),
        or_dash(group.map(|group| group.replica).or(member.map(|member| member.replica))),
        group.map_or("no answer".to_owned(), role),
        or_dash(group.map(|group| group.term)),
        or_dash(group.map(|group| group.applied)),
        or_dash(server.status.as_ref().ok().map(|status| &status.build)),
    ]
}

fn role(group: &GroupStatus) -> String {
    match group.state() {
        ReplicaState::Serving if group.leader == group.replica => "leader".to_owned(),
        ReplicaState::Serving if group.voters.contains(&group.replica) => "voter".to_owned(),
        ReplicaState::Serving => "learner".to_owned(),
        _ => state_name(group),
    }
}

fn chunk_state(chunk: &ChunkServerHealth) -> String {
    let drain = if chunk.drain.is_some_and(|left| left.parts == 0) { ",drained" } else { ",draining" };
    let drain = if chunk.draining { drain } else { "" };
    let maintenance = if chunk.maintenance_ms_left.is_some() { ",maintenance" } else { "" };
    [liveness_name(chunk.liveness()), drain, maintenance].concat()
}

fn chunk_row(survey: &Survey, chunk: &ChunkServerHealth) -> [String; 7] {
    let reply = survey.chunks.get(&chunk.server).and_then(|reply| reply.as_ref().ok());
    [
        chunk.server.to_string(),
        chunk.address.clone(),
        or_dash(Some(&chunk.rack).filter(|rack| !rack.is_empty())),
        chunk_state(chunk),
        // The total is 0 until this leader receives a heartbeat from the server.
        or_dash((chunk.total != 0).then(|| human_size(chunk.free))),
        or_dash(reply.map(|reply| reply.parts)),
        or_dash(reply.map(|reply| reply.damaged)),
    ]
}
