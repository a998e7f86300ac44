//! Signs certificates with the CA from the replicated state.

use super::founding::AUTHORITY_LIFETIME;
use super::{HostsService, invalid};
use crate::Result;
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use mooseng_core::identity::{CertificateAuthority, Claims, MasterKey, Principal, SigningRequest, Validity};
use mooseng_core::random::Rng;
use mooseng_core::time::WallTime;
use mooseng_core::{plant, probe};
use mooseng_meta_raft::handle::GroupView;
use mooseng_meta_state::State;
use mooseng_meta_state::hosts::AuthorityRecord;
use mooseng_net::hosts::random_bytes;
use mooseng_net::proto::hosts::{HostsClient, WallClockRequest};
use mooseng_net::rpc::{Code, Status};
use std::time::Duration;

const DAY: Duration = Duration::from_secs(86_400);
const SIGN_IN_LIFETIME: Duration = Duration::from_secs(8 * 3_600);
const CLOCK_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CertificateConfig {
    pub server_lifetime: Duration,
    /// Longer, because a laptop or an operator may not connect for months.
    pub client_lifetime: Duration,
    /// The leader signs nothing unless another voter's wall clock is this close to its own. Certificates begin this
    /// much in the past.
    pub clock_error_max: Duration,
    /// Every running server and mount asks the leader for the CAs several times within this time.
    pub report_window: Duration,
}

impl Default for CertificateConfig {
    fn default() -> Self {
        Self {
            server_lifetime: 90 * DAY,
            client_lifetime: 365 * DAY,
            clock_error_max: DAY / 24,
            report_window: Duration::from_secs(30),
        }
    }
}

impl CertificateConfig {
    /// The claims of a new certificate. Serial numbers are random, so they need no counter.
    pub fn claims(&self, principal: Principal, now: WallTime, rng: &mut impl Rng) -> Claims {
        let lifetime = if principal.role().is_server() { self.server_lifetime } else { self.client_lifetime };
        let start = WallTime(now.0.saturating_sub(self.clock_error_max.as_nanos() as i64));
        let validity = Validity::starting(start, lifetime + self.clock_error_max);
        Claims { principal, validity, serial: rng.between(1, u64::MAX >> 1) }
    }

    /// The validity of servers' certificates during the grace period after an outage; `None` at other times. `own` is
    /// that of the leader's certificate, which is overdue if the cluster was off.
    ///
    /// Such a certificate keeps the start of `own`. So it is overdue too, and its holder goes on accepting the servers
    /// that have not returned yet. Its end shows the next leader when the grace period began. In days of 90:
    ///
    /// ```text
    ///   start ... outage ... 0 ── grace ── 15 ── usual certificates ── 30 ── another outage ── 45 end
    /// ```
    fn grace_validity(&self, own: Validity, now: WallTime) -> Option<Validity> {
        if !own.is_overdue(now) {
            return None;
        }
        let lifetime = self.server_lifetime;
        let left = Validity { not_before: now, ..own }.lifetime();
        let extended = Validity { not_after: Validity::starting(now, lifetime / 2).not_after, ..own };
        if own.lifetime() <= lifetime + self.clock_error_max || left <= lifetime / 6 {
            return Some(extended);
        }
        (left > lifetime / 3).then_some(own).or(plant!("grace-period-never-ends", None, Some(extended)))
    }
}

/// The opened CA, and a time that another voter has confirmed.
pub(crate) struct Signer<'a> {
    hosts: &'a HostsService,
    pub(super) authority: CertificateAuthority,
    pub(super) master_key: MasterKey,
    now: WallTime,
}

