//! Calls whichever metadata server leads. It needs no session.

use crate::context::ClientSettings;
use crate::error::{AdminError, Result, failed};
use crate::words::escaped;
use mooseng_client::ClientError;
use mooseng_core::time::Instant;
use mooseng_machine::RealEnv;
use mooseng_net::hosts::{LeaderError, LeaderRoute};
use mooseng_net::proto::admin::{AdminClient, HealthReply, HealthRequest, LeaderReport};
use mooseng_net::proto::drain::DrainClient;
use mooseng_net::proto::hosts::{HostStatus, HostsClient, ListHostsRequest};
use mooseng_net::rpc::{CallError, Channel, ChannelConfig, Code, Status};

/// Calls an idempotent method through a [`Leader`] or a [`LeaderRoute`].
#[macro_export]
macro_rules! call {
    ($leader:expr, $client:ident::$method:ident, $request:expr) => {{
        let request = &$request;
        $leader.call(|channel, end| async move { $client::new(channel).$method(request, end).await }).await
    }};
}

pub struct Leader(LeaderRoute);

impl Leader {
    pub fn new(env: &RealEnv, ClientSettings { servers, timeout, .. }: ClientSettings) -> Self {
        Self(LeaderRoute::new(env, servers, ChannelConfig::default(), timeout).dividing_timeout())
    }

    pub fn route(&mut self) -> &mut LeaderRoute {
        &mut self.0
    }

    pub fn into_route(self) -> LeaderRoute {
        self.0
    }

    /// Tries one server after another until the timeout. The call must be idempotent.
    pub async fn call<T>(
        &mut self,
        call: impl AsyncFn(Channel, Instant) -> Result<T, CallError>,
    ) -> Result<T> {
        let call = &call;
        let reply = self.0.call(|channel, end| async move { call(channel, end).await });
        reply.await.map_err(|error| match error {
            LeaderError::Refused(status) if status.code == Code::Denied => {
                AdminError::Denied(ClientError::Refused { what: status.to_string() }.to_string())
            }
            LeaderError::Refused(status) => ClientError::Refused { what: status.to_string() }.into(),
            LeaderError::TimedOut { last } => ClientError::TimedOut { last }.into(),
            LeaderError::Identity(_) => error.into(),
        })
    }

    /// A refusal with one of these codes explains itself, and is passed on as it is.
    async fn call_explained<T>(
        &mut self,
        codes: &[Code],
        call: impl AsyncFn(Channel, Instant) -> Result<T, CallError>,
    ) -> Result<T> {
        let attempt = self.call(async |channel, end| match call(channel, end).await {
            Err(CallError::Status(Status { code, message, .. })) if codes.contains(&code) => {
                Ok(Err(if code == Code::Denied {
                    AdminError::Denied(escaped(&message))
                } else {
                    failed(message)
                }))
            }
            result => result.map(Ok),
        });
        attempt.await?
    }

    pub async fn call_hosts<Q, T>(
        &mut self,
        method: impl AsyncFn(&HostsClient, &Q, Instant) -> Result<T, CallError>,
        request: &Q,
    ) -> Result<T> {
        let call = async |channel, end| method(&HostsClient::new(channel), request, end).await;
        self.call_explained(&[Code::Invalid, Code::Unimplemented, Code::Denied], call).await
    }

    pub async fn call_drain<Q, T>(
        &mut self,
        method: impl AsyncFn(&DrainClient, &Q, Instant) -> Result<T, CallError>,
        request: &Q,
    ) -> Result<T> {
        let call = async |channel, end| method(&DrainClient::new(channel), request, end).await;
        self.call_explained(&[Code::Invalid, Code::Unimplemented], call).await
    }

    /// The health as a confirmed leader reports it.
    pub(crate) async fn health_for(&mut self, request: HealthRequest) -> Result<HealthReply> {
        let attempt = self.call(async |channel, end| {
            let health = AdminClient::new(channel).health(&request, end).await?;
            if health.report.is_some() { Ok(health) } else { Err(Status::not_leader(None).into()) }
        });
        attempt.await
    }

    pub async fn health(&mut self) -> Result<HealthReply> {
        self.health_for(HealthRequest::default()).await
    }

    pub async fn report(&mut self) -> Result<LeaderReport> {
        Ok(self.health().await?.report.unwrap_or_default())
    }

    /// All hosts, including removed ones.
    pub async fn hosts(&mut self) -> Result<Vec<HostStatus>> {
        let mut hosts = Vec::<HostStatus>::new();
        loop {
            let request = ListHostsRequest { after: hosts.last().map_or(0, |last| last.number) };
            let page = self.call_hosts(HostsClient::list_hosts, &request).await?;
            if page.hosts.is_empty() {
                return Ok(hosts);
            }
            hosts.extend(page.hosts);
        }
    }
}
