//! Lists the backups whose data the cluster holds, and releases one whose file may be gone.

use super::{RELEASED, leader_client};
use crate::cli::client::{ClientSettings, run_client};
use crate::cli::consent::confirm;
use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::node::report;
use crate::cli::output::{human_duration, human_size, print_line, silent_groups, table};
use crate::cli::restore::plan::flag;
use clap::{ArgMatches, Command};
use mooseng_core::time::WallTime;
use mooseng_machine::calendar::utc;
use serde_json::{Value, json};
use std::num::NonZeroU64;

pub(super) fn command() -> Command {
    Command::new("ls")
        .alias("list")
        .about("List the backups whose data the cluster holds")
        .arg(flag("json", "Print JSON"))
}

pub(super) fn list(matches: &ArgMatches) -> Result<(), CliError> {
    run_client(ClientSettings::read(matches)?, async |env, settings| {
        let report = report(&mut Leader::new(&env, settings)).await?;
        let backups = report.held_backups.iter();
        let held_bytes = report.backup.unwrap_or_default().held_bytes;
        let silent = silent_groups(&report.silent_groups);
        if matches.get_flag("json") {
            let backups: Value = backups
                .map(|backup| json!({ "number": backup.index, "time": utc(WallTime(backup.time)) }))
                .collect();
            let held_bytes = silent.is_none().then_some(held_bytes);
            return print_line(format_args!("{:#}", json!({ "backups": backups, "held_bytes": held_bytes })));
        }
        if report.held_backups.is_empty() {
            return print_line("the cluster holds no backup; take one with `mooseng backup FILE`");
        }
        let rows = backups.map(|backup| {
            let age_ms = env.clock().wall().0.saturating_sub(backup.time).max(0) as u64 / 1_000_000;
            [backup.index.to_string(), utc(WallTime(backup.time)), human_duration(age_ms)]
        });
        table(["NUMBER", "TAKEN", "AGE"], rows).iter().try_for_each(print_line)?;
        print_line(
            silent.unwrap_or(format!("they hold {} of removed or overwritten data", human_size(held_bytes))),
        )?;
        print_line("release one with `mooseng backup --release NUMBER`")
    })
}

pub(super) fn release(matches: &ArgMatches, number: NonZeroU64) -> Result<(), CliError> {
    run_client(ClientSettings::read(matches)?, async |env, settings| {
        let held = report(&mut Leader::new(&env, settings.clone())).await?.held_backups;
        let Some(backup) = held.iter().find(|backup| backup.index == number.get()) else {
            return Err(CliError::Other(format!(
                "release: backup {number} is not held; see `mooseng backup ls`, or write ./{number} for a file"
            )));
        };
        if !matches.get_flag("yes") {
            let time = utc(WallTime(backup.time));
            print_line(format_args!(
                "The cluster will DELETE the data that only the backup of {time} holds."
            ))?;
            confirm()?;
        }
        leader_client(&env, settings).release_at(number).await?;
        print_line(RELEASED)
    })
}
