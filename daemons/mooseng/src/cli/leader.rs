//! Calls the `Admin` service of whichever metadata server leads. It needs no session.

use super::client::ClientSettings;
use super::failure::CliError;
use mooseng_client::ClientError;
use mooseng_core::time::Instant;
use mooseng_machine::RealEnv;
use mooseng_net::hosts::{LeaderError, LeaderRoute};
use mooseng_net::proto::admin::AdminClient;
use mooseng_net::rpc::{CallError, ChannelConfig};

pub(super) struct Leader(LeaderRoute);

impl Leader {
    pub(super) fn new(env: &RealEnv, ClientSettings { servers, timeout, .. }: ClientSettings) -> Self {
        Self(LeaderRoute::new(env, servers, ChannelConfig::default(), timeout).dividing_timeout())
    }

    pub(super) fn route(&mut self) -> &mut LeaderRoute {
        &mut self.0
    }

    pub(super) fn into_route(self) -> LeaderRoute {
        self.0
    }

    /// Tries one server after another until the timeout. The call must be idempotent.
    pub(super) async fn call<T>(
        &mut self,
        call: impl AsyncFn(AdminClient, Instant) -> Result<T, CallError>,
    ) -> Result<T, CliError> {
        let call = &call;
        let reply = self.0.call(|channel, end| async move { call(AdminClient::new(channel), end).await });
        reply.await.map_err(|error| match error {
            LeaderError::Refused(status) => ClientError::Refused { what: status.to_string() }.into(),
            LeaderError::TimedOut { last } => ClientError::TimedOut { last }.into(),
            LeaderError::Identity(_) => error.into(),
        })
    }
}
