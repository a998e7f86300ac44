//! Renews certificates while a process runs. Each renewal also replaces the key.

use super::{LeaderError, LeaderRoute};
use crate::proto::hosts::{HostsClient, RenewRequest};
use mooseng_core::env::{Authority, Clock, Env, Net, sleep};
use mooseng_core::event::Event;
use mooseng_core::identity::{Certificate, Claims, Credential, IdentityError, Principal, Validity};
use mooseng_core::plant;
use mooseng_core::time::WallTime;
use std::time::Duration;

/// A certificate is renewed at this age, or after a third of its lifetime if that is earlier.
const AGE_MAX: Duration = Duration::from_secs(30 * 86_400);

/// Whether it is time to renew a certificate. One that begins far in the future was signed under a wrong clock.
pub fn is_due(validity: Validity, now: WallTime) -> bool {
    let distance = now.0.saturating_sub(validity.not_before.0).unsigned_abs();
    Duration::from_nanos(distance) >= AGE_MAX.min(validity.lifetime() / 3)
}

/// Gets a new credential for the caller, or for the host of the calling server. It keeps the trusted `authorities`.
pub async fn renew<E: Env>(
    leader: &mut LeaderRoute<E>,
    principal: &Principal,
    authorities: &[Certificate],
) -> Result<Credential, LeaderError> {
    let (key, signing) = leader.env.authority().create_key()?;
    let request = &RenewRequest { principal: principal.to_string(), request: signing.0 };
    let reply = leader
        .call(|channel, end| async move { HostsClient::new(channel).renew(request, end).await })
        .await?;
    if !authorities.contains(&Certificate(reply.authority)) {
        return Err(
            IdentityError::new("it is not from the cluster's own CA; its issuer must renew it").into()
        );
    }
    Ok(Credential { certificate: Certificate(reply.certificate), key, authorities: authorities.to_vec() })
}

/// Renews a stored credential whenever it is due, and passes the new one to `save`. If it is the credential of this
/// process, also adopts it. Reads the wall clock once per `interval`, because it may jump.
pub async fn keep_renewed<E: Env, F: Future<Output = Result<(), String>>>(
    mut leader: LeaderRoute<E>,
    stored: Credential,
    interval: Duration,
    save: impl Fn(Credential) -> F,
) {
    let (env, authorities, mut last_failure) = (leader.env.clone(), stored.authorities, None);
    let Ok(mut stored) = env.authority().read(&stored.certificate) else { return };
    loop {
        if is_due(stored.validity, env.clock().wall()) {
            let principal = stored.principal.clone();
            match replace(&mut leader, &stored, &authorities, &save).await {
                Ok(None) => {}
                Ok(Some(claims)) => {
                    env.note(Event::Note(format!("the certificate of {principal} is renewed")));
                    (stored, last_failure) = (claims, None);
                }
                Err(why) if last_failure.as_ref() != Some(&why) => {
                    env.note(Event::Note(format!("cannot renew the certificate of {principal} yet: {why}")));
                    last_failure = Some(why);
                }
                Err(_) => {}
            }
        }
        sleep(&env, interval).await;
    }
}

async fn replace<E: Env, F: Future<Output = Result<(), String>>>(
    leader: &mut LeaderRoute<E>,
    Claims { principal, validity, .. }: &Claims,
    authorities: &[Certificate],
    save: &impl Fn(Credential) -> F,
) -> Result<Option<Claims>, String> {
    let credential = renew(leader, principal, authorities).await.map_err(|error| error.to_string())?;
    let env = &leader.env;
    let claims = env.authority().read(&credential.certificate).map_err(|error| error.to_string())?;
    // During the grace period after an outage, a certificate is always due, and the leader has no better one.
    if claims.validity == *validity {
        return Ok(None);
    }
    let is_own = env.net().identity().is_some_and(|own| own.principal == *principal);
    // First, so that a full disk does not let the running process expire.
    if plant!("renewed-certificate-not-adopted", is_own, false) {
        env.net().adopt(&credential).map_err(|error| error.to_string())?;
    }
    plant!("renewed-certificate-not-saved", save(credential).await?, ());
    Ok(Some(claims))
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
}
