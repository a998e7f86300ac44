//! Defines storage classes, and gives them to files. `/slices` lists them.

use super::files::open;
use super::{Done, Routes, done};
use crate::error::{ConsoleError, Result};
use crate::forecast::find_class;
use crate::sign_in::User;
use axum::Json;
use mooseng_admin::classes::check_file_class;
use mooseng_core::class::{ClassDefinition, Since};
use mooseng_core::namespace::Op;
use mooseng_net::classes::{define, list};
use mooseng_net::proto::cluster::{ChunkServersRequest, ClusterClient};
use serde::Deserialize;
use utoipa::ToSchema;
use utoipa_axum::routes;

pub(super) fn routes() -> Routes {
    Routes::default().routes(routes!(define_class)).routes(routes!(set_class))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewDefinition {
    #[schema(example = "media")]
    name: String,
    /// Up to four, such as `copies=2 on=ssd` and `after=2d ec=8+3 on=hdd zstd`.
    stages: Vec<String>,
    /// What `after` counts from: `write`, which is the default, or `read`.
    since: Option<String>,
    key: Option<String>,
    /// Accept a stage that the loss of one host or rack makes unreadable, and the removal of the key.
    #[serde(default)]
    force: bool,
}

/// Defines a named storage class, or replaces its definition.
#[utoipa::path(post, path = "/classes", responses((status = 200, body = Done)))]
async fn define_class(user: User, Json(new): Json<NewDefinition>) -> Result<Json<Done>> {
    let since = new.since.as_deref().map_or(Ok(Since::Write), str::parse).map_err(ConsoleError::Invalid)?;
    let definition = ClassDefinition::parse(&new.name, &new.stages, since, new.key.as_deref())
        .map_err(ConsoleError::Invalid)?;
    define(&mut user.leader(), &definition, new.force).await?;
    Ok(done(&user, format!("defined the class {}", definition.name)))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewClass {
    #[schema(example = "/")]
    path: String,
    #[schema(example = "copies=2")]
    class: String,
    /// Accept a class that the loss of one host or rack makes unreadable.
    #[serde(default)]
    force: bool,
}

/// Sets the storage class of a file, or that of new files in a directory.
#[utoipa::path(post, path = "/files/class", responses((status = 200, body = Done)))]
async fn set_class(user: User, Json(new): Json<NewClass>) -> Result<Json<Done>> {
    let classes = list(&mut user.leader()).await?;
    let class = find_class(&classes, &new.class)?;
    let disks = call!(user.leader(), ClusterClient::chunk_servers, ChunkServersRequest::default())?;
    check_file_class(class, &classes, &disks.servers, new.force).map_err(ConsoleError::Invalid)?;
    let tree = open(&user).await?;
    let changed = async {
        let kept = classes.check_keeps_key(tree.find(&new.path).await?.class, class);
        kept.map_err(|why| ConsoleError::Invalid(format!("class: the path {why} to `mooseng class set`")))?;
        tree.change(&new.path, |inode| Op::SetClass { inode, class }).await
    };
    let changed = changed.await;
    tree.close().await;
    Ok(done(&user, format!("set the class of inode {} to {}", changed?.raw(), classes.name_of(class))))
}
