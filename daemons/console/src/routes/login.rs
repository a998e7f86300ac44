//! Signing in and out.

use super::{Routes, done};
use crate::console::Console;
use crate::error::Result;
use crate::sign_in::{User, redeem};
use axum::Json;
use axum::extract::State;
use mooseng_admin::action::Done;
use mooseng_admin::timestamp::Timestamp;
use mooseng_core::identity::Role;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use utoipa::ToSchema;
use utoipa_axum::routes;

pub(super) fn public_routes() -> Routes {
    Routes::default().routes(routes!(sign_in))
}

pub(super) fn routes() -> Routes {
    Routes::default().routes(routes!(identity, sign_out))
}

#[derive(Serialize, Deserialize, ToSchema)]
struct Token {
    token: String,
}

#[derive(Serialize, ToSchema)]
struct Identity {
    principal: String,
    operator: bool,
    /// An auditor may only search the audit log.
    auditor: bool,
    expires: Timestamp,
}

/// Exchanges the token after the `#` in a link of `mooseng token create console` for a bearer token.
#[utoipa::path(post, path = "/login", responses((status = 200, body = Token)))]
async fn sign_in(State(console): State<Arc<Console>>, Json(link): Json<Token>) -> Result<Json<Token>> {
    Ok(Json(Token { token: redeem(&console, &link.token).await? }))
}

/// The user of this sign-in.
#[utoipa::path(get, path = "/login", responses((status = 200, body = Identity)))]
async fn identity(user: User) -> Json<Identity> {
    Json(Identity {
        principal: user.sign_in.claims.principal.to_string(),
        operator: user.role() == Role::Operator,
        auditor: user.role() == Role::Auditor,
        expires: Timestamp::from_nanos(user.sign_in.claims.validity.not_after.0),
    })
}

/// Ends this sign-in.
#[utoipa::path(delete, path = "/login", responses((status = 200, body = Done)))]
async fn sign_out(user: User) -> Json<Done> {
    user.sign_out();
    done(&user, "signed out")
}
