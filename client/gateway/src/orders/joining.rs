//! The orders that call a region before it is trusted. A fingerprint from the operator identifies it.

use crate::failure::{Failure, Result};
use crate::gateway::Gateway;
use crate::link::Lane;
use crate::packing::{decode, plain};
use bytes::Bytes;
use mooseng_core::env::{Address, Body};
use mooseng_core::id::RegionId;
use mooseng_core::identity::{Certificate, Fingerprint};
use mooseng_net::proto::regions::region_methods::{JOIN_REGION, LIST_AUTHORITIES};
use mooseng_net::rpc::{Channel, ChannelConfig, Method};
use mooseng_volume::{Contact, FederationCommand, FederationReply, Joiner};
use std::time::Duration;

const CALL_MAX: Duration = Duration::from_secs(10);

pub(super) async fn join(
    gateway: &Gateway,
    name: &str,
    secret: [u8; 32],
    authority: Fingerprint,
    addresses: &[Address],
) -> Result<()> {
    let view = gateway.fresh_view().await?;
    if find(gateway, &view.contact.authorities, authority).is_some() {
        return Err(Failure::refused(
            "token: is from this cluster; get one in the region that it is to join",
        ));
    }
    let has_joined =
        view.peers().any(|(_, known)| find(gateway, &known.contact.authorities, authority).is_some());
    if has_joined && view.name(view.region()) == name {
        return Ok(());
    }
    if view.peers().next().is_some() || !view.federation.accepted.is_empty() {
        return Err(Failure::refused(
            "this cluster is in a federation; remove its volumes and the other regions first",
        ));
    }
    let joiner = Joiner { secret, name: name.to_owned(), contact: view.contact.clone() };
    let reply = call(gateway, addresses, authority, &JOIN_REGION, plain(&joiner)).await?;
    match decode::<FederationReply>(&reply).map_err(Failure::unavailable)? {
        FederationReply::Admitted { region, table }
            if table.regions.get(&region).is_some_and(|own| own.name == name) =>
        {
            gateway.command(FederationCommand::Joined { region, table }).await.map(drop)
        }
        FederationReply::Failed(error) => Err(Failure::of_peer(error)),
        _ => Err(Failure::unexpected()),
    }
}

/// Replaces a region's CAs with this one. Its heartbeats then announce the others.
pub(super) async fn trust(gateway: &Gateway, region: RegionId, authority: Fingerprint) -> Result<()> {
    let view = gateway.fresh_view().await?;
    let known = view
        .peer(region)
        .ok_or_else(|| Failure::refused("region: must be another region of `mooseng region ls`"))?;
    let mut offered = known.contact.authorities.clone();
    if find(gateway, &offered, authority).is_none() {
        let reply = call(gateway, &known.contact.gateways, authority, &LIST_AUTHORITIES, Body::Empty).await?;
        offered = decode(&reply).map_err(Failure::unavailable)?;
    }
    let certificate = find(gateway, &offered, authority).ok_or_else(Failure::unexpected)?;
    let contact = Contact { authorities: vec![certificate], ..known.contact.clone() };
    gateway
        .command(FederationCommand::Announce { region, contact, trusts: known.trusts.clone() })
        .await
        .map(drop)
}

fn find(gateway: &Gateway, authorities: &[Certificate], wanted: Fingerprint) -> Option<Certificate> {
    authorities.iter().find(|one| gateway.env.authority().fingerprint(one) == wanted).cloned()
}

/// Calls one address after the other, without a certificate.
async fn call(
    gateway: &Gateway,
    addresses: &[Address],
    authority: Fingerprint,
    method: &'static Method,
    body: Body,
) -> Result<Bytes> {
    let config = ChannelConfig { anonymous: Some(authority), ..Lane::Control.config() };
    let mut last = Failure::refused("the region has no gateway");
    for address in addresses {
        let channel = Channel::new(&gateway.env, gateway.route(address), config);
        match channel.call(method, Bytes::new(), body.clone(), gateway.now() + CALL_MAX).await {
            Ok(reply) => return Ok(reply.body),
            Err(error) => last = error.into(),
        }
    }
    Err(last)
}
