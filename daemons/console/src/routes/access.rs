//! Exports and tokens.

use super::{Done, Routes, done};
use crate::error::{ConsoleError, Result};
use crate::sign_in::User;
use crate::tree::{path_bytes, path_text, unexpected};
use axum::Json;
use axum::extract::Path;
use mooseng_core::export::{Export, ExportRule, Squash};
use mooseng_core::identity::{Principal, Role};
use mooseng_net::hosts::{command_with_token, from_hex, to_hex};
use mooseng_net::proto::exports::{
    self as wire, ExportsClient, GrantExportRequest, ListExportsRequest, RevokeExportRequest,
};
use mooseng_net::proto::hosts::revoke_identity_request::Subject;
use mooseng_net::proto::hosts::token_grant::Kind;
use mooseng_net::proto::hosts::{
    CreateTokenRequest, HostsClient, ListIdentitiesRequest, RevokeIdentityRequest, TokenGrant,
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use utoipa_axum::routes;

const TOKEN_LIFETIME_MS: u64 = 24 * 3_600_000;

pub(super) fn routes() -> Routes {
    Routes::default()
        .routes(routes!(exports, grant_export))
        .routes(routes!(revoke_export))
        .routes(routes!(tokens, create_token))
        .routes(routes!(replace_host))
        .routes(routes!(revoke_token))
}

#[derive(Serialize, ToSchema)]
struct ListedExport {
    name: String,
    principal: String,
    path: String,
    /// The directory no longer exists.
    removed: bool,
    /// As `mooseng export create` takes them.
    options: String,
    sessions: u64,
}

fn export_of(export: Option<wire::Export>) -> Result<Export> {
    export.and_then(|export| export.try_into().ok()).ok_or_else(unexpected)
}

/// The directories that clients may mount.
#[utoipa::path(get, path = "/exports", responses((status = 200, body = Vec<ListedExport>)))]
async fn exports(user: User) -> Result<Json<Vec<ListedExport>>> {
    let mut leader = user.leader();
    let mut request = ListExportsRequest::default();
    let mut all = Vec::new();
    loop {
        let page = call!(leader, ExportsClient::list_exports, request)?;
        if page.exports.is_empty() {
            return Ok(Json(all));
        }
        for status in page.exports {
            let export = export_of(status.export)?;
            request.after = export.principal.to_string();
            all.extend((!status.revoked).then(|| ListedExport {
                name: export.name().to_owned(),
                principal: export.principal.to_string(),
                path: path_text(&export.path),
                removed: status.removed,
                options: export.options(),
                sessions: status.sessions,
            }));
        }
    }
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewExport {
    /// A name for the client, such as its host name.
    #[schema(example = "laptop")]
    name: String,
    #[schema(example = "/")]
    path: String,
    #[serde(default)]
    writable: bool,
    /// The client may read the trash and snapshots.
    #[serde(default)]
    history: bool,
    /// `root` (the default), `all` or `none`.
    squash: Option<String>,
}

/// Exports a directory to one client, and returns the command with which it mounts.
#[utoipa::path(post, path = "/exports", responses((status = 200, body = Done)))]
async fn grant_export(user: User, Json(new): Json<NewExport>) -> Result<Json<Done>> {
    let squash =
        Squash::ALL.into_iter().find(|squash| squash.as_str() == new.squash.as_deref().unwrap_or("root"));
    let squash = squash.ok_or_else(|| ConsoleError::Invalid("squash: use root, all or none".to_owned()))?;
    let rule = ExportRule { writable: new.writable, history: new.history, squash, ..ExportRule::default() };
    let request = GrantExportRequest {
        name: new.name,
        path: path_bytes(&new.path)?.into(),
        rule: Some(rule.into()),
        ..GrantExportRequest::default()
    };
    let export = export_of(call!(user.leader(), ExportsClient::grant_export, request)?.export)?;
    let mut result = done(&user, format!("granted an export to {}", export.name()));
    let token = token_for(&user, Kind::Client(export.principal.to_string())).await?;
    result.command = Some(command_with_token(token, "mount - /mnt"));
    Ok(result)
}

/// Revokes an export. Its sessions are refused at once, and end when their leases have expired.
#[utoipa::path(delete, path = "/exports/{name}", responses((status = 200, body = Done)))]
async fn revoke_export(user: User, Path(name): Path<String>) -> Result<Json<Done>> {
    let export = exports(user.clone()).await?.0.into_iter().find(|export| export.name == name);
    let principal =
        export.ok_or_else(|| ConsoleError::NotFound(format!("name: {name} has no export")))?.principal;
    call!(user.leader(), ExportsClient::revoke_export, RevokeExportRequest { principal })?;
    Ok(done(&user, format!("revoked the export of {name}")))
}

#[derive(Serialize, ToSchema)]
struct ListedToken {
    /// The hash of its secret.
    id: String,
    admits: String,
    uses_left: u32,
    expires_ms: i64,
}

fn admitted_by(kind: &Kind) -> String {
    match kind {
        Kind::Hosts(true) => "a new host with metadata".to_owned(),
        Kind::Hosts(false) => "a new host without metadata".to_owned(),
        Kind::Replacement(host) => format!("the successor of host {host}"),
        Kind::Readmission(host) => format!("host {host}"),
        Kind::SignIn(principal) => format!("a sign-in of {principal}"),
        Kind::Client(principal) => principal.clone(),
        Kind::Brokered(grant) => format!("{} through {}", grant.user, grant.broker),
    }
}

async fn token_for(user: &User, kind: Kind) -> Result<String> {
    let grant = Some(TokenGrant { kind: Some(kind) });
    let request = CreateTokenRequest { grant, uses: 1, lifetime_ms: TOKEN_LIFETIME_MS, may: Vec::new() };
    Ok(call!(user.leader(), HostsClient::create_token, request)?.token)
}

/// The tokens that can still be used, without their secrets.
#[utoipa::path(get, path = "/tokens", responses((status = 200, body = Vec<ListedToken>)))]
async fn tokens(user: User) -> Result<Json<Vec<ListedToken>>> {
    let reply = call!(user.leader(), HostsClient::list_identities, ListIdentitiesRequest::default())?;
    let tokens = reply.tokens.into_iter().filter(|token| token.uses_left > 0).filter_map(|token| {
        Some(ListedToken {
            id: to_hex(&token.hash),
            admits: admitted_by(&token.grant?.kind?),
            uses_left: token.uses_left,
            expires_ms: token.expires / 1_000_000,
        })
    });
    Ok(Json(tokens.collect()))
}

#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewToken {
    /// `with-metadata`, `chunks-only`, `operator/NAME`, `reader/NAME` or `auditor/NAME`.
    #[schema(example = "reader/anna")]
    admits: String,
}

/// Creates a token for one use within 24 hours, and returns the command that uses it.
#[utoipa::path(post, path = "/tokens", responses((status = 200, body = Done)))]
async fn create_token(user: User, Json(new): Json<NewToken>) -> Result<Json<Done>> {
    let role = new.admits.parse::<Principal>().map(|principal| principal.role());
    let (kind, command) = match (new.admits.as_str(), role) {
        ("with-metadata", _) => (Kind::Hosts(true), "host join"),
        ("chunks-only", _) => (Kind::Hosts(false), "host join"),
        (_, Ok(Role::Operator | Role::Reader | Role::Auditor)) => (Kind::Client(new.admits), "token redeem"),
        _ => {
            return Err(ConsoleError::Invalid(
                "admits: use with-metadata, chunks-only, operator/NAME, reader/NAME or auditor/NAME"
                    .to_owned(),
            ));
        }
    };
    invite(&user, kind, command).await
}

/// Returns the command with which a new host takes the place of an old one. Nothing changes until it joins.
#[utoipa::path(post, path = "/hosts/{host}/replace", responses((status = 200, body = Done)))]
async fn replace_host(user: User, Path(host): Path<u64>) -> Result<Json<Done>> {
    invite(&user, Kind::Replacement(host), "host join").await
}

async fn invite(user: &User, kind: Kind, command: &str) -> Result<Json<Done>> {
    let token = token_for(user, kind.clone()).await?;
    let mut result = done(user, format!("created a token for {}", admitted_by(&kind)));
    result.command = Some(command_with_token(token, &format!("{command} -")));
    Ok(result)
}

/// Ends a token.
#[utoipa::path(delete, path = "/tokens/{id}", responses((status = 200, body = Done)))]
async fn revoke_token(user: User, Path(id): Path<String>) -> Result<Json<Done>> {
    let hash = from_hex::<32>(&id)
        .ok_or_else(|| ConsoleError::Invalid("id: use one from the list of tokens".to_owned()))?;
    let request =
        RevokeIdentityRequest { force: false, subject: Some(Subject::TokenHash(hash.to_vec().into())) };
    call!(user.leader(), HostsClient::revoke_identity, request)?;
    Ok(done(&user, "revoked a token"))
}
