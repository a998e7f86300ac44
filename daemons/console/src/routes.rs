//! The routes, in circles: for anyone, for all who are signed in, for readers, for auditors, and for operators. The
//! circle's layer checks the caller before a handler reads the request.

/// Declares a reply that is one list, with its key.
macro_rules! list {
    ($reply:ident, $key:ident: $item:ident) => {
        #[derive(serde::Serialize, utoipa::ToSchema)]
        struct $reply {
            $key: Vec<$item>,
        }
    };
}

mod actions;
mod assets;
mod audit_log;
pub(crate) mod bench;
mod files;
mod history;
mod login;
pub(crate) mod openapi;
mod state;

use crate::console::Console;
use crate::error::{ConsoleError, Result};
use crate::sign_in::User;
use axum::extract::{DefaultBodyLimit, FromRequestParts, Request, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, header};
use axum::middleware::{Next, from_fn_with_state, map_response};
use axum::response::{IntoResponse, Redirect, Response};
use axum::{Extension, Json, Router};
use mooseng_admin::action::Done;
use mooseng_admin::error::{ErrorCode, ErrorReply};
use mooseng_api::http::Peer;
use mooseng_core::identity::Role;
use std::sync::Arc;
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

/// The routes that are no actions, with the role that each needs.
fn own_routes() -> [(Option<Role>, Routes); 4] {
    [
        (Some(Role::Operator), files::routes().merge(bench::routes())),
        (Some(Role::Reader), state::routes().merge(history::routes())),
        (Some(Role::Auditor), audit_log::search_routes()),
        (None, login::routes().merge(openapi::routes()).merge(audit_log::list_routes())),
    ]
}

pub(crate) fn router(console: &Arc<Console>) -> Router {
    let mut api = actions::router();
    for (role, routes) in own_routes() {
        let routes = Router::from(routes);
        api = api.merge(match role {
            Some(role) => routes.route_layer(from_fn_with_state(role, require_role)),
            None => routes,
        });
    }
    let api =
        api.route_layer(from_fn_with_state(console.clone(), require_sign_in)).merge(login::public_routes());
    Router::new()
        .nest("/api/v1", api.layer(map_response(with_error_object)))
        .fallback(assets::serve)
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .layer(from_fn_with_state(console.clone(), secure))
        .with_state(console.clone())
}

/// The router and its extractors refuse a request in plain text, or without a body.
async fn with_error_object(response: Response) -> Response {
    let is_json = response.headers().get(header::CONTENT_TYPE).is_some_and(|kind| kind == "application/json");
    if is_json || !response.status().is_client_error() {
        return response;
    }
    let (mut parts, body) = response.into_parts();
    let text = axum::body::to_bytes(body, BODY_BYTES_MAX).await.unwrap_or_default();
    let line =
        if text.is_empty() { parts.status.to_string() } else { String::from_utf8_lossy(&text).into_owned() };
    parts.headers.remove(header::CONTENT_TYPE);
    parts.headers.remove(header::CONTENT_LENGTH);
    (parts, Json(ErrorReply::of(ErrorCode::Usage, line))).into_response()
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

/// Records a change. The message must name no file.
fn done(user: &User, message: &str) -> Json<Done> {
    user.record(message);
    Json(Done { message: message.to_owned() })
}
