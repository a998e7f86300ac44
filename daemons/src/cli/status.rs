//! `mooseng status`: the status of each metadata server, and the leader's view of chunk servers and slices.

mod chunks;

use super::client::{self, ClientSettings, run_client};
use super::failure::CliError;
use super::output::{count, escaped, human_size, print_line};
use crate::machine::RealEnv;
use clap::{Arg, ArgAction, ArgMatches, Command};
use futures::future::join_all;
use mooseng_core::env::{Address, Clock, Env};
use mooseng_core::id::ClusterId;
use mooseng_net::proto::cluster::{ClusterClient, DiskSpaceLevel, GroupStatus, StatusReply, StatusRequest};
use mooseng_net::proto::raft::ReplicaState;
use mooseng_net::rpc::{CallError, Channel, ChannelConfig};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const UNCERTAIN_TAIL: &str = "  the last journal write is unreadable; this replica votes again when all other voters have replied. \
    If one is lost for good, restart this server with `--dead-replicas NUMBER`; that may lose the changes in that write";

pub(super) fn command() -> Command {
    let json = Arg::new("json").long("json").action(ArgAction::SetTrue).help("Print JSON");
    let about = "Show the status of the servers and the health of stored data";
    client::SECTION.flags(Command::new("status").about(about).arg(json))
}

type StatusResult = Result<StatusReply, CallError>;

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let settings = ClientSettings::read(matches)?;
    run_client(async |env| {
        let results = join_all(settings.servers.iter().map(|server| fetch(&env, server, &settings))).await;
        let results: Vec<(&Address, StatusResult)> = settings.servers.iter().zip(results).collect();
        let report = chunks::fetch(&env, &settings, &leaders(&results)).await;
        if matches.get_flag("json") {
            let servers = results.iter().map(server_json).collect::<Vec<_>>();
            let (chunk_servers, slices) = report.json();
            let all = json!({ "servers": servers, "chunk_servers": chunk_servers, "slices": slices });
            print_line(format_args!("{all:#}"))?;
        } else {
            results.iter().flat_map(server_lines).try_for_each(print_line)?;
            report.lines().iter().try_for_each(print_line)?;
        }
        match results.iter().any(|(_, result)| result.is_ok()) {
            true => Ok(()),
            false => Err(CliError::Other("no metadata server is responding".to_owned())),
        }
    })
}

/// The leader addresses that the servers report.
fn leaders(results: &[(&Address, StatusResult)]) -> BTreeSet<Address> {
    let groups =
        results.iter().filter_map(|(_, result)| result.as_ref().ok()).flat_map(|reply| &reply.groups);
    groups
        .filter(|group| !group.leader_address.is_empty())
        .map(|group| Address::new(&*group.leader_address))
        .collect()
}

async fn fetch(env: &RealEnv, server: &Address, settings: &ClientSettings) -> StatusResult {
    let client = ClusterClient::new(Channel::new(env, server.clone(), ChannelConfig::default()));
    client.status(&StatusRequest {}, env.clock().now() + settings.timeout).await
}

fn state_name(group: &GroupStatus) -> String {
    ReplicaState::try_from(group.state)
        .map_or("unknown", |state| state.as_str_name())
        .trim_start_matches("REPLICA_STATE_")
        .to_lowercase()
}

fn space_level_name(group: &GroupStatus) -> String {
    DiskSpaceLevel::try_from(group.space_level)
        .map_or("unknown", |level| level.as_str_name())
        .trim_start_matches("DISK_SPACE_LEVEL_")
        .to_lowercase()
}

fn server_lines((address, result): &(&Address, StatusResult)) -> Vec<String> {
    let reply = match result {
        Ok(reply) => reply,
        Err(error) => return vec![format!("{address}  not responding: {error}")],
    };
    let StatusReply { cluster, server, build, groups, disk_bytes, disk_bytes_free } = reply;
    let build = escaped(build);
    let mut lines = vec![format!("{address}  server {server} of {}, build {build}", ClusterId(*cluster))];
    lines.extend(groups.iter().map(|group| {
        let GroupStatus { group: number, replica, leader, term, commit, applied, voters, sessions, .. } =
            group;
        let role = match *leader {
            0 => "no known leader".to_owned(),
            leader if leader == *replica => "leader".to_owned(),
            leader => format!("follower of r{leader}"),
        };
        format!(
            "  g{number}/r{replica} {}, {role} in term {term}; committed {commit}, applied {applied}; \
             voters {voters:?}; {}",
            state_name(group),
            count(*sessions, "session")
        )
    }));
    if groups.iter().any(|group| group.state == ReplicaState::Waiting as i32 && group.leader == 0) {
        lines.push(UNCERTAIN_TAIL.to_owned());
    }
    if let Some(warning) = space_warning(reply) {
        let (free, total) = (human_size(*disk_bytes_free), human_size(*disk_bytes));
        lines.push(format!("  {warning}: {free} of {total} free"));
    }
    lines
}

/// A warning if the disk is too full for the metadata to grow.
pub(super) fn space_warning(reply: &StatusReply) -> Option<&'static str> {
    let warning = |group: &GroupStatus| match DiskSpaceLevel::try_from(group.space_level) {
        Ok(DiskSpaceLevel::NearlyFull) => Some("disk nearly full, growth refused"),
        Ok(DiskSpaceLevel::Full) => Some("disk full, growth refused"),
        _ => None,
    };
    reply.groups.iter().find_map(warning)
}

fn server_json((address, result): &(&Address, StatusResult)) -> Value {
    let reply = match result {
        Ok(reply) => reply,
        Err(error) => return json!({ "address": address.as_str(), "error": error.to_string() }),
    };
    let groups = reply.groups.iter().map(|group| {
        json!({
            "group": group.group,
            "replica": group.replica,
            "state": state_name(group),
            "leader": group.leader,
            "leader_address": group.leader_address,
            "term": group.term,
            "commit": group.commit,
            "applied": group.applied,
            "last_index": group.last_index,
            "voters": group.voters,
            "learners": group.learners,
            "snapshot_index": group.snapshot_index,
            "sessions": group.sessions,
            "disk_space": space_level_name(group),
            "state_hash": group.state_hash.iter().rev().map(|byte| format!("{byte:02x}")).collect::<String>(),
        })
    });
    json!({
        "address": address.as_str(),
        "cluster": reply.cluster.to_string(),
        "server": reply.server,
        "build": reply.build,
        "disk_bytes": reply.disk_bytes,
        "disk_free_bytes": reply.disk_bytes_free,
        "groups": groups.collect::<Vec<_>>(),
    })
}
