//! `mooseng cluster group`: the Raft groups that share the metadata.

use super::client::{ClientSettings, parse_subcommand, run_client, with_subcommands};
use super::failure::CliError;
use super::leader::Leader;
use super::output::{human_size, or_dash, print_line, table};
use super::slot::moving::Mover;
use super::status::survey;
use clap::{ArgMatches, Command, Subcommand};
use mooseng_admin::groups::{GroupSummary, summaries};
use mooseng_core::env::sleep;
use mooseng_core::random::Rng;
use mooseng_machine::RealEnv;
use mooseng_meta_state::GROUPS_MAX;
use mooseng_net::proto::admin::AdminClient;
use mooseng_net::proto::groups::{
    AddGroupRequest, LayoutClient, MoveLeaderRequest, PlaceGroupRequest, RemoveGroupRequest,
};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

const POLL_PAUSE: Duration = Duration::from_millis(100);
/// By default, a session leaves an empty group or expires within this time.
const SESSIONS_WAIT: Duration = Duration::from_secs(60);

#[derive(Subcommand)]
enum GroupCommand {
    /// List the groups, with their leaders and sizes
    Ls {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Add an empty group, which owns no slot
    Create {
        /// Add this many groups
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..GROUPS_MAX))]
        count: u64,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Add a group, and move every second slot of GROUP to it
    Split {
        /// The number of the group
        group: u64,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Move all slots of a group to the other groups, and delete it; its number is never used again
    Rm {
        /// The number of the group
        group: u64,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Move the replicas of a group to other servers, and keep them there
    Place {
        /// The number of the group
        group: u64,
        /// The numbers of three or five metadata servers, as in 1,4,5
        #[arg(long = "to", value_name = "SERVERS", value_delimiter = ',', required_unless_present = "auto")]
        on: Vec<u64>,
        /// Let the balancer choose the servers again
        #[arg(long, conflicts_with = "on")]
        auto: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Make a server the leader of a group; the balancer leaves it there for an hour
    Lead {
        /// The number of the group
        group: u64,
        /// The number of the metadata server
        #[arg(long, value_name = "SERVER")]
        to: u64,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

pub(super) fn command() -> Command {
    with_subcommands::<GroupCommand>("group", "Manage the Raft groups that share the metadata")
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, subcommand) = parse_subcommand(matches)?;
    run_client(settings, async |env, settings| match subcommand {
        GroupCommand::Ls { json } => list(&env, &settings, json).await,
        GroupCommand::Create { count, json } => match &add(&env, settings, count).await?[..] {
            groups if json => {
                print_line(format_args!("{:#}", json!({ "group": groups.last(), "groups": groups })))
            }
            [group] => print_line(format_args!("added group {group}; it owns no slot yet")),
            groups => print_line(format_args!(
                "added {count} groups, up to group {}; they own no slots yet",
                or_dash(groups.last())
            )),
        },
        GroupCommand::Place { group, on, auto, json } => {
            place(&env, settings, &PlaceGroupRequest { group, servers: on.clone() }).await?;
            let servers = Vec::from_iter(on.iter().map(u64::to_string)).join(", ");
            match (json, auto) {
                (true, _) => print_line(format_args!("{:#}", json!({ "group": group, "pinned_to": on }))),
                (false, true) => {
                    print_line(format_args!("the balancer chooses the servers of group {group}"))
                }
                (false, false) => print_line(format_args!("group {group} runs on servers {servers}")),
            }
        }
        GroupCommand::Split { group, json } => {
            let mut mover = Mover::new(&env, settings.clone());
            let half: BTreeSet<_> = mover.slots_of(group).await?.into_iter().skip(1).step_by(2).collect();
            if half.is_empty() {
                return Err(CliError::Other(format!(
                    "group: {group} has fewer than two slots; see `mooseng cluster slot ls`"
                )));
            }
            let added = add(&env, settings, 1).await?[0];
            if !json {
                print_line(format_args!("added group {added}"))?;
            }
            mover.move_all(half, added).await?.report(json)
        }
        GroupCommand::Rm { group, json } => {
            remove(&env, settings, group).await?;
            match json {
                true => print_line(format_args!("{:#}", json!({ "group": group, "removed": true }))),
                false => print_line(format_args!("removed group {group}")),
            }
        }
        GroupCommand::Lead { group, to, json } => {
            move_leader(&env, settings, MoveLeaderRequest { group, server: to }).await?;
            match json {
                true => print_line(format_args!("{:#}", json!({ "group": group, "leader": to }))),
                false => print_line(format_args!("server {to} leads group {group}")),
            }
        }
    })
}

fn layout(admin: &AdminClient) -> LayoutClient {
    LayoutClient::new(admin.channel().clone())
}

/// Adds `count` groups, waits until they can take slots, and returns their numbers.
async fn add(env: &RealEnv, settings: ClientSettings, count: u64) -> Result<Vec<u64>, CliError> {
    let (timeout, mut leader) = (settings.timeout, Leader::new(env, settings));
    let nonce = env.rng("added groups", 0).word();
    let mut ask = async |group| {
        let request = AddGroupRequest { group, nonce };
        leader.call(async |admin, deadline| layout(&admin).add_group(&request, deadline).await).await
    };
    let (mut last, mut added) = (ask(1).await?.groups, Vec::new());
    if last.saturating_add(count) > GROUPS_MAX {
        return Err(CliError::Other(format!(
            "count: the cluster has used {last} of the {GROUPS_MAX} numbers for groups; add fewer"
        )));
    }
    while (added.len() as u64) < count {
        last += 1;
        if !ask(last).await?.taken {
            added.push(last);
        }
    }
    for &group in &added {
        let end = env.clock().now() + timeout;
        while !ask(group).await?.ready {
            if env.clock().now() >= end {
                return Err(CliError::Other(format!(
                    "group {group} is added, but not ready yet; see `mooseng cluster group ls`"
                )));
            }
            sleep(env, POLL_PAUSE).await;
        }
    }
    Ok(added)
}

/// Waits for as long as the removal makes progress.
async fn remove(env: &RealEnv, settings: ClientSettings, group: u64) -> Result<(), CliError> {
    let timeout = settings.timeout + SESSIONS_WAIT;
    let mut leader = Leader::new(env, settings);
    let mut progress_at = env.clock().now();
    let mut slots = u32::MAX;
    loop {
        let request = RemoveGroupRequest { group };
        let reply = leader
            .call(async |admin, deadline| layout(&admin).remove_group(&request, deadline).await)
            .await?;
        if reply.removed {
            return Ok(());
        }
        if reply.slots < std::mem::replace(&mut slots, reply.slots) {
            progress_at = env.clock().now();
        } else if env.clock().now() >= progress_at + timeout {
            let obstacle = match reply.awaited_sessions.first() {
                Some(session) => {
                    format!("session {session} has not left it; see `mooseng cluster session ls`")
                }
                None => format!("it has {slots} slots left; see `mooseng status` and the leader's log"),
            };
            return Err(CliError::Other(format!("the removal of group {group} goes on, but {obstacle}")));
        }
        sleep(env, POLL_PAUSE).await;
    }
}

async fn place(env: &RealEnv, settings: ClientSettings, request: &PlaceGroupRequest) -> Result<(), CliError> {
    let (group, end, mut leader) =
        (request.group, env.clock().now() + settings.timeout, Leader::new(env, settings.clone()));
    let mut ask = async || {
        leader.call(async |admin, deadline| layout(&admin).place_group(request, deadline).await).await
    };
    let mut reply = ask().await?;
    while !reply.done && env.clock().now() < end {
        sleep(env, POLL_PAUSE).await;
        reply = ask().await.map_err(|error| {
            CliError::Other(format!("group {group} is pinned, but may end up on other servers: {error}"))
        })?;
    }
    if reply.done {
        return Ok(());
    }
    let groups = summaries(&survey(env, &settings).await?);
    Err(CliError::Other(match groups.iter().find(|one| one.group == group && one.leader.is_none()) {
        Some(one) => format!(
            "group {group} has {}, and moves once its servers are back; see `mooseng cluster group ls`",
            one.state.name()
        ),
        None => {
            format!(
                "group {group} is still moving; repeat the command to wait, or see `mooseng cluster group ls`"
            )
        }
    }))
}

async fn move_leader(
    env: &RealEnv,
    settings: ClientSettings,
    request: MoveLeaderRequest,
) -> Result<(), CliError> {
    let (end, mut leader) = (env.clock().now() + settings.timeout, Leader::new(env, settings));
    loop {
        let reply = leader.call(async |admin, deadline| layout(&admin).move_leader(&request, deadline).await);
        match reply.await?.leader {
            server if server == request.server => return Ok(()),
            server if env.clock().now() >= end => {
                return Err(CliError::Other(format!("server {server} still leads; see `mooseng status`")));
            }
            _ => sleep(env, POLL_PAUSE).await,
        }
    }
}

/// Asks every server, so it also works without a leader.
async fn list(env: &RealEnv, settings: &ClientSettings, is_json: bool) -> Result<(), CliError> {
    let groups = summaries(&survey(env, settings).await?);
    if groups.is_empty() {
        return Err(CliError::Unanswered("no metadata server answers; see `mooseng status`".to_owned()));
    }
    if is_json {
        return print_line(format_args!("{:#}", groups.iter().map(GroupSummary::to_json).collect::<Value>()));
    }
    let header = ["GROUP", "STATE", "LEADER", "VOTERS", "SLOTS", "INODES", "MEMORY", "RUNS ON", "SERVERS"];
    table(header, groups.iter().map(row)).iter().try_for_each(print_line)
}

fn row(group: &GroupSummary) -> [String; 9] {
    let name =
        |(server, votes): &(u64, bool)| if *votes { server.to_string() } else { format!("({server})") };
    let running = Vec::from_iter(group.running.iter().map(name)).join(",");
    [
        group.group.to_string(),
        group.state.name().to_owned() + if group.is_leaving { ", leaving" } else { "" },
        or_dash(group.leader),
        or_dash(group.voters.map(|all| format!("{} of {all}", group.voters_available))),
        group.slots.to_string(),
        or_dash(group.inodes),
        human_size(group.memory_bytes),
        or_dash(Some(running).filter(|running| !running.is_empty())),
        group.servers.join(",") + if group.is_pinned { " (pinned)" } else { "" },
    ]
}
