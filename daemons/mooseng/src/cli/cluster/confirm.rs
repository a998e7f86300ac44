//! `mooseng cluster confirm`: keeps the result of a restore or recovery, and so lets the cluster delete data again.

use crate::cli::backup::leader_client;
use crate::cli::client::{self, ClientSettings, run_client};
use crate::cli::consent;
use crate::cli::failure::CliError;
use crate::cli::output::print_line;
use crate::cli::restore::plan::flag;
use clap::{ArgMatches, Command};
use mooseng_meta_server::backup;

const WARNING: &str = "\
The cluster will DELETE the data of files that it does not have. A newer backup
or a surviving server can then no longer bring those files back.";

pub(super) fn command() -> Command {
    let command = Command::new("confirm")
        .about("Keep a restored or recovered cluster; it then deletes the data that its files do not need")
        .arg(flag("force", "Confirm even if files cannot be read"))
        .arg(flag("yes", "Do not ask for confirmation"))
        .arg(flag("json", "Print JSON"));
    client::SECTION.flags(command)
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let settings = ClientSettings::read(matches)?;
    if !matches.get_flag("yes") {
        print_line(WARNING)?;
        consent::confirm()?;
    }
    run_client(settings, async |env, settings| {
        backup::confirm(&mut leader_client(&env, settings), matches.get_flag("force")).await?;
        print_line(match matches.get_flag("json") {
            true => r#"{"confirmed": true}"#,
            false => "confirmed; the cluster deletes unused data again, so take a new backup now",
        })
    })
}
