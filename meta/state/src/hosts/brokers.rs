//! What a broker may obtain: certificates for the exports that name it, and for users in the roles that it may give.
//!
//! A user's name ends with the broker's, as in `reader/anna.sso`. So a broker cannot take the name of another's user.

use super::{Grant, HostRefusal};
use crate::{Hosts, State, fields};
use mooseng_core::capability::PrincipalId;
use mooseng_core::identity::{Principal, Role, Roles};
use mooseng_core::plant;
use mooseng_core::time::WallTime;
use mooseng_meta_store::keyed_records;
use mooseng_net::convert::Malformed;

/// Max users of one broker that have a valid certificate.
const USERS_MAX: usize = 4_096;

/// The roles that a broker may give.
#[derive(Clone)]
pub(crate) struct BrokerRecord(pub(super) Roles);

fields!(struct BrokerRecord { 0 } where |record| may_be_given(record.0));
keyed_records! { 61 => BrokerRecord: Principal, }

pub(super) fn may_be_given(roles: Roles) -> bool {
    roles.iter().all(|role| Roles::BROKERED.contains(role))
}

/// Reads the names of roles that a broker may give.
pub fn parse_roles<'a>(names: impl Iterator<Item = &'a str>) -> Result<Roles, Malformed> {
    let parse = |name: &str| name.parse().ok().filter(|role| Roles::BROKERED.contains(*role));
    let unknown = || Malformed::new("may", format!("use {}", Roles::BROKERED));
    let mut roles: Vec<Role> = names.map(parse).collect::<Option<_>>().ok_or_else(unknown)?;
    roles.sort_unstable();
    roles.dedup();
    Ok(Roles::of(&roles))
}

/// The refusal does not tell whether the export exists.
pub(super) fn check(state: &State, broker: &Principal, user: &Principal) -> Result<(), HostRefusal> {
    let is_its_user = match state.exports.get(PrincipalId::of(user)) {
        Some(export) => {
            let is_named = export.broker.as_ref() == Some(broker);
            export.principal == *user && plant!("broker-gets-any-export", is_named, true)
        }
        None => user.broker().as_ref() == Some(broker) && state.hosts.roles_of(broker).contains(user.role()),
    };
    if state.hosts.is_revoked(broker) || !is_its_user {
        return Err(HostRefusal::NotBrokered);
    }
    if state.hosts.is_revoked(user) { Err(HostRefusal::NameRevoked) } else { Ok(()) }
}

/// Bounds the records of certificates, since a broker chooses the names of its users.
pub(super) fn check_capacity(state: &State, time: WallTime, grant: &Grant) -> Result<(), HostRefusal> {
    let Grant::Brokered { broker, user } = grant else { return Ok(()) };
    if user.role() == Role::Mount || state.hosts.certified.get(user).is_some() {
        return Ok(());
    }
    let valid = state.hosts.certified.iter().filter(|(_, record)| time <= record.expires);
    if valid.filter(|(other, _)| other.broker().as_ref() == Some(broker)).count() >= USERS_MAX {
        return Err(HostRefusal::TooMany("4,096 users of a broker within 8 hours"));
    }
    Ok(())
}

impl Hosts {
    /// Has an operator created a token for this broker, and not revoked it?
    pub fn has_broker(&self, broker: &Principal) -> bool {
        self.brokers.get(broker).is_some() && !self.is_revoked(broker)
    }

    /// The roles that a broker may give.
    pub(super) fn roles_of(&self, broker: &Principal) -> Roles {
        self.brokers.get(broker).map_or(Roles::of(&[]), |record| record.0)
    }

    /// Does its name end with that of a broker?
    pub(super) fn is_brokered_user(&self, principal: &Principal) -> bool {
        principal.broker().is_some_and(|broker| self.brokers.get(&broker).is_some())
    }
}
