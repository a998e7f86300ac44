//! `mooseng group`: the Raft groups that share the metadata.

use super::client::{ClientSettings, parse_subcommand, run_client, with_subcommands};
use super::failure::CliError;
use super::leader::Leader;
use super::output::{or_dash, print_line, table};
use super::slot::moving::Mover;
use super::status::{GroupSummary, Survey, summaries};
use crate::machine::RealEnv;
use clap::{ArgMatches, Command, Subcommand};
use mooseng_core::env::{Clock, Env, sleep};
use mooseng_net::proto::admin::AdminClient;
use mooseng_net::proto::groups::{AddGroupRequest, LayoutClient, MoveLeaderRequest};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::Duration;

const POLL_PAUSE: Duration = Duration::from_millis(100);

#[derive(Subcommand)]
enum GroupCommand {
    /// List the groups, with their leaders and sizes
    Ls {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Add an empty group, which owns no slot
    Add {
        /// Let a cluster of one group enter the preview; there is no way back
        #[arg(long)]
        preview: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Add a group, and move every second slot of GROUP to it
    Split {
        /// The number of the group
        group: u64,
        /// Let a cluster of one group enter the preview; there is no way back
        #[arg(long)]
        preview: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Make a server the leader of a group; the balancer leaves it there for an hour
    Move {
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
    with_subcommands::<GroupCommand>("group", "Manage the Raft groups that share the metadata (preview)")
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, subcommand) = parse_subcommand(matches)?;
    run_client(settings, async |env, settings| match subcommand {
        GroupCommand::Ls { json } => list(&env, &settings, json).await,
        GroupCommand::Add { preview, json } => match (add(&env, settings, preview).await?, json) {
            (group, true) => print_line(format_args!("{:#}", json!({ "group": group }))),
            (group, false) => print_line(format_args!("added group {group}; it owns no slot yet")),
        },
        GroupCommand::Split { group, preview, json } => {
            let mut mover = Mover::new(&env, settings.clone());
            let half: BTreeSet<_> = mover.slots_of(group).await?.into_iter().skip(1).step_by(2).collect();
            if half.is_empty() {
                return Err(CliError::Other(format!(
                    "group: {group} has fewer than two slots; see `mooseng slot ls`"
                )));
            }
            let added = add(&env, settings, preview).await?;
            if !json {
                print_line(format_args!("added group {added}"))?;
            }
            mover.move_all(half, added).await?.report(json)
        }
        GroupCommand::Move { group, to, json } => {
            move_leader(&env, settings, MoveLeaderRequest { group, server: to }).await?;
            match json {
                true => print_line(format_args!("{:#}", json!({ "group": group, "leader": to }))),
                false => print_line(format_args!("server {to} leads group {group}")),
            }
        }
    })
}

fn layout(admin: &AdminClient<RealEnv>) -> LayoutClient<RealEnv> {
    LayoutClient::new(admin.channel().clone())
}

/// Adds a group, waits until it can take slots, and returns its number.
async fn add(env: &RealEnv, settings: ClientSettings, preview: bool) -> Result<u64, CliError> {
    let (timeout, mut leader) = (settings.timeout, Leader::new(env, settings));
    let mut ask = async |group| {
        let request = AddGroupRequest { group, preview };
        leader.call(async |admin, deadline| layout(&admin).add_group(&request, deadline).await).await
    };
    let (group, end) = (ask(1).await?.groups.saturating_add(1), env.clock().now() + timeout);
    while !ask(group).await?.ready {
        if env.clock().now() >= end {
            return Err(CliError::Other(format!(
                "group {group} is added, but not ready yet; see `mooseng group ls`"
            )));
        }
        sleep(env, POLL_PAUSE).await;
    }
    Ok(group)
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
    let groups = summaries(&Survey::take(env, settings).await);
    if groups.is_empty() {
        return Err(CliError::Other("no metadata server answers; see `mooseng status`".to_owned()));
    }
    if is_json {
        return print_line(format_args!("{:#}", groups.iter().map(GroupSummary::to_json).collect::<Value>()));
    }
    let header = ["GROUP", "STATE", "LEADER", "VOTERS", "SLOTS", "INODES", "SERVERS"];
    table(header, groups.iter().map(row)).iter().try_for_each(print_line)
}

fn row(group: &GroupSummary) -> [String; 7] {
    [
        group.group.to_string(),
        group.state.name().to_owned(),
        or_dash(group.leader),
        or_dash(group.voters.map(|all| format!("{} of {all}", group.voters_available))),
        group.slots.to_string(),
        or_dash(group.inodes),
        group.servers.join(","),
    ]
}
