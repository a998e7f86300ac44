//! What the commands for hosts share: they list hosts, find one by name, and create tokens.

use crate::cli::failure::CliError;
use crate::cli::leader::Leader;
use crate::cli::output::{escaped, long_duration};
use crate::settings::FromText;
use mooseng_core::time::Instant;
use mooseng_meta_state::hosts::Grant;
use mooseng_net::hosts::command_with_token;
use mooseng_net::proto::admin::{HealthReply, HealthRequest};
use mooseng_net::proto::hosts::{CreateTokenRequest, HostStage, HostStatus, HostsClient, ListHostsRequest};
use mooseng_net::rpc::{CallError, Code, Status};
use std::time::Duration;

/// Calls the `Hosts` service. A refusal explains itself, and is passed on as it is.
pub(in crate::cli) async fn call<T>(
    leader: &mut Leader,
    call: impl AsyncFn(HostsClient, Instant) -> Result<T, CallError>,
) -> Result<T, CliError> {
    let attempt = leader.call(async |admin, deadline| {
        match call(HostsClient::new(admin.channel().clone()), deadline).await {
            Err(CallError::Status(status))
                if matches!(status.code, Code::Invalid | Code::Unimplemented | Code::Denied) =>
            {
                Ok(Err(CliError::Other(escaped(&status.message))))
            }
            result => result.map(Ok),
        }
    });
    attempt.await?
}

/// The health as a confirmed leader reports it.
pub(in crate::cli) async fn leader_health(leader: &mut Leader) -> Result<HealthReply, CliError> {
    let attempt = leader.call(async |admin, deadline| {
        let health = admin.health(&HealthRequest::default(), deadline).await?;
        if health.report.is_some() { Ok(health) } else { Err(Status::not_leader(None).into()) }
    });
    attempt.await
}

/// All hosts, including removed ones.
pub(in crate::cli) async fn list(leader: &mut Leader) -> Result<Vec<HostStatus>, CliError> {
    let mut hosts = Vec::<HostStatus>::new();
    loop {
        let request = ListHostsRequest { after: hosts.last().map_or(0, |last| last.number) };
        let page = call(leader, async |client, deadline| client.list_hosts(&request, deadline).await).await?;
        if page.hosts.is_empty() {
            return Ok(hosts);
        }
        hosts.extend(page.hosts);
    }
}

/// Finds a host by its name or number. Of several with one name, the newest member counts.
pub(super) fn select<'a>(hosts: &'a [HostStatus], node: &str) -> Option<&'a HostStatus> {
    let named = hosts.iter().filter(|host| host.name == node || node.parse() == Ok(host.number));
    named.max_by_key(|host| (host.stage() == HostStage::Member, host.number))
}

pub(super) async fn find(leader: &mut Leader, node: &str) -> Result<HostStatus, CliError> {
    let unknown = || {
        CliError::Other(format!("host: there is no host `{}`; `mooseng host ls` lists them", escaped(node)))
    };
    select(&list(leader).await?, node).cloned().ok_or_else(unknown)
}

pub(in crate::cli) fn parse_lifetime(text: &str) -> Result<Duration, String> {
    Duration::from_text(text).map_err(|why| format!("{why}; use {}", Duration::FORM))
}

/// Returns the words that end in the command for the token's holder, from `within 24 hours:` on.
pub(in crate::cli) async fn invitation(
    leader: &mut Leader,
    grant: &Grant,
    (uses, lifetime): (u32, Duration),
    command: &str,
) -> Result<String, CliError> {
    invite(leader, &token_request(grant, uses, lifetime), command).await
}

pub(in crate::cli) fn token_request(grant: &Grant, uses: u32, lifetime: Duration) -> CreateTokenRequest {
    let lifetime_ms = u64::try_from(lifetime.as_millis()).unwrap_or(u64::MAX);
    CreateTokenRequest { grant: Some(grant.into()), uses, lifetime_ms, may: Vec::new() }
}

/// Like [`invitation`], for any request.
pub(in crate::cli) async fn invite(
    leader: &mut Leader,
    request: &CreateTokenRequest,
    command: &str,
) -> Result<String, CliError> {
    let reply = call(leader, async |client, deadline| client.create_token(request, deadline).await).await?;
    let command = command_with_token(escaped(&reply.token), command);
    Ok(format!("within {}: {command}", long_duration(request.lifetime_ms)))
}
