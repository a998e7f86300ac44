//! Signs certificates with the CA from the replicated state.

use super::invalid;
use crate::files::request::ReadRequest;
use crate::group::handle::GroupView;
use crate::server::MetaServer;
use crate::state::State;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use mooseng_core::env::{Authority, Clock, Env};
use mooseng_core::id::SessionId;
use mooseng_core::identity::{
    Certificate, CertificateAuthority, Claims, MasterKey, Principal, SigningRequest, Validity,
};
use mooseng_core::random::Rng;
use mooseng_core::time::WallTime;
use mooseng_core::{plant, probe};
use mooseng_net::proto::hosts::{HostsClient, WallClockRequest};
use mooseng_net::rpc::{Code, Status};
use std::time::Duration;

const DAY: Duration = Duration::from_secs(86_400);
const CLOCK_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CertificateConfig {
    pub server_lifetime: Duration,
    /// Longer, because a laptop or an operator may not connect for months.
    pub client_lifetime: Duration,
    /// The leader signs nothing unless another voter's wall clock is this close to its own. Certificates begin this
    /// much in the past.
    pub clock_error_max: Duration,
}

impl Default for CertificateConfig {
    fn default() -> Self {
        Self { server_lifetime: 90 * DAY, client_lifetime: 365 * DAY, clock_error_max: DAY / 24 }
    }
}

impl CertificateConfig {
    /// The claims of a new certificate. Serial numbers are random, so signing needs no log entry.
    pub fn claims(&self, principal: Principal, now: WallTime, rng: &mut impl Rng) -> Claims {
        let lifetime = if principal.role().is_server() { self.server_lifetime } else { self.client_lifetime };
        let start = WallTime(now.0.saturating_sub(self.clock_error_max.as_nanos() as i64));
        let validity = Validity::starting(start, lifetime + self.clock_error_max);
        Claims { principal, validity, serial: rng.between(1, u64::MAX >> 1) }
    }
}

/// The opened CA, and a time that another voter has confirmed.
pub(in crate::server) struct Signer<'a, E: Env> {
    server: &'a MetaServer<E>,
    authority: CertificateAuthority,
    master_key: &'a MasterKey,
    now: WallTime,
}

impl<E: Env> Signer<'_, E> {
    pub(in crate::server) fn authority(&self) -> &Certificate {
        &self.authority.certificate
    }

    pub(super) fn master_key(&self) -> &MasterKey {
        self.master_key
    }

    pub(super) fn sign(&self, principal: Principal, request: Bytes) -> Result<Bytes, Status> {
        let claims =
            self.server.with_rng(|rng| self.server.config.certificates.claims(principal, self.now, rng));
        let signed = self.server.env.authority().sign(&self.authority, &SigningRequest(request), &claims);
        Ok(signed.map_err(invalid)?.0)
    }
}

impl<E: Env> MetaServer<E> {
    /// The leader's state, with every change that was acknowledged before this call.
    pub(in crate::server) async fn confirmed_state(&self) -> Result<(GroupView, State), Status> {
        self.group()?.read(SessionId(0), ReadRequest::KeepAlive).await?;
        self.leading().await.map(|(_, view, state)| (view, state))
    }

    pub(super) async fn signer(&self, view: &GroupView, state: &State) -> Result<Signer<'_, E>, Status> {
        let own = self.identity.server.0;
        let Some(record) = state.authority() else {
            return Err(Status::new(
                Code::Unimplemented,
                "this cluster is older than join tokens, and has no CA in its state",
            ));
        };
        let unusable = |why: &str| {
            Status::new(
                Code::Unavailable,
                format!("metadata server {own}: {why}; copy master.key from another metadata host"),
            )
        };
        let master_key = self.config.master_key.as_ref().ok_or_else(|| unusable("has no master key"))?;
        let authority = record.open(self.env.authority(), master_key).map_err(|error| unusable(&error.0))?;
        let now = self.env.clock().wall();
        if plant!("leader-signs-by-a-jumped-clock", !self.is_confirmed_time(view, now).await, false) {
            probe!("no voter confirms the leader's clock");
            let why = format!("no other voter confirms the clock of metadata server {own}; check the clocks");
            return Err(Status::new(Code::Unavailable, why));
        }
        Ok(Signer { server: self, authority, master_key, now })
    }

    /// Whether another voter has about this time, or none exists. A process with a certificate from the far future
    /// would take all its peers for expired.
    async fn is_confirmed_time(&self, view: &GroupView, now: WallTime) -> bool {
        let deadline = self.env.clock().now() + CLOCK_TIMEOUT;
        let mut replies = FuturesUnordered::new();
        for (_, voter) in view.answer.members.iter() {
            if voter.votes() && voter.server != self.identity.server {
                let client = HostsClient::new(self.channels.to_server(&voter.address, voter.server));
                replies.push(async move { client.wall_clock(&WallClockRequest {}, deadline).await });
            }
        }
        let (is_alone, error_max) = (replies.is_empty(), self.config.certificates.clock_error_max);
        while let Some(reply) = replies.next().await {
            if reply.is_ok_and(|reply| Duration::from_nanos(reply.time.abs_diff(now.0)) <= error_max) {
                return true;
            }
        }
        is_alone
    }
}
