//! `mooseng node`: manages the hosts of a cluster, and their servers.

mod add_disk;
mod chunk_servers;
mod drain;
pub(crate) mod hosts;
mod join;
mod ls;
mod maintenance;
mod ok_to_stop;
mod remove;
mod replace;
mod retire;
mod token;

pub(super) use chunk_servers::report;

use super::client::{parse_subcommand, run_client, with_subcommands};
use super::failure::CliError;
use super::leader::Leader;
use clap::{ArgMatches, Command, Subcommand};

#[derive(Subcommand)]
enum NodeCommand {
    /// Make this computer a host of a cluster, and start its servers
    Join(join::JoinOptions),
    /// Give this host another chunk server, on another disk; or give a server that has lost its disk a new one
    AddDisk(add_disk::AddDiskOptions),
    /// Print the command with which further hosts join
    Token(token::TokenOptions),
    /// List the hosts, with their roles and states
    Ls(ls::ListOptions),
    /// Print the command with which a new host takes the place of an old one
    Replace(replace::ReplaceOptions),
    /// Move a host's data and vote elsewhere, and refuse it from then on
    Remove(remove::RemoveOptions),
    /// Move all data off a host or one chunk server, while it still serves
    Drain(drain::DrainOptions),
    /// Keep a host or one chunk server from counting as lost for a while
    Maintenance(maintenance::MaintenanceOptions),
    /// Check that all data stay readable, and all quorums hold, if these hosts or servers stop
    OkToStop(ok_to_stop::OkToStopOptions),
    /// Remove one chunk server, and so one disk, for good
    Retire(retire::RetireOptions),
}

pub(super) fn command() -> Command {
    with_subcommands::<NodeCommand>("node", "Manage hosts and their servers")
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, subcommand) = parse_subcommand(matches)?;
    match &subcommand {
        NodeCommand::Join(options) => return join::run(options, settings.timeout),
        NodeCommand::AddDisk(options) => return add_disk::run(options, settings.timeout),
        _ => {}
    }
    run_client(settings, async |env, settings| {
        let leader = &mut Leader::new(&env, settings.clone());
        let survey = async || super::status::survey(&env, &settings).await;
        match subcommand {
            NodeCommand::Join(_) | NodeCommand::AddDisk(_) => unreachable!("they use the host's own files"),
            NodeCommand::Token(options) => token::run(leader, &options).await,
            NodeCommand::Ls(options) => ls::run(leader, &options).await,
            NodeCommand::Replace(options) => replace::run(leader, &options).await,
            NodeCommand::Remove(options) => remove::run(leader, &options).await,
            NodeCommand::Drain(options) => drain::run(leader, &options).await,
            NodeCommand::Maintenance(options) => maintenance::run(leader, survey, &options).await,
            NodeCommand::OkToStop(options) => ok_to_stop::run(leader, survey, &options).await,
            NodeCommand::Retire(options) => retire::run(leader, survey, &options).await,
        }
    })
}
