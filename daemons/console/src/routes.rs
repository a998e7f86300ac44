//! The routes, in circles: for anyone, for all who are signed in, for readers, for auditors, and for operators. The
//! circle's layer checks the caller before a handler reads the request.

/// Calls a method of the metadata leader.
macro_rules! call {
    ($leader:expr, $client:ident::$method:ident, $request:expr) => {{
        let request = &$request;
        $leader.call(|channel, end| async move { $client::new(channel).$method(request, end).await }).await
    }};
}

mod access;
mod actions;
mod assets;
mod audit_log;
pub(crate) mod bench;
mod classes;
mod conflicts;
mod files;
mod history;
mod holders;
mod login;
mod openapi;
mod quotas;
mod snapshots;
mod state;
mod trash;

use crate::console::Console;
use crate::error::{ConsoleError, Result};
use crate::sign_in::User;
use axum::extract::{DefaultBodyLimit, FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Redirect, Response};
use axum::{Extension, Json, Router};
use mooseng_api::http::Peer;
use mooseng_core::identity::Role;
use serde::Serialize;
use std::sync::Arc;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;

type Routes = OpenApiRouter<Arc<Console>>;

const BODY_BYTES_MAX: usize = 32 << 10;
/// The page loads nothing from another host, runs no inline script, and cannot turn text into markup.
const HEADERS: [(&str, &str); 4] = [
    (
        "content-security-policy",
        "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; object-src 'none'; \
         require-trusted-types-for 'script'",
    ),
    ("x-content-type-options", "nosniff"),
    ("referrer-policy", "no-referrer"),
    ("cache-control", "no-store"),
];

pub(crate) fn router(console: &Arc<Console>) -> Router {
    let for_operators = actions::routes()
        .merge(access::routes())
        .merge(files::routes())
        .merge(classes::routes())
        .merge(quotas::routes())
        .merge(trash::routes())
        .merge(snapshots::routes())
        .merge(holders::routes())
        .merge(bench::routes())
        .merge(conflicts::routes());
    let for_readers = state::routes().merge(history::routes());
    let for_users = login::routes().merge(openapi::routes()).merge(audit_log::list_routes());
    let api = for_operators
        .route_layer(from_fn_with_state(Role::Operator, require_role))
        .merge(for_readers.route_layer(from_fn_with_state(Role::Reader, require_role)))
        .merge(audit_log::search_routes().route_layer(from_fn_with_state(Role::Auditor, require_role)))
        .merge(for_users)
        .route_layer(from_fn_with_state(console.clone(), require_sign_in))
        .merge(login::public_routes());
    let (router, description) = Routes::default().nest("/api/v1", api).split_for_parts();
    router
        .fallback(assets::serve)
        .layer(Extension(openapi::complete(&description)))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(from_fn_with_state(console.clone(), secure))
        .with_state(console.clone())
}

async fn secure(
    State(console): State<Arc<Console>>,
    Extension(peer): Extension<Peer>,
    request: Request,
    next: Next,
) -> Response {
    let mut response = match request.uri().path() {
        _ if peer.is_encrypted || peer.is_local() => next.run(request).await,
        "/" => Redirect::temporary(&console.config.address.url).into_response(),
        _ => ConsoleError::Denied("from another computer, use HTTPS".to_owned()).into_response(),
    };
    for (name, value) in HEADERS {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// A browser's WebSocket cannot set a header, so it offers the token as a second protocol.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let after = |name, start| headers.get(name)?.to_str().ok()?.strip_prefix(start).map(str::trim);
    after(header::AUTHORIZATION, "Bearer ").or(after(header::SEC_WEBSOCKET_PROTOCOL, "mooseng,"))
}

async fn require_sign_in(
    State(console): State<Arc<Console>>,
    mut request: Request,
    next: Next,
) -> Result<Response> {
    let user = User::with_token(console, bearer(request.headers()).unwrap_or_default())?;
    request.extensions_mut().insert(user);
    Ok(next.run(request).await)
}

/// An operator may use every route.
async fn require_role(
    State(role): State<Role>,
    user: User,
    request: Request,
    next: Next,
) -> Result<Response> {
    if ![role, Role::Operator].contains(&user.role()) {
        let line = match user.role() {
            Role::Auditor => "an auditor may only search the audit log; sign in as an operator",
            _ => "a reader may not do this; sign in as an operator",
        };
        return Err(ConsoleError::Denied(line.to_owned()));
    }
    Ok(next.run(request).await)
}

impl<S: Sync> FromRequestParts<S> for User {
    type Rejection = ConsoleError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self> {
        parts.extensions.get().cloned().ok_or(ConsoleError::SignedOut("this needs a sign-in"))
    }
}

/// The result of an action.
#[derive(Serialize, ToSchema)]
struct Done {
    message: String,
    /// What to run on the other computer. It contains a secret.
    command: Option<String>,
}

/// Records an action. The message must name no file.
fn done(user: &User, message: impl Into<String>) -> Json<Done> {
    let message = message.into();
    user.record(&message);
    Json(Done { message, command: None })
}
