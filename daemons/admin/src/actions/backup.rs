//! `mooseng backup ls`. The other verbs read or write a file on this computer.

use crate::action::Outcome;
use crate::context::Admin;
use crate::error::Result;
use crate::words::{human_duration, human_size, silent_groups, table};
use clap::Args;
use mooseng_core::calendar::utc;
use mooseng_core::time::WallTime;
use serde::Serialize;
use utoipa::ToSchema;

/// List the backups whose data the cluster holds
#[derive(Args)]
pub struct BackupLs {}

pub(crate) async fn ls(admin: &Admin, _: BackupLs) -> Result<Outcome<HeldBackups>> {
    let report = admin.leader().report().await?;
    let held_bytes = report.backup.unwrap_or_default().held_bytes;
    let silent = silent_groups(&report.silent_groups);
    let backups = report
        .held_backups
        .iter()
        .map(|backup| HeldBackup { number: backup.index, time: utc(WallTime(backup.time)) });
    let reply =
        HeldBackups { backups: backups.collect(), held_bytes: silent.is_none().then_some(held_bytes) };
    if report.held_backups.is_empty() {
        return Ok(Outcome::line(
            reply,
            "the cluster holds no backup; take one with `mooseng backup create FILE`",
        ));
    }
    let rows = report.held_backups.iter().map(|backup| {
        let age_ms = admin.env.clock().wall().0.saturating_sub(backup.time).max(0) as u64 / 1_000_000;
        [backup.index.to_string(), utc(WallTime(backup.time)), human_duration(age_ms)]
    });
    let mut lines = table(["NUMBER", "TAKEN", "AGE"], rows);
    lines.push(
        silent.unwrap_or(format!("they hold {} of removed or overwritten data", human_size(held_bytes))),
    );
    lines.push("release one with `mooseng backup release NUMBER`".to_owned());
    Ok(Outcome::new(reply, lines))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct HeldBackups {
    backups: Vec<HeldBackup>,
    held_bytes: Option<u64>,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct HeldBackup {
    number: u64,
    time: String,
}
