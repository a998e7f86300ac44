//! Calls the `Admin` service of whichever metadata server leads. It needs no session.

use crate::context::ClientSettings;
use crate::error::{AdminError, Result};
use mooseng_client::ClientError;
use mooseng_core::time::Instant;
use mooseng_machine::RealEnv;
use mooseng_net::hosts::{LeaderError, LeaderRoute};
use mooseng_net::proto::admin::AdminClient;
use mooseng_net::rpc::{CallError, ChannelConfig, Code};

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
        call: impl AsyncFn(AdminClient, Instant) -> Result<T, CallError>,
    ) -> Result<T> {
        let call = &call;
        let reply = self.0.call(|channel, end| async move { call(AdminClient::new(channel), end).await });
        reply.await.map_err(|error| match error {
            LeaderError::Refused(status) if status.code == Code::Denied => {
                AdminError::Denied(ClientError::Refused { what: status.to_string() }.to_string())
            }
            LeaderError::Refused(status) => ClientError::Refused { what: status.to_string() }.into(),
            LeaderError::TimedOut { last } => ClientError::TimedOut { last }.into(),
            LeaderError::Identity(_) => error.into(),
        })
    }
}
