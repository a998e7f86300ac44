//! The gateway's listener, for other regions, joining regions and this region's operators.

mod calls;
mod relay;

use crate::failure::{Failure, Result};
use crate::gateway::Gateway;
use crate::heartbeat;
use crate::link::{CALL_MAX, Lane, Link, volume_call};
use crate::orders::Orders;
use crate::packing::{decode, decode_report, pack, plain, unpack};
use crate::supervisor::REPORT_INTERVAL;
use crate::view::View;
use bytes::Bytes;
use mooseng_core::codec::Field;
use mooseng_core::env::{Body, Listener, timeout};
use mooseng_core::id::RegionId;
use mooseng_core::identity::Role;
use mooseng_net::proto::regions::{self as wire, BodyOnly, GatewayHandler, PackedBody, RegionHandler};
use mooseng_net::rpc::{Admission, Call, Code, ServerConfig, Status, serve};
use mooseng_volume::{
    Contact, FederationCommand, FederationReply, FederationRequest, Joiner, Order, OrderReply, PeerCall,
    PeerReply, PeerRequest, TableEdit, VolumeError, VolumeReply,
};
use std::sync::Arc;

#[derive(Clone)]
struct Service {
    gateway: Arc<Gateway>,
    orders: Arc<Orders>,
}

pub(crate) async fn run(gateway: Arc<Gateway>, listener: Box<dyn Listener>) {
    // Until the first view, the gateway would refuse the certificates of all other regions.
    gateway.view_changed.until(|| *gateway.view() != View::default()).await;
    let env = gateway.env.clone();
    let mut config = ServerConfig { deadline_max: CALL_MAX, ..ServerConfig::default() };
    config.clients.connection_calls_max = crate::link::CALLS_MAX;
    config.clients.calls_max = 4 * crate::link::CALLS_MAX;
    let service = Service { gateway, orders: Arc::default() };
    let handler = (RegionHandler::new(service.clone()), GatewayHandler::new(service));
    serve(env, listener, handler, config, Admission::new(&config)).await;
}

impl Service {
    /// A connection may be older than the removal of its region.
    fn caller(&self, call: &Call) -> Result<Arc<Link>, Status> {
        let principal = &call.claims()?.principal;
        if principal.role() == Role::Region
            && let Some(region) = self.gateway.view().peer_named(principal.name())
            && let Ok(link) = self.gateway.link(region)
        {
            return Ok(link);
        }
        Err(Status::new(Code::Denied, format!("{principal} is no region of this federation")))
    }
}

impl wire::Region for Service {
    async fn join_region(&self, _: Call, _: BodyOnly, body: Bytes) -> Result<(BodyOnly, Body), Status> {
        let joiner = decode(&body)?;
        let reply = match admit(&self.gateway, joiner).await {
            Ok(reply) => reply,
            Err(failure) => FederationReply::Failed(failure.into_decision()?),
        };
        Ok((BodyOnly {}, plain(&reply)))
    }

    async fn list_authorities(&self, _: Call, _: BodyOnly, _: Bytes) -> Result<(BodyOnly, Body), Status> {
        Ok((BodyOnly {}, plain(&self.gateway.env.net().authorities())))
    }

    async fn heartbeat(&self, call: Call, _: BodyOnly, body: Bytes) -> Result<(BodyOnly, Body), Status> {
        let link = self.caller(&call)?;
        let reply = plain(&heartbeat::answer(&self.gateway, &link, decode_report(&body)?));
        link.state().bytes_received += body.len() as u64;
        link.state().bytes_sent += reply.len();
        Ok((BodyOnly {}, reply))
    }

    async fn call_peer(
        &self,
        call: Call,
        head: PackedBody,
        body: Bytes,
    ) -> Result<(PackedBody, Body), Status> {
        let link = self.caller(&call)?;
        link.state().bytes_received += body.len() as u64;
        let request: PeerRequest = decode(&unpack(&self.gateway.env, head, body).await?)?;
        let volume = volume_call(&request).map(|(volume, _)| volume);
        // Further pulls mostly wait, and their stream answers one at a time.
        let is_exempt = matches!(
            volume_call(&request),
            Some((_, PeerCall::Vote(_) | PeerCall::Pull { number: 1.., .. }))
        );
        let _place = if is_exempt {
            None
        } else {
            Some(link.admit().ok_or_else(|| Status::overloaded("too many calls"))?)
        };
        let (reply, lane) = match answer(&self.gateway, link.region, request).await {
            Ok(answered) => answered,
            Err(failure) => (PeerReply::Volume(VolumeReply::Failed(failure.into_decision()?)), Lane::Control),
        };
        let (head, body) = pack(&self.gateway.env, reply.to_bytes()).await;
        link.pace(lane, volume, body.len()).await;
        // The region may have been removed while its pull waited.
        self.caller(&call)?;
        Ok((head, Body::Bytes(body)))
    }
}

