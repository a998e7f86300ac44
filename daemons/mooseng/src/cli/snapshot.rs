//! `mooseng snapshot`: creates, lists, compares and removes the snapshots of directories, and sets their schedules.

mod catalog;
mod diff;
mod schedule;

use super::client::{ClientSettings, run_client, with_subcommands};
use super::copy::rollback::RollbackOptions;
use super::failure::CliError;
use super::leader::Leader;
use super::ns::path::NsPath;
use clap::builder::{OsStringValueParser, TypedValueParser, ValueParser};
use clap::{ArgMatches, Command, FromArgMatches, Subcommand};
use mooseng_admin::history::NAME_FORM;
use mooseng_core::namespace::Name;
use mooseng_net::history::{SnapshotClient, SnapshotRoot};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

#[derive(Subcommand)]
enum SnapshotCommand {
    /// Keep a directory tree as it is now; mounts show it in PATH/.mooseng/snapshots/NAME
    ///
    /// A snapshot has the changes that mounts have committed. Run `sync MOUNTPOINT` first to include all others.
    Create(catalog::SnapshotCreation),
    /// Remove a snapshot for good
    Rm(catalog::SnapshotRemoval),
    /// List the snapshots of a directory, or of all
    Ls(catalog::SnapshotListing),
    /// Show or set when a directory gets snapshots, and how many it keeps
    Schedule(schedule::ScheduleOptions),
    /// List the paths that were added (+), removed (-) or modified (M) between two snapshots
    Diff(diff::DiffOptions),
    /// Make a directory equal to a snapshot again, through a mount
    ///
    /// This first takes a snapshot of the present state. It is not atomic, so stop the programs that use the directory.
    Rollback(RollbackOptions),
}

pub(super) fn command() -> Command {
    with_subcommands::<SnapshotCommand>(
        "snapshot",
        "Create, schedule, compare or remove snapshots of directories",
    )
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    match SnapshotCommand::from_arg_matches(matches).map_err(|error| CliError::Other(error.to_string()))? {
        SnapshotCommand::Create(options) => options.run(matches),
        SnapshotCommand::Rm(options) => options.run(matches),
        SnapshotCommand::Ls(options) => options.run(matches),
        SnapshotCommand::Schedule(options) => options.run(matches),
        SnapshotCommand::Rollback(options) => options.run(matches),
        SnapshotCommand::Diff(options) => options.run(matches),
    }
}

/// Runs a subcommand without a session.
fn with_client(
    matches: &ArgMatches,
    subcommand: impl AsyncFnOnce(&mut SnapshotClient) -> Result<(), CliError>,
) -> Result<(), CliError> {
    run_client(ClientSettings::read(matches)?, async |env, settings| {
        subcommand(&mut SnapshotClient::new(Leader::new(&env, settings).into_route())).await
    })
}

fn root_at(path: &NsPath) -> SnapshotRoot {
    SnapshotRoot::at(path.to_bytes())
}

fn name_parser() -> ValueParser {
    let parse = |text: OsString| Name::new(text.into_vec()).map_err(|_| NAME_FORM);
    OsStringValueParser::new().try_map(parse).into()
}
