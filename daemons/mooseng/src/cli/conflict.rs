//! `mooseng volume conflict`: what regions did at the same time, and which of it stays.

use super::client::parse_subcommand;
use super::failure::CliError;
use super::federation::{Printout, RegionSession, failed, with_json, with_region};
use super::ns::Namespace;
use super::ns::path::{NsPath, PathOr};
use super::output::table;
use super::session::client_info;
use clap::{ArgMatches, Command, Subcommand};
use mooseng_admin::conflicts::{self, Keep, LostAndFound, full_path, kind_name};
use mooseng_client::SessionConfig;
use mooseng_core::time::WallTime;
use mooseng_machine::calendar::utc;
use mooseng_volume::ListedConflict;
use serde_json::json;
use std::collections::BTreeMap;

#[derive(Subcommand)]
enum ConflictCommand {
    /// List the conflicts of all volumes, or of one
    Ls { volume: Option<PathOr<u16>> },
    /// Decide a conflict, for all regions
    Resolve {
        /// From the column PATH of `volume conflict ls`
        path: NsPath,
        /// `this` replaces OTHER by PATH, `other` deletes PATH, and `both` only clears the record
        #[arg(long, value_name = "this|other|both")]
        keep: Keep,
        /// Selects one of several conflicts with this path
        #[arg(long, value_name = "NUMBER")]
        inode: Option<u64>,
    },
}

pub(super) fn command() -> Command {
    with_json::<ConflictCommand>("conflict", "List and resolve the conflicts between regions")
}

pub(super) fn run(matches: &ArgMatches) -> Result<(), CliError> {
    let (settings, subcommand) = parse_subcommand::<ConflictCommand>(matches)?;
    with_region(settings, async |own| {
        let printout = match subcommand {
            ConflictCommand::Ls { volume } => list(own, volume).await?,
            ConflictCommand::Resolve { path, keep, inode } => resolve(own, &path, keep, inode).await?,
        };
        printout.print(matches.get_flag("json"))
    })
}

async fn list(own: &RegionSession<'_>, volume: Option<PathOr<u16>>) -> Result<Printout, CliError> {
    let volumes = match volume {
        Some(name) => BTreeMap::from([own.find_volume(&name).await?]),
        None => own.table().await?.volumes,
    };
    let mut rows = Vec::new();
    let mut objects = Vec::new();
    for (volume, entry) in volumes {
        for listed in conflicts::list(&own.namespace.session, volume, usize::MAX).await? {
            let [path, other] = [&listed.path, &listed.wanted_path]
                .map(|below| mooseng_core::namespace::path_text(&full_path(&entry.path, below)));
            let kind = kind_name(listed.conflict.kind);
            let time = utc(WallTime(listed.conflict.stamp.millis().cast_signed().saturating_mul(1_000_000)));
            let inode = listed.conflict.inode.raw().to_string();
            objects.push(
                json!({ "kind": kind, "time": time, "inode": inode, "path": path, "other_path": other }),
            );
            rows.push([kind.to_owned(), time, path, other]);
        }
    }
    Ok(Printout { lines: table(["KIND", "TIME", "PATH", "OTHER"], rows.into_iter()), json: objects.into() })
}

async fn resolve(
    own: &RegionSession<'_>,
    path: &NsPath,
    keep: Keep,
    inode: Option<u64>,
) -> Result<Printout, CliError> {
    let shown = path.to_string();
    let unknown = || failed(format!("{shown}: has no conflict; use a PATH of `mooseng volume conflict ls`"));
    let mut volumes = own.table().await?.volumes.into_iter();
    let (volume, entry) = volumes
        .find(|(_, entry)| path.to_bytes().starts_with(&full_path(&entry.path, b"")))
        .ok_or_else(unknown)?;
    let mut found = conflicts::list(&own.namespace.session, volume, usize::MAX).await?;
    found.retain(|listed| {
        NsPath::from_bytes(&full_path(&entry.path, &listed.path)).is_ok_and(|own| own.names() == path.names())
    });
    found.retain(|listed| inode.is_none_or(|inode| inode == listed.conflict.inode.raw()));
    if found.len() > 1 {
        let remedy = "choose one with --inode, from `mooseng volume conflict ls --json`";
        return Err(failed(format!("{shown}: has {} conflicts; {remedy}", found.len())));
    }
    let conflict = &found.first().ok_or_else(unknown)?.conflict;
    if keep.needs_copy(conflict) {
        let target = save_unsent(own.namespace, &entry.path, &found).await?;
        return Ok(Printout::new(
            format!("{shown} is saved in {target}"),
            json!({ "path": shown, "saved_in": target }),
        ));
    }
    let resolved = conflicts::resolve(&own.namespace.session, conflict, keep).await;
    resolved.map_err(|error| failed(format!("{shown}: {error}")))?;
    Ok(Printout::new(format!("{shown} is resolved"), json!({ "path": shown, "saved_in": null })))
}

/// Moves files that a resync has kept to a new directory in /lost+found, and returns its path.
pub(super) async fn save_unsent(
    namespace: &Namespace,
    volume: &str,
    files: &[ListedConflict],
) -> Result<String, CliError> {
    let Namespace { session, env, settings } = namespace;
    let config = SessionConfig {
        client: Some(client_info("command", None)),
        ..SessionConfig::new(settings.servers.clone())
    };
    let target = LostAndFound::open(env, session.clone(), config, volume).await?;
    let saving = async {
        for listed in files {
            target.save(listed).await?;
            conflicts::resolve(session, &listed.conflict, Keep::Both).await?;
        }
        Ok::<_, CliError>(target.path.clone())
    };
    let result = saving.await;
    target.close().await;
    result.map_err(|error| failed(format!("{error}; the unsaved files stay in `mooseng volume conflict ls`")))
}
