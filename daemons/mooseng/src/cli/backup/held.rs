//! Lists the backups whose data the cluster holds, and releases one whose file may be gone.

use super::{leader_client, read_info};
use crate::cli::client::{parse_subcommand, run_client};
use crate::cli::consent::Consent;
use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::node::report;
use crate::cli::output::{human_duration, human_size, print_line, silent_groups, table};
use clap::{ArgMatches, Args};
use mooseng_core::time::WallTime;
use mooseng_machine::calendar::utc;
use serde_json::{Value, json};
use std::num::NonZeroU64;
use std::path::PathBuf;

const WARNING_OF_ALL: &str = "This releases ALL backups. The cluster will DELETE the data that only they hold, so no \
restore can bring back removed or overwritten files.";

/// List the backups whose data the cluster holds
#[derive(Args)]
pub(in crate::cli) struct ListOptions {
    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// Stop keeping the data of one backup, or of all
#[derive(Args)]
pub(in crate::cli) struct ReleaseOptions {
    /// The backup's file, or its number from `backup ls` [default: all]
    #[arg(value_name = "FILE|NUMBER")]
    backup: Option<PathBuf>,
    #[command(flatten)]
    consent: Consent,
}

pub(in crate::cli) fn list(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, ListOptions { json }) = parse_subcommand(matches)?;
    run_client(settings, async |env, settings| {
        let report = report(&mut Leader::new(&env, settings)).await?;
        let backups = report.held_backups.iter();
        let held_bytes = report.backup.unwrap_or_default().held_bytes;
        let silent = silent_groups(&report.silent_groups);
        if json {
            let backups: Value = backups
                .map(|backup| json!({ "number": backup.index, "time": utc(WallTime(backup.time)) }))
                .collect();
            let held_bytes = silent.is_none().then_some(held_bytes);
            return print_line(format_args!("{:#}", json!({ "backups": backups, "held_bytes": held_bytes })));
        }
        if report.held_backups.is_empty() {
            return print_line("the cluster holds no backup; take one with `mooseng backup create FILE`");
        }
        let rows = backups.map(|backup| {
            let age_ms = env.clock().wall().0.saturating_sub(backup.time).max(0) as u64 / 1_000_000;
            [backup.index.to_string(), utc(WallTime(backup.time)), human_duration(age_ms)]
        });
        table(["NUMBER", "TAKEN", "AGE"], rows).iter().try_for_each(print_line)?;
        print_line(
            silent.unwrap_or(format!("they hold {} of removed or overwritten data", human_size(held_bytes))),
        )?;
        print_line("release one with `mooseng backup release NUMBER`")
    })
}

pub(in crate::cli) fn release(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, ReleaseOptions { backup, consent }) = parse_subcommand(matches)?;
    let number: Option<NonZeroU64> = backup.as_ref().and_then(|path| path.to_str()?.parse().ok());
    let info = if number.is_some() { None } else { backup.as_deref().map(read_info).transpose()? };
    run_client(settings, async |env, settings| {
        let mut client = leader_client(&env, settings.clone());
        if let Some(number) = number {
            let held = report(&mut Leader::new(&env, settings)).await?.held_backups;
            let Some(backup) = held.iter().find(|backup| backup.index == number.get()) else {
                return Err(CliError::Other(format!(
                    "release: backup {number} is not held; see `mooseng backup ls`, or write ./{number} for a file"
                )));
            };
            consent.ask(&warning_of(backup.time)).await?;
            client.release_at(number).await?;
        } else {
            consent
                .ask(&info.as_ref().map_or(WARNING_OF_ALL.to_owned(), |info| warning_of(info.time)))
                .await?;
            client.release(info.as_ref()).await?;
        }
        print_line("released; a restore may now miss data that files no longer have")
    })
}

fn warning_of(time: i64) -> String {
    format!("The cluster will DELETE the data that only the backup of {} holds.", utc(WallTime(time)))
}
