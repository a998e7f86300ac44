//! The trash of a directory. Restores are copies, so they need a mount.

use super::files::{kind_name, open};
use super::{Done, Routes, done};
use crate::console::TIMEOUT;
use crate::error::{ConsoleError, Result};
use crate::sign_in::User;
use crate::tree::{PAGE_ENTRIES, Tree, path_names, path_text, unexpected};
use axum::Json;
use axum::extract::Query;
use mooseng_admin::trash::{TrashTask, TrashWalk};
use mooseng_core::history::{Retention, View};
use mooseng_core::id::InodeId;
use mooseng_core::namespace::{self, Answer, Caller, Op};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::routes;

pub(super) fn routes() -> Routes {
    Routes::default().routes(routes!(list_trash)).routes(routes!(set_retention)).routes(routes!(purge_trash))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct TrashPlace {
    /// A live directory.
    #[param(example = "/")]
    path: String,
    /// The path of a removed directory in its trash, such as `src/tests`.
    removed: Option<String>,
    cookie: Option<u64>,
}

#[derive(Serialize, ToSchema)]
struct RemovedEntry {
    /// `NAME@TIME` if the trash has a newer file of that name.
    name: String,
    /// `directory`, `file`, `symlink` or `special`.
    kind: &'static str,
    bytes: u64,
    uid: u32,
    gid: u32,
    removed_ms: i64,
}

#[derive(Serialize, ToSchema)]
struct TrashPage {
    entries: Vec<RemovedEntry>,
    /// The `cookie` of the next page.
    next: Option<String>,
}

/// One page of the names in the trash of a directory.
#[utoipa::path(get, path = "/trash", params(TrashPlace), responses((status = 200, body = TrashPage)))]
async fn list_trash(user: User, Query(place): Query<TrashPlace>) -> Result<Json<TrashPage>> {
    let tree = open(&user).await?;
    let page = list(&tree, place).await;
    tree.close().await;
    page.map(Json)
}

async fn list(tree: &Tree, place: TrashPlace) -> Result<TrashPage> {
    let mut directory = tree.find(&place.path).await?.inode;
    for name in path_names(&format!("/{}", place.removed.unwrap_or_default()))? {
        let lookup = namespace::Query::Lookup { parent: directory, name };
        let found = tree.session.query_view(&Caller::ROOT, View::Trash, &lookup).await?;
        let Answer::Attr(attr) = found.outcome? else { return Err(unexpected()) };
        directory = attr.inode;
    }
    let cookie = place.cookie.unwrap_or(0);
    let page = tree.session.list_view(&Caller::ROOT, View::Trash, directory, cookie, PAGE_ENTRIES).await??;
    let next = if page.end { None } else { page.entries.last().map(|(entry, _)| entry.cookie.to_string()) };
    let entries = page.entries.into_iter().filter_map(|(entry, attr)| {
        attr.map(|attr| RemovedEntry {
            name: path_text(entry.name.as_bytes()),
            kind: kind_name(attr.kind),
            bytes: attr.size,
            uid: attr.uid,
            gid: attr.gid,
            removed_ms: attr.ctime.0 / 1_000_000,
        })
    });
    Ok(TrashPage { entries: entries.collect(), next })
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewRetention {
    path: String,
    /// 0 turns the trash off.
    seconds: u32,
}

/// Sets how long a directory and its new subdirectories keep removed files.
#[utoipa::path(post, path = "/trash/retention", responses((status = 200, body = Done)))]
async fn set_retention(user: User, Json(new): Json<NewRetention>) -> Result<Json<Done>> {
    let retention = Retention(new.seconds);
    let tree = open(&user).await?;
    let changed = tree.change(&new.path, |directory| Op::SetRetention { directory, retention }).await;
    tree.close().await;
    Ok(done(&user, format!("set the retention of inode {} to {} s", changed?.raw(), new.seconds)))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct PurgedTree {
    path: String,
}

/// Deletes the trash of a directory and of all below it. It begins no further directory after 15 s.
#[utoipa::path(post, path = "/trash/purge", responses((status = 200, body = Done)))]
async fn purge_trash(user: User, Json(body): Json<PurgedTree>) -> Result<Json<Done>> {
    let tree = open(&user).await?;
    let purged = purge(&user, &tree, &body.path).await;
    tree.close().await;
    Ok(done(&user, format!("purged the trash below inode {}", purged?.raw())))
}

async fn purge(user: &User, tree: &Tree, path: &str) -> Result<InodeId> {
    let top = tree.find(path).await?.inode;
    // A purge that fails has deleted files, too.
    user.record(&format!("began to purge the trash below inode {}", top.raw()));
    let end = user.console.env.clock().now() + TIMEOUT;
    let mut walk = TrashWalk::new(&tree.session, top, TrashTask::Purge);
    while !walk.is_done() {
        if user.console.env.clock().now() > end {
            let line =
                "path: the tree is large, so only a part is purged; run `mooseng trash purge` for the rest";
            return Err(ConsoleError::Invalid(line.to_owned()));
        }
        if let Some((_, refusal)) = walk.step().await?.pop() {
            return Err(refusal.into());
        }
    }
    Ok(top)
}
