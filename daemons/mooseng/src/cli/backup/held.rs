//! `mooseng backup release`: stops keeping the data of backups, even of one whose file is gone.

use super::{leader_client, read_info};
use crate::cli::client::{parse_subcommand, run_client};
use crate::cli::failure::{CliError, Result};
use crate::cli::output::{print_line, surface};
use clap::{ArgMatches, Args};
use mooseng_admin::consent::Consent;
use mooseng_core::time::WallTime;
use mooseng_machine::calendar::utc;
use std::num::NonZeroU64;
use std::path::PathBuf;

const WARNING_OF_ALL: &str = "This releases ALL backups. The cluster will DELETE the data that only they hold, so no \
restore can bring back removed or overwritten files.";

/// Stop keeping the data of one backup, or of all
#[derive(Args)]
pub(in crate::cli) struct ReleaseOptions {
    /// The backup's file, or its number from `backup ls` [default: all]
    #[arg(value_name = "FILE|NUMBER")]
    backup: Option<PathBuf>,
    #[command(flatten)]
    consent: Consent,
}

pub(in crate::cli) fn release(matches: &ArgMatches) -> Result<()> {
    let (settings, ReleaseOptions { backup, consent }) = parse_subcommand(matches)?;
    let number: Option<NonZeroU64> = backup.as_ref().and_then(|path| path.to_str()?.parse().ok());
    let info = if number.is_some() { None } else { backup.as_deref().map(read_info).transpose()? };
    run_client(settings, async |admin| {
        let mut client = leader_client(&admin);
        if let Some(number) = number {
            let held = admin.leader().report().await?.held_backups;
            let Some(backup) = held.iter().find(|backup| backup.index == number.get()) else {
                return Err(CliError::Other(format!(
                    "release: backup {number} is not held; see `mooseng backup ls`, or write ./{number} for a file"
                )));
            };
            consent.ask(surface(), &warning_of(backup.time)).await?;
            client.release_at(number).await?;
        } else {
            let warning = info.as_ref().map_or(WARNING_OF_ALL.to_owned(), |info| warning_of(info.time));
            consent.ask(surface(), &warning).await?;
            client.release(info.as_ref()).await?;
        }
        print_line("released; a restore may now miss data that files no longer have")
    })
}

fn warning_of(time: i64) -> String {
    format!("The cluster will DELETE the data that only the backup of {} holds.", utc(WallTime(time)))
}
