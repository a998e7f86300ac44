//! `mooseng trash show`, `set` and `purge`.

pub mod listing;

use crate::action::{Done, Outcome, done};
use crate::consent::Consent;
use crate::context::Admin;
use crate::error::{AdminError, Result};
use crate::namespace::{Namespace, refused, unexpected_reply};
use crate::path::NsPath;
use crate::trash::{TrashTask, walk};
use crate::value::FromText;
use crate::words::count;
use clap::Args;
use mooseng_core::history::Retention;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Op, Query, Refusal};
use serde::Serialize;
use std::time::Duration;
use utoipa::ToSchema;

/// Show how long a directory keeps removed files
#[derive(Args)]
pub struct TrashShow {
    /// The directory
    path: NsPath,
}

pub(crate) async fn show(admin: &Admin, options: TrashShow) -> Result<Outcome<TrashRetention>> {
    let namespace = &admin.namespace().await?;
    let directory = namespace.find_directory(&options.path).await?;
    match namespace.query(&options.path, Query::Usage { directory }).await? {
        Answer::Usage { retention, .. } => Ok(Outcome::line(
            TrashRetention { path: options.path.to_string(), retention_seconds: retention.0 },
            retention_text(retention),
        )),
        other => Err(unexpected_reply(&other)),
    }
}

#[derive(Clone, Serialize, ToSchema)]
pub struct TrashRetention {
    path: String,
    /// 0 if it has no trash.
    retention_seconds: u32,
}

/// Set how long a directory and its new subdirectories keep removed files
///
/// Files that are in the trash already keep their time of expiry.
#[derive(Args)]
pub struct TrashSet {
    /// The directory
    path: NsPath,
    /// Such as 12h or 7d; 0 turns the trash off
    #[arg(value_parser = retention)]
    retention: Retention,
    /// Also set it for all directories below
    #[arg(short, long)]
    recursive: bool,
}

pub(crate) async fn set(admin: &Admin, options: TrashSet) -> Result<Outcome<Done>> {
    let TrashSet { path, retention, recursive } = options;
    let namespace = &admin.namespace().await?;
    let directory = namespace.find_directory(&path).await?;
    admin.note_subject(directory);
    let subject = if recursive {
        walk(namespace, &path, directory, TrashTask::Set(retention)).await?;
        "all directories below it"
    } else {
        namespace.change(&path, Op::SetRetention { directory, retention }).await?;
        "its new subdirectories"
    };
    let kept = match retention {
        Retention::OFF => "no removed files".to_owned(),
        _ => format!("removed files for {}", retention_text(retention)),
    };
    done(format_args!("{path} and {subject} keep {kept}"))
}

/// Delete a removed file or tree for good, or all the trash in and below a directory
#[derive(Args)]
pub struct TrashPurge {
    /// The path that a removed file or tree had, or a directory that exists
    path: NsPath,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn purge(admin: &Admin, TrashPurge { path, consent }: TrashPurge) -> Result<Outcome<Done>> {
    let namespace = &admin.namespace().await?;
    let live = match namespace.find_directory(&path).await {
        Ok(directory) => Some(directory),
        Err(AdminError::Refused { refusal: Refusal::NotFound | Refusal::NotDirectory, .. }) => None,
        Err(other) => return Err(other),
    };
    let below = if live.is_some() { ", and the trash of all users in it and below it" } else { "" };
    let effect =
        format!("This deletes all removed files and trees that were called {path}{below}, for good.");
    consent.ask(admin.surface, &effect).await?;
    live.into_iter().for_each(|directory| admin.note_subject(directory));
    let mut names = purge_name(namespace, &path).await?;
    match (live, path.split_last()) {
        (Some(directory), _) => names += walk(namespace, &path, directory, TrashTask::Purge).await?,
        (None, Some((parent, _))) if names == 0 => {
            return Err(AdminError::NotFound(format!(
                "{path}: not in the trash; see `mooseng trash ls {parent}`"
            )));
        }
        (None, _) => {}
    }
    if namespace.session.last_early_purge().await?.is_some() {
        if live == Some(InodeId::ROOT) {
            namespace.session.purge_all_trash().await?.map_err(|refusal| refused(&path, refusal))?;
        } else {
            namespace.admin.surface.warn(
                    "warning: an early purge may have left files without their names; they stay until they expire, or until `mooseng trash purge /`",
                );
        }
    }
    done(format_args!("purged {}", count(names, "name")))
}

fn retention(text: &str) -> Result<Retention, String> {
    if text == "0" {
        return Ok(Retention::OFF);
    }
    let wrong = |why: &str| format!("`{text}` {why}; write a time such as 90m, 12h or 7d, or 0 for no trash");
    let time = Duration::from_text(text).map_err(|why| wrong(&why))?;
    if time.subsec_nanos() != 0 {
        return Err(wrong("is not a whole number of seconds"));
    }
    u32::try_from(time.as_secs()).map(Retention).map_err(|_| wrong("is too long"))
}

/// The shortest text that [`retention`] reads.
fn retention_text(Retention(seconds): Retention) -> String {
    let mut units = [(86_400, "d"), (3_600, "h"), (60, "m"), (1, "s")].into_iter();
    match units.find(|(unit, _)| seconds.is_multiple_of(*unit)) {
        Some((unit, name)) if seconds > 0 => format!("{}{name}", seconds / unit),
        _ => "0".to_owned(),
    }
}

async fn purge_name(namespace: &Namespace, path: &NsPath) -> Result<u64> {
    let Some((name, above)) = namespace.below_export(path)?.split_last() else { return Ok(0) };
    let top = namespace.find(&NsPath::default()).await?.inode;
    let mut names = 0;
    let directories = namespace.session.directories_at(top, above).await?;
    for directory in directories.map_err(|refusal| refused(path, refusal))? {
        let purged = namespace.session.purge_trash(directory, Some(name)).await?;
        names += purged.map_err(|refusal| refused(path, refusal))?;
    }
    Ok(names)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retention_reads_back_and_is_never_rounded() {
        for text in ["0", "61s", "90m", "36h", "7d"] {
            assert_eq!(retention(text).map(retention_text).as_deref(), Ok(text));
        }
        for text in ["", "7", "500ms", "1w", "49711d"] {
            assert!(retention(text).is_err(), "{text}");
        }
    }
}
