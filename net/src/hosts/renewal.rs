//! Renews certificates while a process runs. Each renewal also replaces the key, and follows a rotation of the CA.

use super::{LeaderError, LeaderRoute};
use crate::proto::hosts::{Authorities, CheckAuthoritiesRequest, HostsClient, RenewRequest};
use mooseng_core::env::sleep;
use mooseng_core::event::Event;
use mooseng_core::identity::{Certificate, Credential, IdentityError, Principal, Validity};
use mooseng_core::plant;
use mooseng_core::random::Rng;
use mooseng_core::time::WallTime;
use std::time::Duration;

/// A certificate is renewed at this age, or after a third of its lifetime if that is earlier.
const AGE_MAX: Duration = Duration::from_secs(30 * 86_400);
/// Max pause between two checks during a rotation.
const ROTATING_INTERVAL: Duration = Duration::from_secs(1);

/// Where a credential is kept. Other processes may use and replace it, too.
pub trait CredentialStore: Send + Sync + 'static {
    fn load(&self) -> impl Future<Output = Option<Credential>> + Send;

    /// Atomic and durable.
    fn save(&self, credential: Credential) -> impl Future<Output = Result<(), String>> + Send;
}

/// Whether it is time to renew a certificate. One that begins far in the future was signed under a wrong clock.
pub fn is_due(validity: Validity, now: WallTime) -> bool {
    let distance = now.0.saturating_sub(validity.not_before.0).unsigned_abs();
    Duration::from_nanos(distance) >= AGE_MAX.min(validity.lifetime() / 3)
}

impl Authorities {
    /// The CAs that a credential must have instead of `held`, with its issuer first. It keeps those from outside the
    /// cluster. `None` if it has none of the cluster's.
    fn replace(&self, held: &[Certificate]) -> Option<Vec<Certificate>> {
        let own = [&self.signing, &self.other].into_iter().filter(|one| !one.is_empty());
        let own: Vec<_> = own.cloned().map(Certificate).collect();
        let is_kept = |one: &&Certificate| one.0 != self.dropped;
        let outside = held.iter().filter(|one| !own.contains(one)).filter(is_kept);
        held.iter().any(|one| own.contains(one)).then(|| own.iter().chain(outside).cloned().collect())
    }

    /// Whether a credential with these CAs has missed a step of a rotation.
    fn outdates(&self, held: &[Certificate]) -> bool {
        self.replace(held).is_some_and(|new| new != held && (self.rotating || new.len() != held.len()))
    }
}

/// Gets a new credential for the caller, or for the host of the calling server. The old one has these `authorities`.
pub async fn renew(
    leader: &mut LeaderRoute,
    principal: &Principal,
    authorities: &[Certificate],
) -> Result<Credential, LeaderError> {
    let (key, signing) = leader.env.authority().create_key()?;
    let request = &RenewRequest { principal: principal.to_string(), request: signing.0 };
    let reply = leader
        .call(|channel, end| async move { HostsClient::new(channel).renew(request, end).await })
        .await?;
    let foreign = || IdentityError::new("it is not from the cluster's own CA; its issuer must renew it");
    let authorities =
        reply.authorities.and_then(|current| current.replace(authorities)).ok_or_else(foreign)?;
    Ok(Credential { certificate: Certificate(reply.certificate), key, authorities })
}

/// Renews a stored credential whenever it is due, and at each step of a rotation. If it is the credential of this
/// process, also adopts it. Once per `interval`, asks the leader and reads the wall clock, which may jump.
pub async fn keep_renewed(
    leader: LeaderRoute,
    stored: Credential,
    interval: Duration,
    store: impl CredentialStore,
) {
    let env = leader.env.clone();
    let Ok(claims) = env.authority().read(&stored.certificate) else { return };
    let (principal, process) = (claims.principal, env.rng("renewal", env.clock().now().as_nanos()).word());
    let (validity, known, mut last_failure) = (claims.validity, Authorities::default(), None);
    let mut renewal = Renewal { leader, store, principal, process, stored, validity, known };
    loop {
        renewal.reload().await;
        // Only a new token replaces a sign-in.
        if env.authority().read(&renewal.stored.certificate).is_ok_and(|claims| claims.is_sign_in()) {
            sleep(&env, interval).await;
            continue;
        }
        renewal.ask_leader().await;
        if renewal.is_outdated() || is_due(renewal.validity, env.clock().wall()) {
            let failure = renewal.replace().await.err();
            if let Some(why) = failure.as_ref().filter(|_| failure != last_failure) {
                let principal = &renewal.principal;
                env.note(Event::Note(format!("cannot renew the certificate of {principal} yet: {why}")));
            }
            last_failure = failure;
        }
        sleep(&env, if renewal.known.rotating { interval.min(ROTATING_INTERVAL) } else { interval }).await;
    }
}

