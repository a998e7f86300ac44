//! `mooseng cluster confirm`: keeps the result of a restore or recovery, and so lets the cluster delete data again.

use crate::cli::backup::leader_client;
use crate::cli::client::{self, ClientSettings, run_client};
use crate::cli::failure::CliError;
use crate::cli::output::print_line;
use crate::cli::restore::plan::flag;
use clap::{ArgMatches, Command};
use mooseng_meta_server::backup;

pub(super) fn command() -> Command {
    let command = Command::new("confirm")
        .about("Keep a restored or recovered cluster; it then deletes the data that its files do not need")
        .arg(flag("force", "Confirm even if files cannot be read"))
        .arg(flag("json", "Print JSON"));
    client::SECTION.flags(command)
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    run_client(ClientSettings::read(matches)?, async |env, settings| {
        backup::confirm(&mut leader_client(&env, settings), matches.get_flag("force")).await?;
        print_line(match matches.get_flag("json") {
            true => r#"{"confirmed": true}"#,
            false => "confirmed; the cluster deletes unused data again, so take a new backup now",
        })
    })
}
