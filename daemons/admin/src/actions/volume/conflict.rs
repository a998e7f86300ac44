//! `mooseng volume conflict`: what regions did at the same time, and which of it stays.

use crate::action::Outcome;
use crate::actions::session::client_info;
use crate::conflicts::{self, Keep, LostAndFound, full_path, kind_name};
use crate::consent::Consent;
use crate::context::Admin;
use crate::error::{AdminError, Result, failed};
use crate::namespace::Namespace;
use crate::path::{NsPath, PathOr};
use crate::words::table;
use clap::Args;
use mooseng_client::SessionConfig;
use mooseng_core::namespace::path_text;
use mooseng_core::time::WallTime;
use mooseng_machine::calendar::utc;
use mooseng_volume::ListedConflict;
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// List the conflicts of all volumes, or of one
#[derive(Args)]
pub struct ConflictLs {
    /// The path or number of the volume
    volume: Option<PathOr<u16>>,
    /// List at most this many
    #[arg(long, value_name = "NUMBER")]
    limit: Option<usize>,
}

pub(crate) async fn ls(admin: &Admin, options: ConflictLs) -> Result<Outcome<Conflicts>> {
    let own = &admin.region().await?;
    let volumes = match &options.volume {
        Some(name) => BTreeMap::from([own.find_volume(name).await?]),
        None => own.table().await?.volumes,
    };
    let mut all = Vec::new();
    for (volume, entry) in volumes {
        let limit = options.limit.unwrap_or(usize::MAX).saturating_sub(all.len());
        for listed in conflicts::list(&own.namespace.session, volume, limit).await? {
            all.push(VolumeConflict {
                kind: kind_name(listed.conflict.kind),
                time: utc(WallTime(listed.conflict.stamp.millis().cast_signed().saturating_mul(1_000_000))),
                inode: listed.conflict.inode.raw().to_string(),
                path: path_text(&full_path(&entry.path, &listed.path)),
                other_path: path_text(&full_path(&entry.path, &listed.wanted_path)),
            });
        }
    }
    let rows = all
        .iter()
        .map(|one| [one.kind.to_owned(), one.time.clone(), one.path.clone(), one.other_path.clone()]);
    let lines = table(["KIND", "TIME", "PATH", "OTHER"], rows);
    Ok(Outcome::new(Conflicts { conflicts: all }, lines))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct Conflicts {
    conflicts: Vec<VolumeConflict>,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct VolumeConflict {
    kind: &'static str,
    time: String,
    inode: String,
    path: String,
    /// The path that it did not get.
    other_path: String,
}

/// Decide a conflict, for all regions
#[derive(Args)]
pub struct ConflictResolve {
    /// From the column PATH of `volume conflict ls`
    path: NsPath,
    /// `this` replaces OTHER by PATH, `other` deletes PATH, and `both` only clears the record
    #[arg(long, value_name = "this|other|both")]
    keep: Keep,
    /// Selects one of several conflicts with this path
    #[arg(long, value_name = "NUMBER")]
    inode: Option<u64>,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn resolve(admin: &Admin, options: ConflictResolve) -> Result<Outcome<Saved>> {
    let ConflictResolve { path, keep, inode, consent } = options;
    let own = &admin.region().await?;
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
    if !matches!(keep, Keep::Both) && !keep.needs_copy(conflict) {
        let effect = format!("One side of the conflict at {shown} is deleted or replaced, in all regions.");
        consent.ask(admin.surface, &effect).await?;
    }
    consent.announce(&format!("This clears the conflict at {shown}, and deletes nothing."))?;
    admin.note_subject(conflict.inode);
    if keep.needs_copy(conflict) {
        let target = save_unsent(&own.namespace, &entry.path, &found).await?;
        let line = format!("{shown} is saved in {target}");
        return Ok(Saved::outcome(&shown, Some(target), line));
    }
    let resolved = conflicts::resolve(&own.namespace.session, conflict, keep).await;
    resolved.map_err(|error| failed(format!("{shown}: {error}")))?;
    Ok(Saved::outcome(&shown, None, format!("{shown} is resolved")))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct Saved {
    path: String,
    /// The directory in /lost+found that has the unsent files.
    saved_in: Option<String>,
}

impl Saved {
    pub fn outcome(path: &str, saved_in: Option<String>, line: String) -> Outcome<Self> {
        Outcome::line(Self { path: path.to_owned(), saved_in }, line)
    }
}

/// Moves files that a resync has kept to a new directory in /lost+found, and returns its path.
pub async fn save_unsent(namespace: &Namespace, volume: &str, files: &[ListedConflict]) -> Result<String> {
    let Namespace { session, admin: Admin { env, settings, .. } } = namespace;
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
        Ok::<_, AdminError>(target.path.clone())
    };
    let result = saving.await;
    target.close().await;
    result.map_err(|error| failed(format!("{error}; the unsaved files stay in `mooseng volume conflict ls`")))
}