impl Signer<'_> {
    /// Draws a new CA under a new master key. Also returns that key, sealed under the current one.
    pub(super) fn successor(&self) -> Result<(AuthorityRecord, Bytes)> {
        let (hosts, crypto) = (self.hosts, self.hosts.env.authority());
        let start = WallTime(self.now.0 - hosts.config.certificates.clock_error_max.as_nanos() as i64);
        let validity = Validity::starting(start, AUTHORITY_LIFETIME);
        let CertificateAuthority { certificate, key } =
            crypto.create_authority(hosts.identity.cluster, validity).map_err(invalid)?;
        let master_key = MasterKey(hosts.with_rng(random_bytes));
        let sealed_key = crypto.seal(&master_key, &key.0).map_err(invalid)?;
        let sealed_master_key = crypto.seal(&self.master_key, &master_key.0).map_err(invalid)?;
        Ok((AuthorityRecord { certificate, sealed_key }, sealed_master_key))
    }

    pub(super) fn sign(&self, principal: Principal, request: Bytes) -> Result<Bytes> {
        let config = &self.hosts.config.certificates;
        let mut claims = self.hosts.with_rng(|rng| config.claims(principal, self.now, rng));
        let own = self.hosts.env.net().identity().filter(|_| claims.principal.role().is_server());
        if let Some(validity) = own.and_then(|own| config.grace_validity(own.validity, self.now)) {
            probe!("a certificate is extended after an outage");
            claims.validity = validity;
        }
        self.certify(&claims, request, &[])
    }

    pub(super) fn sign_console(&self, console: Principal, request: Bytes, hosts: &[String]) -> Result<Bytes> {
        let claims = self.hosts.with_rng(|rng| self.hosts.config.certificates.claims(console, self.now, rng));
        self.certify(&claims, request, hosts)
    }

    /// Signs the certificate of a sign-in.
    pub(super) fn sign_user(&self, user: Principal, request: Bytes) -> Result<Bytes> {
        let config =
            CertificateConfig { client_lifetime: SIGN_IN_LIFETIME, ..self.hosts.config.certificates };
        let mut claims = self.hosts.with_rng(|rng| config.claims(user, self.now, rng));
        claims.serial |= Claims::SIGN_IN_BITS;
        self.certify(&claims, request, &[])
    }

    fn certify(&self, claims: &Claims, request: Bytes, hosts: &[String]) -> Result<Bytes> {
        let request = SigningRequest(request);
        let signed = self.hosts.env.authority().sign_for_hosts(&self.authority, &request, claims, hosts);
        Ok(signed.map_err(invalid)?.0)
    }
}

pub(super) fn no_authority() -> Status {
    Status::new(Code::Unimplemented, "this cluster has no CA in its state")
}

impl HostsService {
    pub(super) async fn signer(&self, view: &GroupView, state: &State) -> Result<Signer<'_>> {
        let own = self.identity.server.0;
        state.hosts.authority().ok_or_else(no_authority)?;
        let unusable = |why: &str| {
            Status::unavailable(format!(
                "metadata server {own}: {why}; copy master.key from another metadata host, and restart it"
            ))
        };
        let stored = self.master_keys();
        if stored.is_empty() {
            return Err(unusable("has no master key"));
        }
        let (authority, master_key) =
            state.hosts.open_authority(self.env.authority(), &stored).map_err(|error| unusable(&error.0))?;
        let now = self.wall();
        if self.confirmed_time(view, now).await.is_none() {
            probe!("no voter confirms the leader's clock");
            let why = format!(
                "no other voter answers metadata server {own}, or none agrees with its clock; check the quorum \
                 with `mooseng status`, then the clocks"
            );
            return Err(Status::unavailable(why));
        }
        Ok(Signer { hosts: self, authority, master_key, now })
    }

    /// The earlier of `now` and the time of another voter that has about the same, if one exists. A process with a
    /// certificate from the far future would take all its peers for expired.
    pub(crate) async fn confirmed_time(&self, view: &GroupView, now: WallTime) -> Option<WallTime> {
        let deadline = self.now() + CLOCK_TIMEOUT;
        let mut replies = FuturesUnordered::new();
        for (_, voter) in view.answer.members.iter() {
            if voter.votes() && voter.server != self.identity.server {
                let client = HostsClient::new(self.channels.to_server(&voter.address, voter.server));
                replies.push(async move { client.wall_clock(&WallClockRequest {}, deadline).await });
            }
        }
        let (is_alone, error_max) = (replies.is_empty(), self.config.certificates.clock_error_max);
        while let Some(reply) = replies.next().await {
            if let Ok(reply) = reply
                && Duration::from_nanos(reply.time.abs_diff(now.0)) <= error_max
            {
                return Some(now.min(WallTime(reply.time)));
            }
        }
        is_alone.then_some(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_grace_period_lasts_15_days_and_begins_again_after_another_outage() {
        let day = |number: i64| WallTime(number * DAY.as_nanos() as i64);
        let days = |from, to| Validity { not_before: day(from), not_after: day(to) };
        for (own, now, expected) in [
            (days(10, 100), 0, None),
            (days(10, 100), 55, None),
            (days(10, 100), 75, Some(days(10, 120))),
            (days(10, 100), 500, Some(days(10, 545))),
            (days(10, 545), 514, Some(days(10, 545))),
            (days(10, 545), 515, None),
            (days(10, 545), 529, None),
            (days(10, 545), 530, Some(days(10, 575))),
        ] {
            let validity = CertificateConfig::default().grace_validity(own, day(now));
            assert_eq!(validity, expected, "{own:?} on day {now}");
            assert!(validity.is_none_or(|validity| validity.is_overdue(day(now))));
        }
    }
}
