//! Exchanges a token for credentials. Private keys are created here and never leave this host.

use super::{LeaderError, LeaderRoute, Token};
use crate::proto::hosts::{AddDiskRequest, HostsClient, JoinRequest, JoiningHost};
use crate::rpc::ChannelConfig;
use bytes::Bytes;
use mooseng_core::env::{Address, Env};
use mooseng_core::id::{ClusterId, ServerId};
use mooseng_core::identity::{Certificate, Credential, IdentityError, MasterKey, PrivateKey, Role};
use std::time::Duration;

/// What the holder of a token receives.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Enrolment {
    pub cluster: ClusterId,
    /// The metadata servers.
    pub members: Vec<Address>,
    /// That of the client, or of the host itself.
    pub credential: Credential,
    /// The host's number; 0 for a client.
    pub host: ServerId,
    /// Set if the host runs a metadata server.
    pub metadata: Option<(Credential, MasterKey)>,
    /// With a metadata server: the keys that older backups need.
    pub stored_master_keys: Vec<MasterKey>,
}

/// Joins as a host. A repetition with the same `nonce` gets the same host, without another use of the token.
pub async fn join(
    env: &Env,
    token: &Token,
    nonce: [u8; 16],
    host: JoiningHost,
    timeout: Duration,
) -> Result<Enrolment, LeaderError> {
    enrol(env, token, nonce, JoinRequest { host: Some(host), ..JoinRequest::default() }, timeout).await
}

/// Gets the credential of a client with this role; `None` stands for operator or reader. A token for another role
/// stays unused.
pub async fn redeem(
    env: &Env,
    token: &Token,
    nonce: [u8; 16],
    role: Option<Role>,
    timeout: Duration,
) -> Result<Enrolment, LeaderError> {
    let role = role.map_or("", Role::as_str).to_owned();
    enrol(env, token, nonce, JoinRequest { role, ..JoinRequest::default() }, timeout).await
}

async fn enrol(
    env: &Env,
    token: &Token,
    nonce: [u8; 16],
    request: JoinRequest,
    timeout: Duration,
) -> Result<Enrolment, LeaderError> {
    let ((key, signing), (meta_key, meta_signing)) =
        (env.authority().create_key()?, env.authority().create_key()?);
    let (secret, nonce) = (Bytes::copy_from_slice(&token.secret.0), Bytes::copy_from_slice(&nonce));
    let request = &JoinRequest { secret, nonce, request: signing.0, meta_request: meta_signing.0, ..request };
    let config = ChannelConfig { anonymous: Some(token.authority), ..ChannelConfig::default() };
    let mut leader = LeaderRoute::new(env, token.servers.clone(), config, timeout);
    let reply =
        leader.call(|channel, end| async move { HostsClient::new(channel).join(request, end).await }).await?;
    if env.authority().fingerprint(&Certificate(reply.authority.clone())) != token.authority {
        return Err(IdentityError::new("the leader sent another CA than the token names").into());
    }
    let master_key = <[u8; 32]>::try_from(&reply.master_key[..]).ok().map(MasterKey);
    let members = reply.members.into_iter().map(Address::new).collect::<Vec<_>>();
    let authorities = [reply.authority, reply.other_authority];
    Ok(Enrolment {
        cluster: ClusterId(reply.cluster),
        members: if members.is_empty() { token.servers.clone() } else { members },
        credential: credential(reply.certificate, key, &authorities),
        host: ServerId(reply.host),
        stored_master_keys: reply.stored_master_keys.as_chunks().0.iter().copied().map(MasterKey).collect(),
        metadata: master_key
            .map(|master| (credential(reply.meta_certificate, meta_key, &authorities), master)),
    })
}

/// Gets a disk's number, and a credential for the host's chunk server. The caller must act as its host.
pub async fn add_disk(leader: &mut LeaderRoute, name: &str) -> Result<(ServerId, Credential), LeaderError> {
    let (key, signing) = leader.env.authority().create_key()?;
    let request = &AddDiskRequest { name: name.to_owned(), request: signing.0 };
    let reply = leader
        .call(|channel, end| async move { HostsClient::new(channel).add_disk(request, end).await })
        .await?;
    Ok((
        ServerId(reply.server),
        credential(reply.certificate, key, &[reply.authority, reply.other_authority]),
    ))
}

fn credential(certificate: Bytes, key: PrivateKey, authorities: &[Bytes; 2]) -> Credential {
    let authorities = authorities.iter().filter(|one| !one.is_empty()).cloned().map(Certificate).collect();
    Credential { certificate: Certificate(certificate), key, authorities }
}
