//! Creates and ends the tokens of hosts, users and services.

use crate::action::{Done, Outcome, done};
use crate::actions::host::chunk_servers::find_host;
use crate::context::Admin;
use crate::error::{AdminError, Result};
use crate::leader::Leader;
use crate::value::{TokenText, parse_value};
use crate::words::{escaped, long_duration};
use clap::Args;
use mooseng_core::id::ServerId;
use mooseng_core::identity::Principal;
use mooseng_meta_state::hosts::{Grant, usual_metadata_hosts};
use mooseng_net::hosts::{Token, command_with_token, from_hex};
use mooseng_net::proto::hosts::{
    CreateTokenRequest, HostStage, HostsClient, RevokeIdentityRequest, revoke_identity_request,
};
use serde::Serialize;
use std::time::Duration;
use utoipa::ToSchema;

pub const JOIN: &str = "host join -";

pub const TOKEN_LIFETIME: Duration = Duration::from_secs(24 * 3_600);
/// The help of each argument that names a token.
pub const TOKEN_HELP: &str = "Where the token is: `-` for standard input, @FILE, or env:NAME for a variable";

#[derive(Clone, Serialize, ToSchema)]
pub struct Invitation {
    /// A secret.
    pub token: String,
    /// What to run on the other computer. It contains the token.
    pub command: String,
}

impl Invitation {
    pub fn outcome(place: &str, lifetime: Duration, token: String, arguments: &str) -> Outcome<Self> {
        let command = command_with_token(escaped(&token), arguments);
        let line = format!("{place}, within {}: {command}", long_duration(lifetime.as_millis() as u64));
        Outcome::line(Self { token, command }, line)
    }
}

pub fn token_request(grant: &Grant, uses: u32, lifetime: Duration) -> CreateTokenRequest {
    let lifetime_ms = u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX);
    CreateTokenRequest { grant: Some(grant.into()), uses, lifetime_ms, may: Vec::new() }
}

/// Creates a token, for a command with these arguments.
pub async fn invite(
    admin: &Admin,
    place: &str,
    request: &CreateTokenRequest,
    arguments: &str,
) -> Result<Outcome<Invitation>> {
    let reply = admin.leader().call_hosts(HostsClient::create_token, request).await?;
    Ok(Invitation::outcome(place, Duration::from_millis(request.lifetime_ms), reply.token, arguments))
}

/// Create a token for a host, a region, the console, or a user or service
#[derive(Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct TokenCreate {
    /// ROLE/NAME, for an operator, reader, auditor, gateway, metalogger or broker
    #[arg(value_parser = parse_person)]
    principal: Principal,
    /// For how long the token is valid
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_value::<Duration>)]
    lifetime: Duration,
    /// The roles that a broker may give its users, from now on [default: none]
    #[arg(long, value_name = "ROLES", value_delimiter = ',', value_parser = ["reader", "auditor", "operator"])]
    may: Vec<String>,
}

pub(crate) async fn create(admin: &Admin, options: TokenCreate) -> Result<Outcome<Invitation>> {
    let TokenCreate { principal, lifetime, may } = options;
    let request = CreateTokenRequest { may, ..token_request(&Grant::Client(principal.clone()), 1, lifetime) };
    invite(admin, &format!("on the computer of {principal}"), &request, "token redeem -").await
}

/// Print the command with which further hosts join
#[derive(Args)]
pub struct HostToken {
    /// How many hosts may join with it
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    uses: u32,
    /// For how long it is valid
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_value::<Duration>)]
    lifetime: Duration,
    /// The hosts run no metadata server, and do not get the master key
    #[arg(long)]
    chunks_only: bool,
    /// Each host runs a metadata server, and gets the master key [default: until seven hosts do]
    #[arg(long, conflicts_with_all = ["chunks_only", "host"])]
    with_metadata: bool,
    /// Admit this host again, after its certificates have expired or were lost
    #[arg(long = "for", value_name = "HOST", conflicts_with_all = ["uses", "chunks_only"])]
    host: Option<String>,
}

pub(crate) async fn create_for_hosts(admin: &Admin, options: HostToken) -> Result<Outcome<Invitation>> {
    let leader = &mut admin.leader();
    let (grant, place) = match &options.host {
        Some(name) => {
            let host = find_host(leader, name).await?;
            (Grant::Readmission(ServerId(host.number)), host.name)
        }
        None => {
            let metadata = has_metadata(leader, &options).await?;
            (Grant::Hosts { metadata }, new_hosts(options.uses, metadata))
        }
    };
    invite(admin, &format!("on {place}"), &token_request(&grant, options.uses, options.lifetime), JOIN).await
}

/// Print the command with which a new host takes the place of an old one
#[derive(Args)]
pub struct HostReplace {
    /// The old host's name or number. It may be dead or alive, and stays until the new one joins
    host: String,
}

pub(crate) async fn replace_host(admin: &Admin, options: HostReplace) -> Result<Outcome<Invitation>> {
    let grant = Grant::Replacement(ServerId(find_host(&mut admin.leader(), &options.host).await?.number));
    invite(admin, "on the new host", &token_request(&grant, 1, TOKEN_LIFETIME), JOIN).await
}

/// End a token of any kind
#[derive(Args)]
pub struct TokenRm {
    /// Its ID from `token ls`, or the token itself
    token: TokenText,
}

pub(crate) async fn rm(admin: &Admin, options: TokenRm) -> Result<Outcome<Done>> {
    let leader = &mut admin.leader();
    let hash = match from_hex(&options.token.0) {
        Some(id) => super::credential::find_token(leader, id).await?,
        None => {
            let token =
                options.token.0.parse::<Token>().map_err(|error| AdminError::Usage(error.to_string()))?;
            token.secret.hash().to_vec().into()
        }
    };
    let request = RevokeIdentityRequest {
        force: false,
        subject: Some(revoke_identity_request::Subject::TokenHash(hash)),
    };
    leader.call_hosts(HostsClient::revoke_identity, &request).await?;
    done("the token is no longer valid; `mooseng host ls` shows which hosts have joined")
}

pub fn parse_person(text: &str) -> Result<Principal, String> {
    match text.split_once('/') {
        Some(("operator" | "reader" | "auditor" | "gateway" | "metalogger" | "broker", _)) => {
            text.parse().map_err(|error| format!("{error}"))
        }
        _ => {
            Err("use operator/NAME, reader/NAME, auditor/NAME, gateway/NAME, metalogger/NAME or broker/NAME"
                .to_owned())
        }
    }
}

/// Chooses the role of all hosts of a new token.
async fn has_metadata(leader: &mut Leader, options: &HostToken) -> Result<bool> {
    if options.chunks_only || options.with_metadata {
        return Ok(options.with_metadata);
    }
    let hosts = leader.hosts().await?;
    let count = hosts.iter().filter(|host| host.metadata && host.stage() == HostStage::Member).count();
    match usual_metadata_hosts().saturating_sub(count) {
        0 => Ok(false),
        missing if options.uses as usize <= missing => Ok(true),
        missing => Err(AdminError::Other(format!(
            "uses: a token is for one role, and only {missing} of these hosts would need a metadata server; add \
             --with-metadata or --chunks-only"
        ))),
    }
}

/// Names the hosts that a token admits.
pub fn new_hosts(uses: u32, has_metadata: bool) -> String {
    let role = if has_metadata { "metadata" } else { "chunk" };
    if uses == 1 { format!("one new {role} host") } else { format!("{uses} new {role} hosts") }
}
