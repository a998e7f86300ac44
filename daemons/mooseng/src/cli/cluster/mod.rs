//! `mooseng cluster`: commands that concern a cluster as a whole.

mod confirm;
mod discovery;
pub(super) mod init;
pub(super) mod recover;

pub(super) use discovery::rediscover;

use super::failure::CliError;
use clap::{ArgMatches, Command, FromArgMatches, Subcommand};

#[derive(Subcommand)]
enum ClusterCommand {
    /// Create a cluster with this computer as its first host, and print the command for further hosts
    Init(init::InitOptions),
}

pub(super) fn command() -> Command {
    ClusterCommand::augment_subcommands(Command::new("cluster").about("Create a cluster, or recover one"))
        .subcommand(recover::command())
        .subcommand(confirm::command())
        .subcommand_required(true)
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    if let Some(matches) = matches.subcommand_matches("recover") {
        return recover::run(matches);
    }
    if let Some(matches) = matches.subcommand_matches("confirm") {
        return confirm::run(matches);
    }
    match ClusterCommand::from_arg_matches(matches).map_err(|error| CliError::Other(error.to_string()))? {
        ClusterCommand::Init(options) => init::run(&options),
    }
}
