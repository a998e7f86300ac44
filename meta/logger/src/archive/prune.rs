//! Removes the oldest backups with their logs. The newest backup always stays.

use super::reader::LogFile;
use super::{ArchiveError, Backup, DIRECTORY, FileKind, Listing};
use mooseng_core::age::ClockHistory;
use mooseng_core::env::{Env, OpenMode, remove_if_exists};
use mooseng_core::time::WallTime;
use std::time::Duration;

/// The backups whose headers can be read, the oldest first. One of a later version is an error.
pub(crate) async fn backups(env: &Env) -> Result<Vec<Backup>, ArchiveError> {
    let mut backups = Vec::new();
    for number in Listing::read(env).await?.backups {
        match Backup::open(env, number).await {
            Err(error @ ArchiveError::Newer(_)) => return Err(error),
            opened => backups.extend(opened.ok()),
        }
    }
    Ok(backups)
}

/// The backups that may become the oldest. Until a restore is confirmed, the operator may need any earlier one.
fn candidates(backups: &[Backup]) -> &[Backup] {
    let confirmed = backups.iter().rposition(|backup| !backup.info.unconfirmed);
    confirmed.map_or(&[], |last| &backups[..=last])
}

/// The newest backup that reaches back for `keep`.
pub(crate) fn first_to_keep<'a>(
    backups: &'a [Backup],
    clock: &ClockHistory,
    keep: Duration,
) -> Option<&'a Backup> {
    candidates(backups).iter().take_while(|backup| clock.has_lasted(WallTime(backup.info.time), keep)).last()
}

/// The backup that becomes the oldest if the disk is full.
pub(crate) fn first_on_full_disk(backups: &[Backup]) -> Option<&Backup> {
    candidates(backups).get(1)
}

pub(crate) fn age(backup: &Backup, now: WallTime) -> Duration {
    Duration::from_nanos(u64::try_from(now.0.saturating_sub(backup.info.time)).unwrap_or(0))
}

/// The backups go first, so that a crash leaves none without its logs.
pub(crate) async fn remove_before(env: &Env, first: &Backup) -> Result<(), ArchiveError> {
    let listing = Listing::read(env).await?;
    let kinds = [
        (FileKind::Backup, &listing.backups),
        (FileKind::OpenLog, &listing.logs),
        (FileKind::ClosedLog, &listing.logs),
    ];
    for (kind, numbers) in kinds {
        let old = &numbers[..numbers.partition_point(|number| *number < first.number)];
        for number in old {
            remove_if_exists(env, &kind.path(*number)).await?;
        }
        if !old.is_empty() {
            env.disk().sync_dir(DIRECTORY).await?;
        }
    }
    Ok(())
}

/// The length of all files.
pub(crate) async fn bytes(env: &Env) -> Result<u64, ArchiveError> {
    let listing = Listing::read(env).await?;
    let mut bytes = 0;
    for number in listing.backups {
        // A full disk may have made another task remove it.
        if let Ok(file) = env.disk().open(&FileKind::Backup.path(number), OpenMode::Existing).await {
            bytes += file.length().await?;
        }
    }
    for number in listing.logs {
        if let Some(log) = LogFile::open(env, number).await? {
            bytes += log.file.length().await?;
        }
    }
    Ok(bytes)
}
