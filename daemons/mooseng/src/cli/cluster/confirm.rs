//! `mooseng cluster confirm`: keeps the result of a restore or recovery, and so lets the cluster delete data again.

use crate::cli::backup::leader_client;
use crate::cli::client::{parse_subcommand, run_client};
use crate::cli::failure::Result;
use crate::cli::output::print_line;
use clap::{ArgMatches, Args};
use mooseng_admin::consent::Consent;
use mooseng_admin::context::Surface;
use mooseng_meta_server::backup;

const WARNING: &str = "\
The cluster will DELETE the data of files that it does not have. A newer backup \
or a surviving server can then no longer bring those files back.";

/// Keep a restored or recovered cluster; it then deletes the data that its files do not need
#[derive(Args)]
pub(in crate::cli) struct ConfirmOptions {
    /// Confirm even if files cannot be read
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    consent: Consent,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(in crate::cli) fn run(matches: &ArgMatches) -> Result<()> {
    let (settings, options) = parse_subcommand::<ConfirmOptions>(matches)?;
    run_client(settings, async |admin| {
        let surface = if options.json { Surface::Json } else { Surface::Text };
        options.consent.ask(surface, WARNING).await?;
        backup::confirm(&mut leader_client(&admin), options.force).await?;
        print_line(match options.json {
            true => r#"{"confirmed": true}"#,
            false => "confirmed; the cluster deletes unused data again, so take a new backup now",
        })
    })
}