struct Renewal<S> {
    leader: LeaderRoute,
    store: S,
    principal: Principal,
    process: u64,
    stored: Credential,
    validity: Validity,
    /// The leader's last reply.
    known: Authorities,
}

impl<S: CredentialStore> Renewal<S> {
    fn is_outdated(&self) -> bool {
        self.known.outdates(&self.stored.authorities)
    }

    fn adopt_if_own(&self, credential: &Credential) -> Result<(), IdentityError> {
        let net = self.leader.env.net();
        let is_own = net.identity().is_some_and(|own| own.principal == self.principal);
        if plant!("renewed-certificate-not-adopted", is_own, false) { net.adopt(credential) } else { Ok(()) }
    }

    /// Continues with a credential that another process or an operator has stored.
    async fn reload(&mut self) {
        if let Some(found) = self.store.load().await.filter(|found| *found != self.stored)
            && let Ok(claims) = self.leader.env.authority().read(&found.certificate)
            && claims.principal == self.principal
            && self.adopt_if_own(&found).is_ok()
        {
            (self.stored, self.validity) = (found, claims.validity);
        }
    }

    /// Failures are routine: the leader may be absent, or without a CA.
    async fn ask_leader(&mut self) {
        let version = if self.is_outdated() { 0 } else { self.known.version };
        let request = &CheckAuthoritiesRequest {
            principal: self.principal.to_string(),
            process: self.process,
            version,
        };
        let reply = self.leader.call(|channel, end| async move {
            HostsClient::new(channel).check_authorities(request, end).await
        });
        if let Some(authorities) = reply.await.ok().and_then(|reply| reply.authorities) {
            self.known = authorities;
        }
    }

    async fn replace(&mut self) -> Result<(), String> {
        let renewed = renew(&mut self.leader, &self.principal, &self.stored.authorities).await;
        let (credential, env) = (renewed.map_err(|error| error.to_string())?, self.leader.env.clone());
        let validity = env.authority().read(&credential.certificate).map_err(|error| error.0)?.validity;
        // During the grace period after an outage, a certificate is always due, and the leader has no better one.
        if validity == self.validity && credential.authorities == self.stored.authorities {
            return Ok(());
        }
        // First, so that a full disk does not let the running process expire.
        self.adopt_if_own(&credential).map_err(|error| error.0)?;
        self.store.save(credential.clone()).await?;
        (self.stored, self.validity) = (credential, validity);
        env.note(Event::Info(format!("the certificate of {} is renewed", self.principal)));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_due_after_30_days_or_a_third_of_its_lifetime() {
        let day = |number: i64| WallTime(number * 86_400 * 1_000_000_000);
        let due = |days: u64, now| {
            is_due(Validity::starting(day(100), Duration::from_secs(days * 86_400)), day(now))
        };
        assert_eq!(
            [due(90, 129), due(90, 130), due(365, 130), due(9, 102), due(9, 103)],
            [false, true, true, false, true]
        );
        assert_eq!([due(90, 99), due(90, 1)], [false, true], "before it begins");
    }

    #[test]
    fn a_credential_follows_each_step_and_keeps_an_outside_ca() {
        let list =
            |names: &'static str| names.split(' ').map(|one| Certificate(one.into())).collect::<Vec<_>>();
        for ([signing, other, dropped], rotating, held, expected) in [
            (["old", "", ""], false, "outside old", None),
            (["old", "new", ""], true, "outside", None),
            (["old", "new", ""], true, "old outside", Some("old new outside")),
            (["new", "old", ""], true, "old new outside", Some("new old outside")),
            (["new", "old", ""], true, "new old", None),
            (["new", "", "old"], false, "new old outside", Some("new outside")),
            (["new", "next", "old"], true, "new old", Some("new next")),
        ] {
            let (signing, other, dropped) = (signing.into(), other.into(), dropped.into());
            let current = Authorities { signing, other, dropped, version: 1, rotating };
            let new = current.replace(&list(held)).filter(|_| current.outdates(&list(held)));
            assert_eq!(new, expected.map(list), "{held}");
        }
    }
}
