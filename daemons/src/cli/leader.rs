//! Calls the `Admin` service of whichever metadata server leads. It needs no session.

use super::client::ClientSettings;
use super::failure::CliError;
use crate::machine::RealEnv;
use mooseng_client::ClientError;
use mooseng_core::env::{Clock, Env, sleep};
use mooseng_core::time::Instant;
use mooseng_net::proto::admin::AdminClient;
use mooseng_net::rpc::route::{Miss, Route};
use mooseng_net::rpc::{CallError, ChannelConfig, Channels};
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

pub(super) struct Leader {
    env: RealEnv,
    channels: Channels<RealEnv>,
    route: Route,
    rng: ChaCha8Rng,
    timeout: Duration,
}

impl Leader {
    pub(super) fn new(env: &RealEnv, ClientSettings { servers, timeout, .. }: ClientSettings) -> Self {
        let channels = Channels::new(env.clone(), ChannelConfig::default());
        Self { env: env.clone(), channels, route: Route::new(servers, 0), rng: env.rng("leader", 0), timeout }
    }

    /// Tries one server after another until the timeout. The call must be idempotent.
    pub(super) async fn call<T>(
        &mut self,
        call: impl AsyncFn(AdminClient<RealEnv>, Instant) -> Result<T, CallError>,
    ) -> Result<T, CliError> {
        let end = self.env.clock().now() + self.timeout;
        loop {
            let server = self.route.current().clone();
            // A server that hangs must leave time for the others.
            let deadline = end.min(self.env.clock().now() + self.timeout / self.route.servers() as u32);
            let error = match call(AdminClient::new(self.channels.to(&server)), deadline).await {
                Ok(reply) => {
                    self.route.hit();
                    return Ok(reply);
                }
                Err(error) => error,
            };
            let last = format!("{server}: {error}");
            let Some(miss) = Miss::of(&error) else { return Err(ClientError::Refused { what: last }.into()) };
            sleep(&self.env, self.route.miss(&server, miss, &mut self.rng)).await;
            if self.env.clock().now() >= end {
                return Err(ClientError::TimedOut { last }.into());
            }
        }
    }
}
