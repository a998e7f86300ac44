//! Calls whichever metadata server leads, without a session.

use crate::rpc::route::{MemberList, Miss, Route};
use crate::rpc::{CallError, Channel, ChannelConfig, Channels, Status};
use mooseng_core::env::{Address, Env, sleep};
use mooseng_core::identity::IdentityError;
use mooseng_core::time::Instant;
use rand_chacha::ChaCha8Rng;
use std::time::Duration;

/// A server that hangs must leave time for the others.
const ATTEMPT_MAX: Duration = Duration::from_secs(3);

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum LeaderError {
    /// A retry would get the same reply.
    #[error("{}", .0.message)]
    Refused(Status),
    /// The call may have taken effect.
    #[error("no metadata leader has answered; {last}")]
    TimedOut { last: String },
    #[error(transparent)]
    Identity(#[from] IdentityError),
}

pub struct LeaderRoute {
    pub(crate) env: Env,
    channels: Channels,
    route: Route,
    members: MemberList,
    pub(crate) rng: ChaCha8Rng,
    pub(crate) timeout: Duration,
    divides_timeout: bool,
}

impl LeaderRoute {
    /// `servers` must not be empty. Each call gives up after `timeout`.
    pub fn new(env: &Env, servers: Vec<Address>, config: ChannelConfig, timeout: Duration) -> Self {
        let (channels, route) = (Channels::new(env.clone(), config), Route::new(servers, 0));
        let rng = env.rng("leader route", env.clock().now().as_nanos());
        Self {
            env: env.clone(),
            channels,
            route,
            members: MemberList::default(),
            rng,
            timeout,
            divides_timeout: false,
        }
    }

    /// Prefers the servers in a list that another task keeps up to date.
    pub fn following(self, members: MemberList) -> Self {
        Self { members, ..self }
    }

    /// Gives each server an equal share of the timeout instead of 3 s, so that a longer timeout permits a slower call.
    pub fn dividing_timeout(self) -> Self {
        Self { divides_timeout: true, ..self }
    }

    fn attempt_max(&self) -> Duration {
        if self.divides_timeout { self.timeout / self.route.members().len() as u32 } else { ATTEMPT_MAX }
    }

    /// Tries one server after another. The call must be idempotent.
    pub async fn call<T, F: Future<Output = Result<T, CallError>>>(
        &mut self,
        call: impl Fn(Channel, Instant) -> F,
    ) -> Result<T, LeaderError> {
        let end = self.env.clock().now() + self.timeout;
        self.route.learn(&self.members);
        // A redirect says less than the error of the server that it points to.
        let mut last = None;
        loop {
            let server = self.route.current().clone();
            let deadline = end.min(self.env.clock().now() + self.attempt_max());
            let error = match call(self.channels.to(&server), deadline).await {
                Ok(reply) => {
                    self.route.hit();
                    return Ok(reply);
                }
                Err(error) => error,
            };
            let miss = match (Miss::of(&error), &error) {
                (None, CallError::Status(status)) => return Err(LeaderError::Refused(status.clone())),
                (miss, _) => miss.unwrap_or(Miss::Silent),
            };
            if let Miss::NotLeader(Some(leader)) = &miss {
                self.channels.to(leader).offer_relay(&server);
            }
            let is_late = self.env.clock().now() >= end;
            if last.is_none() || !(is_late || matches!(miss, Miss::NotLeader(_))) {
                last = Some(format!("{server}: {error}"));
            }
            sleep(&self.env, self.route.miss(&server, miss, &mut self.rng)).await;
            if self.env.clock().now() >= end {
                return Err(LeaderError::TimedOut { last: last.unwrap_or_default() });
            }
        }
    }
}