impl wire::Gateway for Service {
    async fn operate(&self, call: Call, _: BodyOnly, body: Bytes) -> Result<(BodyOnly, Body), Status> {
        let order: Order = decode(&body)?;
        // Only the leader knows which operators are revoked. The order also needs a view that is newer than itself.
        let name = call.claims()?.principal.name().to_owned();
        let check = FederationRequest::CheckOperator { name, order: self.orders.describe_new(&order) };
        let reply = match self.gateway.federate(check).await {
            Ok(_) => self.orders.ask(&self.gateway, order).await,
            Err(failure) => OrderReply::Failed(failure.into_decision()?),
        };
        Ok((BodyOnly {}, plain(&reply)))
    }
}

/// Returns the reply, and the lane that decides how long it waits for the rate limit.
async fn answer(gateway: &Gateway, caller: RegionId, request: PeerRequest) -> Result<(PeerReply, Lane)> {
    let view = match request {
        PeerRequest::Volume { volume, call } => {
            let volume = gateway.volume(volume)?;
            return calls::answer(&volume, caller, *call).await;
        }
        PeerRequest::Relay { volume, target, call } => {
            let volume = gateway.volume(volume).map_err(Failure::unavailable)?;
            return relay::pass_on(&volume, caller, target, call).await;
        }
        PeerRequest::Relayed { volume, origin, call } => {
            return relay::answer(&*gateway.volume(volume)?, caller, origin, *call).await;
        }
        PeerRequest::Describe => gateway.fresh_view().await?,
        PeerRequest::Edit(edit) => {
            let view = gateway.fresh_view().await?;
            check_edit(&view, caller, &edit)?;
            gateway.command(FederationCommand::Edit(edit)).await?
        }
        PeerRequest::Addresses(gateways) => {
            let view = gateway.fresh_view().await?;
            match view.peer(caller).cloned() {
                Some(known) if known.contact.gateways != gateways => {
                    let contact = Contact { gateways, ..known.contact };
                    let trusts = known.trusts;
                    gateway.command(FederationCommand::Announce { region: caller, contact, trusts }).await?
                }
                _ => view,
            }
        }
    };
    let table = view.current_table()?;
    let reply = PeerReply::Description { table, contact: view.contact.clone(), trusts: view.trusts(caller) };
    Ok((reply, Lane::Control))
}

/// Only a volume's own regions alter its entry.
fn check_edit(view: &View, caller: RegionId, edit: &TableEdit) -> Result<()> {
    let nonce = match edit {
        TableEdit::PutVolume(entry) => entry.nonce,
        TableEdit::RemoveVolume(key) => key.nonce,
        TableEdit::AddRegion { .. } => return Ok(()),
    };
    match view.table()?.volumes.values().find(|entry| entry.nonce == nonce) {
        Some(entry) if !entry.regions.contains(&caller) && *edit != TableEdit::PutVolume(entry.clone()) => {
            Err(VolumeError::Uninvited.into())
        }
        _ => Ok(()),
    }
}

/// The caller is anonymous. Without a token, it causes no call to the metadata servers.
async fn admit(gateway: &Gateway, joiner: Joiner) -> Result<FederationReply> {
    let Joiner { secret, name, contact } = joiner;
    let hash = *blake3::hash(&secret).as_bytes();
    let known = gateway.view_changed.until(|| gateway.view().federation.tokens.contains_key(&hash));
    if timeout(&gateway.env, 12 * REPORT_INTERVAL, known).await.is_err() {
        return Err(Failure::refused(
            "token: is unknown or expired; run `mooseng token create region` again",
        ));
    }
    let authority =
        contact.authorities.first().cloned().ok_or_else(|| Failure::refused("the region has no CA"))?;
    gateway.command(FederationCommand::UseToken { hash, authority }).await?;
    let view = gateway.edit(TableEdit::AddRegion { name: name.clone(), contact }).await?;
    let region =
        view.peer_named(&name).ok_or_else(|| Failure::refused("name: is taken; choose another one"))?;
    Ok(FederationReply::Admitted { region, table: view.current_table()? })
}
