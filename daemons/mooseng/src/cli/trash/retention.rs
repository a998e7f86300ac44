//! `mooseng trash show`, `set` and `purge`.

use crate::cli::client::ClientSettings;
use crate::cli::consent::Consent;
use crate::cli::failure::CliError;
use crate::cli::ns::path::NsPath;
use crate::cli::ns::{Namespace, refused, unexpected_reply, with_namespace};
use crate::cli::output::{count, escaped, print_line};
use crate::settings::FromText;
use clap::{ArgMatches, Args};
use mooseng_admin::trash::{TrashTask, TrashWalk};
use mooseng_core::history::Retention;
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{Answer, Op, Query, Refusal};
use mooseng_machine::stderr;
use serde_json::json;
use std::time::Duration;

/// The time between two lines of progress.
const INTERVAL: Duration = Duration::from_secs(5);

#[derive(Args)]
pub(super) struct RetentionQuery {
    /// The directory
    path: NsPath,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Args)]
pub(super) struct RetentionChange {
    /// The directory
    path: NsPath,
    /// Such as 12h or 7d; 0 turns the trash off
    #[arg(value_parser = retention)]
    retention: Retention,
    /// Also set it for all directories below
    #[arg(short, long)]
    recursive: bool,
}

#[derive(Args)]
pub(super) struct TrashPurge {
    /// The path that a removed file or tree had, or a directory that exists
    path: NsPath,
    #[command(flatten)]
    consent: Consent,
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

impl RetentionQuery {
    pub(super) fn run(self, matches: &ArgMatches) -> Result<(), CliError> {
        let Self { path, json } = self;
        with_namespace(ClientSettings::read(matches)?, async |namespace| {
            let directory = namespace.find_directory(&path).await?;
            match namespace.query(&path, Query::Usage { directory }).await? {
                Answer::Usage { retention, .. } if json => {
                    print_line(json!({ "path": path.to_string(), "retention_seconds": retention.0 }))
                }
                Answer::Usage { retention, .. } => print_line(retention_text(retention)),
                other => Err(unexpected_reply(&other)),
            }
        })
    }
}

impl RetentionChange {
    pub(super) fn run(self, matches: &ArgMatches) -> Result<(), CliError> {
        let Self { path, retention, recursive } = self;
        with_namespace(ClientSettings::read(matches)?, async |namespace| {
            let directory = namespace.find_directory(&path).await?;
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
            print_line(escaped(&format!("{path} and {subject} keep {kept}")))
        })
    }
}

impl TrashPurge {
    pub(super) fn run(self, matches: &ArgMatches) -> Result<(), CliError> {
        let Self { path, consent } = self;
        with_namespace(ClientSettings::read(matches)?, async |namespace| {
            let live = match namespace.find_directory(&path).await {
                Ok(directory) => Some(directory),
                Err(CliError::Refused { refusal: Refusal::NotFound | Refusal::NotDirectory, .. }) => None,
                Err(other) => return Err(other),
            };
            let below = if live.is_some() { ", and the trash of all users in it and below it" } else { "" };
            let effect =
                format!("This deletes all removed files and trees that were called {path}{below}, for good.");
            consent.ask(&effect).await?;
            let mut names = purge_name(namespace, &path).await?;
            match (live, path.split_last()) {
                (Some(directory), _) => names += walk(namespace, &path, directory, TrashTask::Purge).await?,
                (None, Some((parent, _))) if names == 0 => {
                    return Err(CliError::Other(format!(
                        "{path}: not in the trash; see `mooseng trash ls {parent}`"
                    )));
                }
                (None, _) => {}
            }
            if namespace.session.last_early_purge().await?.is_some() {
                if live == Some(InodeId::ROOT) {
                    namespace.session.purge_all_trash().await?.map_err(|refusal| refused(&path, refusal))?;
                } else {
                    stderr::log(
                        "warning: an early purge may have left files without their names; they stay until they expire, or until `mooseng trash purge /`",
                    );
                }
            }
            print_line(format_args!("purged {}", count(names, "name")))
        })
    }
}

async fn purge_name(namespace: &Namespace, path: &NsPath) -> Result<u64, CliError> {
    let Some((name, above)) = namespace.below_export(path)?.split_last() else { return Ok(0) };
    let top = namespace.find(&NsPath::default()).await?.inode;
    let mut names = 0;
    let directories = namespace.session.directories_at(top, above).await?;
    for directory in directories.map_err(|refusal| refused(path, refusal))? {
        names +=
            namespace.session.purge_name(directory, name).await?.map_err(|refusal| refused(path, refusal))?;
    }
    Ok(names)
}

/// Returns the number of purged names. Only a refusal of the top directory ends it early.
pub(in crate::cli) async fn walk(
    namespace: &Namespace,
    top: &NsPath,
    directory: InodeId,
    task: TrashTask,
) -> Result<u64, CliError> {
    let now = || namespace.env.clock().now();
    let mut walk = TrashWalk::new(&namespace.session, directory, task);
    let mut printed = now();
    let mut skipped = 0;
    while !walk.is_done() {
        for (below, refusal) in walk.step().await? {
            let error = refused(&NsPath::new([top.names(), &below].concat()), refusal);
            if below.is_empty() {
                return Err(error);
            }
            stderr::log(escaped(&error.to_string()));
            skipped += 1;
        }
        if now() >= printed + INTERVAL && !walk.is_done() {
            printed = now();
            stderr::log(format_args!("directories done: {}", walk.directories));
        }
    }
    if skipped > 0 {
        let paths = count(skipped, "path");
        return Err(CliError::Other(format!(
            "trash: skipped {paths}, for the reasons above; all others are done"
        )));
    }
    Ok(walk.purged_names)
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
