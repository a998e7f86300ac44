//! Lists the credentials and tokens that are valid, and revokes credentials. It shows no secret.

use crate::action::{Done, Outcome, done};
use crate::consent::Consent;
use crate::context::Admin;
use crate::error::{AdminError, Result};
use crate::leader::Leader;
use crate::words::{or_dash, present, table};
use bytes::Bytes;
use clap::Args;
use mooseng_core::identity::Principal;
use mooseng_core::time::WallTime;
use mooseng_machine::calendar::utc;
use mooseng_net::hosts::to_hex;
use mooseng_net::proto::hosts::token_grant::Kind;
use mooseng_net::proto::hosts::{
    HostsClient, ListIdentitiesReply, ListIdentitiesRequest, RevokeIdentityRequest, TokenStatus,
    revoke_identity_request,
};
use serde::Serialize;
use utoipa::ToSchema;

/// A token's ID is the start of its hash.
const ID_BYTES: usize = 8;

/// List the credentials that are valid, also those of hosts and mounts
#[derive(Args)]
pub struct CredentialLs {}

pub(crate) async fn ls(admin: &Admin, _: CredentialLs) -> Result<Outcome<Credentials>> {
    let listed = all(&mut admin.leader()).await?.credentials.into_iter();
    let credentials = Vec::from_iter(listed.map(|one| ListedCredential {
        principal: one.principal,
        host: present(&one.host),
        expires: one.expires.map(time),
        export: present(&one.export),
        may: one.may,
    }));
    let rows = credentials.iter().map(|one| {
        let may =
            if one.may.is_empty() { String::new() } else { format!(" (may give {})", one.may.join(",")) };
        [
            format!("{}{may}", one.principal),
            or_dash(one.host.as_ref()),
            or_dash(one.expires.as_ref()),
            or_dash(one.export.as_ref()),
        ]
    });
    let lines = table(["CREDENTIAL", "HOST", "EXPIRES", "EXPORT"], rows);
    Ok(Outcome::new(Credentials { credentials }, lines))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct Credentials {
    credentials: Vec<ListedCredential>,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct ListedCredential {
    principal: String,
    host: Option<String>,
    expires: Option<String>,
    export: Option<String>,
    may: Vec<String>,
}

/// List the tokens that can still be used
#[derive(Args)]
pub struct TokenLs {}

pub(crate) async fn ls_tokens(admin: &Admin, _: TokenLs) -> Result<Outcome<Tokens>> {
    let listed = page(&mut admin.leader(), String::new()).await?.tokens;
    let rows = listed.iter().map(|one| [id(one), one.uses_left.to_string(), time(one.expires), admits(one)]);
    let tokens = listed.iter().map(|one| ListedToken {
        id: id(one),
        uses_left: one.uses_left,
        expires: time(one.expires),
        admits: admits(one),
    });
    Ok(Outcome::new(Tokens { tokens: tokens.collect() }, table(["TOKEN", "USES", "EXPIRES", "ADMITS"], rows)))
}

#[derive(Clone, Serialize, ToSchema)]
pub struct Tokens {
    tokens: Vec<ListedToken>,
}

#[derive(Clone, Serialize, ToSchema)]
pub struct ListedToken {
    id: String,
    uses_left: u32,
    expires: String,
    admits: String,
}

/// Make all servers refuse an operator, a reader, an auditor, a gateway, a metalogger or a broker, for good
#[derive(Args)]
pub struct CredentialRevoke {
    /// Such as operator/anna. After a restore, also a host or server that `host ls` lacks, such as meta/8
    #[arg(value_parser = parse_revocable)]
    principal: Principal,
    /// Accept a name for which the cluster has recorded no token, such as one from an outside CA
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    consent: Consent,
}

pub(crate) async fn revoke(admin: &Admin, options: CredentialRevoke) -> Result<Outcome<Done>> {
    let CredentialRevoke { principal, force, consent } = options;
    let effect = format!("All servers will refuse {principal}. The name cannot be used again.");
    consent.ask(admin.surface, &effect).await?;
    let request = RevokeIdentityRequest {
        subject: Some(revoke_identity_request::Subject::Principal(principal.to_string())),
        force,
    };
    admin.leader().call_hosts(HostsClient::revoke_identity, &request).await?;
    done(format_args!("{principal} is no longer admitted"))
}

fn parse_revocable(text: &str) -> Result<Principal, String> {
    let server = text.parse::<Principal>().ok().filter(|principal| principal.role().is_server());
    server.map_or_else(|| super::token::parse_person(text), Ok)
}

pub async fn all(leader: &mut Leader) -> Result<ListIdentitiesReply> {
    let mut all = page(leader, String::new()).await?;
    while let Some(last) = all.credentials.last() {
        let more = page(leader, last.principal.clone()).await?.credentials;
        if more.is_empty() {
            break;
        }
        all.credentials.extend(more);
    }
    Ok(all)
}

/// The hash of the token with this ID.
pub async fn find_token(leader: &mut Leader, id: [u8; ID_BYTES]) -> Result<Bytes> {
    let mut hashes = page(leader, String::new()).await?.tokens.into_iter().map(|token| token.hash);
    let unknown = "token: no valid one has this ID; `mooseng token ls` lists them";
    hashes.find(|hash| hash.starts_with(&id)).ok_or_else(|| AdminError::NotFound(unknown.to_owned()))
}

async fn page(leader: &mut Leader, after: String) -> Result<ListIdentitiesReply> {
    let request = ListIdentitiesRequest { after };
    leader.call_hosts(HostsClient::list_identities, &request).await
}

pub fn id(token: &TokenStatus) -> String {
    to_hex(token.hash.get(..ID_BYTES).unwrap_or_default())
}

pub fn admits(token: &TokenStatus) -> String {
    match token.grant.as_ref().and_then(|grant| grant.kind.as_ref()) {
        Some(Kind::Hosts(true)) => "hosts, with metadata".to_owned(),
        Some(Kind::Hosts(false)) => "hosts, chunks only".to_owned(),
        Some(Kind::Replacement(host)) => format!("a replacement of host {host}"),
        Some(Kind::Readmission(host)) => format!("host {host} again"),
        Some(Kind::Client(principal)) => principal.clone(),
        Some(Kind::SignIn(user)) => format!("a sign-in of {user}"),
        Some(Kind::Brokered(grant)) => format!("{} through {}", grant.user, grant.broker),
        None => "unknown".to_owned(),
    }
}

fn time(nanoseconds: i64) -> String {
    utc(WallTime(nanoseconds))
}
