//! `mooseng group`: the Raft groups that share the metadata.

use super::client::{ClientSettings, parse_subcommand, run_client, with_subcommands};
use super::failure::CliError;
use super::output::{or_dash, print_line, table};
use super::status::{GroupSummary, Survey, summaries};
use crate::machine::RealEnv;
use clap::{ArgMatches, Command, Subcommand};
use serde_json::Value;

#[derive(Subcommand)]
enum GroupCommand {
    /// List the groups, with their leaders and sizes
    Ls {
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
    })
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
