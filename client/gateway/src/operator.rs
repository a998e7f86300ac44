//! An operator's commands about regions and volumes. A command that was interrupted may be run again.

mod token;
mod volumes;

use crate::failure::{Failure, Result};
use crate::orders::volume_of;
use crate::packing::{decode_report, plain};
use crate::view::View;
use crate::volume::PAUSE;
use mooseng_client::Session;
use mooseng_core::env::{Env, sleep};
use mooseng_core::identity::{Principal, Role};
use mooseng_core::sync::Mutex;
use mooseng_core::time::{Instant, WallTime};
use mooseng_net::hosts::random_bytes;
use mooseng_net::proto::regions::{BodyOnly, GatewayClient};
use mooseng_net::rpc::{ChannelConfig, Channels};
use mooseng_volume::{
    Federation, FederationCommand, FederationRequest, FederationTable, Order, OrderReply, TableEdit,
};
use rand_chacha::ChaCha8Rng;
use std::sync::Arc;
use std::time::Duration;
use token::Token;

/// How long one step of a command waits for gateways and other regions.
const STEP_MAX: Duration = Duration::from_secs(30);
const CALL_MAX: Duration = Duration::from_secs(5);
const BACKLOG_BYTES_MAX: u64 = 1 << 30;
const NO_GATEWAY: &str = "this cluster has no gateway; start `mooseng server gateway`";
const WAY_BACK: &str =
    "; if the region is `leaving` now, repeat this command, or undo it there with `mooseng volume join`";

/// Ends the line of a command that has not failed, but whose wait is over.
pub const UNFINISHED: &str = "; the wait is over, but a change may still take effect";

/// Each error is one line for the operator.
#[derive(Clone)]
pub struct Operator {
    env: Env,
    session: Session,
    channels: Channels,
    rng: Arc<Mutex<ChaCha8Rng>>,
    /// Of the volumes that it creates.
    backlog_bytes_max: u64,
}

fn line(error: impl std::fmt::Display) -> String {
    error.to_string()
}

fn no_such_region(name: &str) -> String {
    format!("{name}: no such region; see `mooseng region ls`")
}

impl Operator {
    pub fn new(env: &Env, session: Session) -> Self {
        let channels = Channels::new(env.clone(), ChannelConfig::default());
        let rng = Arc::new(Mutex::new(env.rng("operator of regions", env.clock().now().as_nanos())));
        Self { env: env.clone(), session, channels, rng, backlog_bytes_max: BACKLOG_BYTES_MAX }
    }

    /// Keeps the backlog of a new volume within a metadata budget. A backlog takes several times its size in memory.
    #[must_use]
    pub fn with_memory_budget(self, bytes: u64) -> Self {
        Self { backlog_bytes_max: (bytes / 8).clamp(1, BACKLOG_BYTES_MAX), ..self }
    }

    /// Makes this cluster the first region of a new federation.
    pub async fn init(&self, name: &str) -> Result<(), String> {
        let contact = self.view().await?.contact;
        self.command(FederationCommand::Init { name: name.to_owned(), contact }).await
    }

    /// Creates a token with which one other cluster can join.
    pub async fn token(&self, lifetime: Duration) -> Result<String, String> {
        let end = self.now() + STEP_MAX;
        let mut view = self.view().await?;
        view.table().map_err(line)?;
        while view.live_gateways.is_empty() {
            self.pause(end, NO_GATEWAY).await.map_err(|_| NO_GATEWAY)?;
            view = self.view().await?;
        }
        let [authority] = &view.contact.authorities[..] else {
            return Err("the cluster is rotating its CA; create the token afterwards".to_owned());
        };
        let secret: [u8; 32] = random_bytes(&mut *self.rng.lock());
        let nanos = i64::try_from(lifetime.as_nanos()).unwrap_or(i64::MAX);
        let expires = WallTime(self.env.clock().wall().0.saturating_add(nanos));
        let hash = *blake3::hash(&secret).as_bytes();
        self.command(FederationCommand::CreateToken { hash, expires }).await?;
        let gateways = view.live_gateways.iter().map(|gateway| gateway.public.clone()).collect();
        Ok(Token { authority: self.env.authority().fingerprint(authority), secret, gateways }.to_string())
    }

