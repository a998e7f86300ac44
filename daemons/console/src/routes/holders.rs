//! Who holds a file, and what a session holds. The replies name files, so only operators get them.

use super::Routes;
use crate::error::Result;
use crate::sign_in::User;
use crate::tree::path_bytes;
use axum::Json;
use axum::extract::{Path, Query};
use mooseng_admin::holders::{Holders, Subject};
use serde::Deserialize;
use serde_json::Value;
use utoipa::IntoParams;
use utoipa_axum::routes;

pub(super) fn routes() -> Routes {
    Routes::default().routes(routes!(holders)).routes(routes!(holdings))
}

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct HeldFile {
    #[param(example = "/")]
    path: String,
}

async fn list(user: User, subject: Subject) -> Result<Json<Value>> {
    Ok(Json(Holders::fetch(&mut user.leader(), subject).await?.to_json()))
}

/// Who has a file open, locked or delegated, and who waits: the output of `mooseng file holders --json`.
#[utoipa::path(get, path = "/files/holders", params(HeldFile), responses((status = 200, body = Object)))]
async fn holders(user: User, Query(file): Query<HeldFile>) -> Result<Json<Value>> {
    list(user, Subject::Path(path_bytes(&file.path)?.into())).await
}

/// What a session holds and waits for, and who waits for its files.
#[utoipa::path(get, path = "/sessions/{session}/holdings", responses((status = 200, body = Object)))]
async fn holdings(user: User, Path(session): Path<u64>) -> Result<Json<Value>> {
    list(user, Subject::Session(session)).await
}
