//! A console's calls to the metadata servers: its certificate, its address, and the sign-in of its users.

use crate::hosts::{LeaderError, LeaderRoute, TokenSecret};
use crate::proto::telemetry::{
    AnnounceConsoleRequest, CertifiedKey, CertifyConsoleRequest, ConsoleAddress, ConsolesClient,
    CreateSignInRequest, ListConsolesRequest, RedeemSignInRequest,
};
use crate::rpc::route::MemberList;
use crate::rpc::{CallError, Channel, ChannelConfig, Channels, Revoked};
use bytes::Bytes;
use futures::future::join_all;
use mooseng_core::env::{Address, Env};
use mooseng_core::identity::{Certificate, Credential, IdentityError, PrivateKey};
use mooseng_core::time::Instant;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(2);

/// Makes a console known to all processes, and keeps `members` and `revoked` current. Never returns.
pub async fn announce_console(
    env: Env,
    console: ConsoleAddress,
    servers: Vec<Address>,
    members: MemberList,
    revoked: Revoked,
) {
    let channels = Channels::new(env.clone(), ChannelConfig::default());
    let mut revoked_counts = BTreeMap::new();
    loop {
        let deadline = env.clock().now() + ANNOUNCE_INTERVAL;
        let all: BTreeSet<Address> = servers.iter().cloned().chain(members.get()).collect();
        let mut calls = Vec::new();
        for server in &all {
            let revoked_count = revoked_counts.get(server).copied().unwrap_or(0);
            let request = AnnounceConsoleRequest { console: Some(console.clone()), revoked_count };
            let client = ConsolesClient::new(channels.to(server));
            calls.push(async move { client.announce_console(&request, deadline).await });
        }
        let mut reported = BTreeSet::new();
        for (server, reply) in all.into_iter().zip(join_all(calls).await) {
            let Ok(reply) = reply else {
                revoked_counts.remove(&server);
                continue;
            };
            reported.extend(reply.members);
            revoked.extend(reply.revoked.iter().filter_map(|principal| principal.parse().ok()));
            if !reply.revoked.is_empty() {
                revoked_counts.insert(server, reply.revoked.len() as u64);
            }
        }
        members.set(&Vec::from_iter(reported));
        env.clock().sleep_until(deadline).await;
    }
}

/// The consoles that one metadata server knows. It fits [`LeaderRoute::call`], though any server answers.
pub async fn list_consoles(server: Channel, deadline: Instant) -> Result<Vec<ConsoleAddress>, CallError> {
    Ok(ConsolesClient::new(server).list_consoles(&ListConsolesRequest {}, deadline).await?.consoles)
}

/// Gets the credential of a console that browsers reach under these names. The caller must be an operator, and must
/// ask again when its own credential changes.
pub async fn certify_console(
    leader: &mut LeaderRoute,
    hosts: Vec<String>,
) -> Result<Credential, LeaderError> {
    let (key, signing) = leader.env.authority().create_key()?;
    let request = &CertifyConsoleRequest { request: signing.0, hosts };
    let call = |channel, end| async move { ConsolesClient::new(channel).certify_console(request, end).await };
    Ok(credential(leader.call(call).await?, key))
}

/// Gets a token with which a console can act as the caller.
pub async fn create_sign_in(leader: &mut LeaderRoute) -> Result<TokenSecret, LeaderError> {
    let request = &CreateSignInRequest {};
    let call = |channel, end| async move { ConsolesClient::new(channel).create_sign_in(request, end).await };
    let secret = leader.call(call).await?.secret[..].try_into();
    Ok(TokenSecret(secret.map_err(|_| IdentityError::new("the leader sent a malformed token"))?))
}

/// Gets the credential of the user who created the token. The caller must be a console.
pub async fn redeem_sign_in(
    leader: &mut LeaderRoute,
    secret: TokenSecret,
) -> Result<Credential, LeaderError> {
    let (key, signing) = leader.env.authority().create_key()?;
    let request = &RedeemSignInRequest { secret: Bytes::copy_from_slice(&secret.0), request: signing.0 };
    let call = |channel, end| async move { ConsolesClient::new(channel).redeem_sign_in(request, end).await };
    Ok(credential(leader.call(call).await?, key))
}

fn credential(certified: CertifiedKey, key: PrivateKey) -> Credential {
    let authorities = certified.authorities.into_iter().map(Certificate).collect();
    Credential { certificate: Certificate(certified.certificate), key, authorities }
}
