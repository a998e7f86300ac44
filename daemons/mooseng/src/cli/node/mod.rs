//! `mooseng node`: manages the hosts of a cluster, and their servers.

mod add_disk;
mod bucket;
mod chunk_servers;
mod disks;
mod drain;
pub(crate) mod hosts;
mod join;
mod label;
mod ls;
mod maintenance;
mod ok_to_stop;
mod remove;
mod replace;
mod retire;
mod supervised;
pub(super) mod token;

pub(super) use chunk_servers::report;

use super::client::{parse_subcommand, run_client, with_subcommands};
use super::failure::CliError;
use super::leader::Leader;
use clap::{ArgMatches, Command, Subcommand};

#[derive(Subcommand)]
enum NodeCommand {
    /// Make this computer a host of a cluster, and start its servers
    Join(join::JoinOptions),
    /// Join once, and then run this host's servers until Ctrl-C; for containers
    Run(supervised::RunOptions),
    /// Give this host more disks, or replace a lost one; no server restarts
    AddDisk(add_disk::AddDiskOptions),
    /// Let this host serve an S3 bucket for cold data, or give it a new secret
    AddBucket(bucket::AddBucketOptions),
    /// Stop serving a bucket on this host; its objects stay
    RemoveBucket(bucket::BucketOptions),
    /// Print the command with which further hosts join
    Token(token::TokenOptions),
    /// List the hosts or their disks, with their states
    Ls(ls::ListOptions),
    /// Show, add or remove the labels of a host's disks, or of one disk
    Label(label::LabelOptions),
    /// Print the command with which a new host takes the place of an old one
    Replace(replace::ReplaceOptions),
    /// Move a host's data and vote elsewhere, and refuse it from then on
    Remove(remove::RemoveOptions),
    /// Move all data off a host or one disk, while it still serves
    Drain(drain::DrainOptions),
    /// Keep a host or one disk from counting as lost for a while
    Maintenance(maintenance::MaintenanceOptions),
    /// Check that all data stay readable, and all quorums hold, if these hosts or servers stop
    OkToStop(ok_to_stop::OkToStopOptions),
    /// Remove one disk for good
    Retire(retire::RetireOptions),
}

pub(super) fn command() -> Command {
    with_subcommands::<NodeCommand>("node", "Manage hosts and their servers")
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, subcommand) = parse_subcommand(matches)?;
    match &subcommand {
        NodeCommand::Join(options) => return join::run(options, settings.timeout),
        NodeCommand::Run(options) => return supervised::run(options, settings.timeout),
        NodeCommand::AddDisk(options) => return add_disk::run(options, settings.timeout),
        NodeCommand::AddBucket(options) => return bucket::add(options, settings),
        NodeCommand::RemoveBucket(options) => return bucket::remove(options, settings),
        _ => {}
    }
    run_client(settings, async |env, settings| {
        let leader = &mut Leader::new(&env, settings.clone());
        let survey = async || super::status::survey(&env, &settings).await;
        match subcommand {
            NodeCommand::Join(_)
            | NodeCommand::Run(_)
            | NodeCommand::AddDisk(_)
            | NodeCommand::AddBucket(_)
            | NodeCommand::RemoveBucket(_) => unreachable!("they use the host's own files"),
            NodeCommand::Token(options) => token::run(leader, &options).await,
            NodeCommand::Ls(options) => ls::run(leader, &options).await,
            NodeCommand::Label(options) => label::run(leader, &options).await,
            NodeCommand::Replace(options) => replace::run(leader, &options).await,
            NodeCommand::Remove(options) => remove::run(leader, &options).await,
            NodeCommand::Drain(options) => drain::run(leader, &options).await,
            NodeCommand::Maintenance(options) => maintenance::run(leader, survey, &options).await,
            NodeCommand::OkToStop(options) => ok_to_stop::run(leader, survey, &options).await,
            NodeCommand::Retire(options) => retire::run(leader, survey, &options).await,
        }
    })
}
