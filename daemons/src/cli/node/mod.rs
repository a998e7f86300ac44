//! `mooseng node`: manages the hosts of a cluster, and their servers.

mod chunk_servers;
mod drain;
mod maintenance;
mod retire;

use super::client::{parse_subcommand, run_client, with_subcommands};
use super::failure::CliError;
use super::leader::Leader;
use clap::{ArgMatches, Command, Subcommand};

#[derive(Subcommand)]
enum NodeCommand {
    /// Move all data off a host or one chunk server, while it still serves
    Drain(drain::DrainOptions),
    /// Keep a host or one chunk server from counting as lost for a while
    Maintenance(maintenance::MaintenanceOptions),
    /// Remove one chunk server, and so one disk, for good
    Retire(retire::RetireOptions),
}

pub(super) fn command() -> Command {
    with_subcommands::<NodeCommand>("node", "Manage hosts and their servers")
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, subcommand) = parse_subcommand(matches)?;
    run_client(settings, async |env, settings| {
        let leader = &mut Leader::new(&env, settings);
        match subcommand {
            NodeCommand::Drain(options) => drain::run(leader, &options).await,
            NodeCommand::Maintenance(options) => maintenance::run(leader, &options).await,
            NodeCommand::Retire(options) => retire::run(leader, &options).await,
        }
    })
}
