//! `mooseng trash`: lists, restores and purges removed files, and sets how long they stay.

mod listing;
pub(super) mod retention;

use super::client::with_subcommands;
use super::copy::restore::RestoreOptions;
use super::failure::CliError;
use clap::{ArgMatches, Command, FromArgMatches, Subcommand};

#[derive(Subcommand)]
enum TrashCommand {
    /// Bring back a removed file or tree, or all that a directory has lost
    ///
    /// This copies the newest removed file of each name, and replaces no name. It needs a mount, but no credential.
    Restore(RestoreOptions),
    /// List the names in the trash of a directory
    Ls(listing::TrashListing),
    /// Show how long a directory keeps removed files
    Show(retention::RetentionQuery),
    /// Set how long a directory and its new subdirectories keep removed files
    ///
    /// Files that are in the trash already keep their time of expiry.
    Set(retention::RetentionChange),
    /// Delete a removed file or tree for good, or all the trash in and below a directory
    Purge(retention::TrashPurge),
}

pub(super) fn command() -> Command {
    with_subcommands::<TrashCommand>("trash", "Restore removed files, or set how long they are kept")
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    match TrashCommand::from_arg_matches(matches).map_err(|error| CliError::Other(error.to_string()))? {
        TrashCommand::Restore(options) => options.run(),
        TrashCommand::Ls(options) => options.run(matches),
        TrashCommand::Show(options) => options.run(matches),
        TrashCommand::Set(options) => options.run(matches),
        TrashCommand::Purge(options) => options.run(matches),
    }
}
