//! The conflicts in this region's volumes.

use super::{Done, Routes, done};
use crate::console::TIMEOUT;
use crate::error::{ConsoleError, Result};
use crate::sign_in::User;
use crate::tree::{Tree, path_text, unexpected};
use axum::Json;
use mooseng_admin::conflicts::{self, Keep, LostAndFound, full_path, kind_name};
use mooseng_client::{Session, SessionConfig};
use mooseng_core::id::{InodeId, VolumeId};
use mooseng_volume::{FederationReply, FederationRequest};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use utoipa::ToSchema;
use utoipa_axum::routes;

const LISTED_MAX: usize = 1_000;

pub(super) fn routes() -> Routes {
    Routes::default()
        .routes(routes!(list_volume_paths))
        .routes(routes!(list_conflicts))
        .routes(routes!(resolve_conflict))
}

#[derive(Serialize, ToSchema)]
struct VolumeConflict {
    inode: String,
    /// One of name, write, removal, move and unsent.
    kind: String,
    path: String,
    /// The path that it did not get.
    other_path: String,
    time_ms: u64,
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ConflictChoice {
    inode: String,
    /// One of this, other and both.
    keep: String,
}

async fn volume_paths(session: &Session) -> Result<BTreeMap<VolumeId, String>> {
    let FederationReply::Current { federation, .. } = session.federate(&FederationRequest::Get).await? else {
        return Err(unexpected());
    };
    let volumes = federation.table.into_iter().flat_map(|table| table.volumes);
    Ok(volumes.map(|(volume, entry)| (volume, entry.path)).collect())
}

/// The path of each volume, by its number.
#[utoipa::path(get, path = "/volumes/paths", responses((status = 200, body = Object)))]
async fn list_volume_paths(user: User) -> Result<Json<BTreeMap<u16, String>>> {
    let tree = Tree::open(&user.sign_in.env, user.console.servers(), TIMEOUT).await?;
    let paths = volume_paths(&tree.session).await;
    tree.close().await;
    Ok(Json(paths?.into_iter().map(|(volume, path)| (volume.get(), path_text(path.as_bytes()))).collect()))
}

/// The first 1,000 conflicts.
#[utoipa::path(get, path = "/conflicts", responses((status = 200, body = Vec<VolumeConflict>)))]
async fn list_conflicts(user: User) -> Result<Json<Vec<VolumeConflict>>> {
    let tree = Tree::open(&user.sign_in.env, user.console.servers(), TIMEOUT).await?;
    let rows = list(&tree.session).await;
    tree.close().await;
    rows.map(Json)
}

async fn list(session: &Session) -> Result<Vec<VolumeConflict>> {
    let mut rows = Vec::new();
    for (volume, root) in volume_paths(session).await? {
        for listed in conflicts::list(session, volume, LISTED_MAX - rows.len()).await? {
            rows.push(VolumeConflict {
                inode: listed.conflict.inode.raw().to_string(),
                kind: kind_name(listed.conflict.kind).to_owned(),
                path: path_text(&full_path(&root, &listed.path)),
                other_path: path_text(&full_path(&root, &listed.wanted_path)),
                time_ms: listed.conflict.stamp.millis(),
            });
        }
    }
    Ok(rows)
}

/// Resolves a listed conflict in all regions.
#[utoipa::path(post, path = "/conflicts/resolve", responses((status = 200, body = Done)))]
async fn resolve_conflict(user: User, Json(body): Json<ConflictChoice>) -> Result<Json<Done>> {
    let keep = body.keep.parse::<Keep>().map_err(|why| ConsoleError::Invalid(format!("keep: {why}")))?;
    let inode = body.inode.parse().ok().and_then(InodeId::from_raw).ok_or_else(unknown)?;
    let tree = Tree::open(&user.sign_in.env, user.console.servers(), TIMEOUT).await?;
    let result = resolve(&user, &tree.session, inode, keep).await;
    tree.close().await;
    result?;
    Ok(done(&user, format!("resolved the conflict of inode {}, and kept {}", inode.raw(), body.keep)))
}

fn unknown() -> ConsoleError {
    ConsoleError::NotFound("inode: has no conflict; reload the list".to_owned())
}

async fn resolve(user: &User, session: &Session, inode: InodeId, keep: Keep) -> Result<()> {
    let volume = inode.volume().ok_or_else(unknown)?;
    let root = volume_paths(session).await?.remove(&volume).ok_or_else(unknown)?;
    let all = conflicts::list(session, volume, LISTED_MAX).await?;
    let listed = all.into_iter().find(|listed| listed.conflict.inode == inode).ok_or_else(unknown)?;
    if keep.needs_copy(&listed.conflict) {
        let config = SessionConfig::new(user.console.servers());
        let target = LostAndFound::open(&user.sign_in.env, session.clone(), config, &root).await?;
        let saved = target.save(&listed).await;
        target.close().await;
        saved?;
    }
    Ok(conflicts::resolve(session, &listed.conflict, keep).await?)
}