    pub async fn join(&self, name: &str, token: &str) -> Result<(), String> {
        Principal::new(Role::Region, name).map_err(line)?;
        let Token { authority, secret, gateways } = token.parse::<Token>()?;
        self.order(&Order::Join { name: name.to_owned(), secret, authority, gateways }, STEP_MAX)
            .await
            .map(drop)
    }

    pub async fn federation(&self) -> Result<Federation, String> {
        Ok(self.view().await?.federation)
    }

    /// Ends the trust in a region here. The gateways then remove it from the volumes that this region has.
    pub async fn remove_region(&self, name: &str) -> Result<(), String> {
        let view = self.view().await?;
        let table = view.table().map_err(line)?;
        let found =
            table.regions.iter().rev().find(|(_, entry)| entry.name == name).map(|(region, _)| *region);
        // A successor of the same name is trusted only after this.
        let region = view.peer_named(name).or(found).ok_or_else(|| no_such_region(name))?;
        if region == view.region() {
            return Err(format!("{name} is this region; run the command in another one"));
        }
        if table.position.epoch.home == region {
            self.command(FederationCommand::TakeOver).await?;
        }
        self.command(FederationCommand::Distrust(region)).await
    }

    /// Has a gateway execute the order. The reply is neither `Failed` nor `Waiting`.
    pub async fn order(&self, order: &Order, timeout: Duration) -> Result<OrderReply, String> {
        let end = self.now() + timeout;
        // Equal orders share one run, which may have begun before this call. The next one has not.
        if let Order::Sync(_) = order {
            self.order_until(order, end).await?;
        }
        self.order_until(order, end).await
    }

    async fn order_until(&self, order: &Order, end: Instant) -> Result<OrderReply, String> {
        loop {
            let mut why = match self.ask_gateway(order).await {
                Ok(OrderReply::Failed(error)) => return Err(line(error)),
                Ok(OrderReply::Waiting(why)) => why,
                Ok(reply) => return Ok(reply),
                Err(failure) => line(failure),
            };
            if let Order::RemoveMember { .. } = order {
                why.push_str(WAY_BACK);
            }
            self.pause(end, &why).await?;
        }
    }

    async fn ask_gateway(&self, order: &Order) -> Result<OrderReply> {
        let view = View::after(&self.env, &self.session, &FederationRequest::Get).await?;
        let gateway = volume_of(order).map_or(view.live_gateways.first(), |volume| view.driver(volume));
        let gateway = gateway.ok_or_else(|| Failure::unavailable(NO_GATEWAY))?;
        let client = GatewayClient::new(self.channels.to(&gateway.local));
        let (_, body) = client.operate(&BodyOnly {}, plain(order), self.now() + CALL_MAX).await?;
        decode_report(&body).map_err(Failure::unavailable)
    }

    /// The table's home needs no gateway for this.
    async fn edit(&self, edit: TableEdit) -> Result<FederationTable, String> {
        let view = self.view().await?;
        if view.table().map_err(line)?.position.epoch.home == view.region() {
            self.command(FederationCommand::Edit(edit)).await?;
        } else {
            self.order(&Order::Edit(edit), STEP_MAX).await?;
        }
        self.view().await?.table().cloned().map_err(line)
    }

    async fn federate(&self, request: FederationRequest) -> Result<View, String> {
        View::after(&self.env, &self.session, &request).await.map_err(line)
    }

    async fn view(&self) -> Result<View, String> {
        self.federate(FederationRequest::Get).await
    }

    async fn command(&self, command: FederationCommand) -> Result<(), String> {
        self.federate(FederationRequest::Command(command)).await.map(drop)
    }

    fn now(&self) -> Instant {
        self.env.clock().now()
    }

    /// Waits before the next attempt, or fails with `why` if the time is over.
    async fn pause(&self, end: Instant, why: &str) -> Result<(), String> {
        if self.now() >= end {
            return Err(format!("{why}{UNFINISHED}"));
        }
        sleep(&self.env, PAUSE).await;
        Ok(())
    }
}
