//! The replicated records of who belongs to the cluster: its CA, join tokens, hosts and revoked principals. Pure.
//! [`mooseng_meta_server`] signs certificates and serves the calls.
//!
//! ```text
//!   token used ──> Member ──> Leaving ──> Removed
//!                        remove, replace       no replica and no chunk server is left
//! ```
//!
//! A host's record is never deleted, and its numbers are never used again.

mod brokers;
mod command;
mod identities;
mod progress;
mod records;
mod rotation;
mod rules;
#[cfg(test)]
mod tests;

pub(crate) use brokers::BrokerRecord;
pub use brokers::parse_roles;
pub use command::{HostCommand, HostRefusal, NewHost, check_name, parse_principal};
pub use progress::RotationProgress;
pub use records::{AuthorityRecord, Grant, HostRecord, Stage};
pub(crate) use records::{
    CertifiedClient, DataPath, InvitedPrincipal, NextNumber, RevokedPrincipal, TokenRecord,
};
pub(crate) use rotation::RotationRecord;
pub use rotation::RotationStage;
pub use rules::{
    METADATA_HOSTS_MAX, add_disk, add_host, after_new_group, chunk_process, execute, usual_metadata_hosts,
};

use crate::subject::subject;
use crate::{SmallTable, State};
use mooseng_core::env::Authority;
use mooseng_core::id::ServerId;
use mooseng_core::identity::{CertificateAuthority, IdentityError, MasterKey, Principal, PrivateKey, Role};
use mooseng_core::setting::Setting;
use mooseng_meta_raft::members::{Roster, RosterEntry};

subject! {
    /// The cluster's CA, its hosts, and the credentials that it has issued.
    pub struct Hosts {
        tables {
            authority: SmallTable<AuthorityRecord> => pub(crate) authority_table,
            /// Join tokens, by the hash of their secret.
            tokens: SmallTable<TokenRecord> => pub tokens,
            records: SmallTable<HostRecord> => pub(crate) records,
            revoked: SmallTable<RevokedPrincipal> => pub revoked_table,
            next_number: SmallTable<NextNumber>,
            rotation: SmallTable<RotationRecord>,
            invited: SmallTable<InvitedPrincipal>,
            certified: SmallTable<CertifiedClient>,
            brokers: SmallTable<BrokerRecord>,
            data_paths: SmallTable<DataPath>,
        }
    }
}

/// Max length of the path that a server reports.
pub const DATA_PATH_BYTES_MAX: usize = 255;
/// From this many hosts on, five vote.
const LARGE_HOSTS_MIN: usize = 7;
/// Begins the name of a host's own principal.
const HOST_PREFIX: &str = "host-";

impl HostRecord {
    /// The principal of the host's own credential. A metadata host has the master key anyway, so it is an operator.
    pub fn principal(&self, number: ServerId) -> Principal {
        let role = if self.metadata { Role::Operator } else { Role::Reader };
        Principal::new(role, &format!("{HOST_PREFIX}{}", number.0)).expect("a valid name")
    }

    pub fn chunk_servers(&self) -> impl Iterator<Item = ServerId> + '_ {
        self.disks.iter().map(|(_, server)| *server)
    }

    /// The host itself, and its servers.
    pub fn principals(&self, number: ServerId) -> impl Iterator<Item = Principal> + '_ {
        let own = [Some(self.principal(number)), self.metadata.then(|| Principal::meta(number))];
        own.into_iter().flatten().chain(self.chunk_servers().map(Principal::chunk))
    }
}

/// The number in the name of a server's or a host's principal. `None` for a client.
fn reserved_number(principal: &Principal) -> Option<u64> {
    let host = principal.name().strip_prefix(HOST_PREFIX).filter(|_| principal.role() != Role::Mount);
    principal.server().map(|server| server.0).or_else(|| host?.parse().ok())
}

impl AuthorityRecord {
    fn open(
        &self,
        crypto: &dyn Authority,
        master: &MasterKey,
    ) -> Result<CertificateAuthority, IdentityError> {
        let key = PrivateKey(crypto.open(master, &self.sealed_key)?);
        Ok(CertificateAuthority { certificate: self.certificate.clone(), key })
    }
}

impl Hosts {
    /// Gives the first state of a cluster its CA.
    pub fn found_authority(&mut self, authority: AuthorityRecord) {
        self.authority.insert((), authority);
    }

    /// `None` in a cluster that was created before hosts could join.
    pub fn authority(&self) -> Option<&AuthorityRecord> {
        self.authority.get(&())
    }

    /// All hosts that ever joined, by number.
    pub fn all(&self) -> impl Iterator<Item = (ServerId, &HostRecord)> {
        self.records.iter().map(|(number, host)| (*number, host))
    }

    pub fn get(&self, number: ServerId) -> Option<&HostRecord> {
        self.records.get(&number)
    }

    /// Empty if the server has not reported it.
    pub fn data_path(&self, server: &Principal) -> &str {
        self.data_paths.get(server).map_or("", |path| &path.0)
    }

    /// The host to which a server's or a host's principal belongs.
    pub fn host_of(&self, principal: &Principal) -> Option<(ServerId, &HostRecord)> {
        self.all().find(|(number, host)| host.principals(*number).any(|own| own == *principal))
    }

    /// Is this a server or a host that the list of hosts lacks? A restore forgets those that joined after the backup.
    pub fn is_unlisted(&self, principal: &Principal) -> bool {
        reserved_number(principal).is_some()
            && self.all().next().is_some()
            && self.host_of(principal).is_none()
    }

    pub fn revoked(&self) -> impl Iterator<Item = &Principal> {
        self.revoked.iter().map(|(principal, _)| principal)
    }

    pub fn is_revoked(&self, principal: &Principal) -> bool {
        self.revoked.get(principal).is_some()
    }

    /// Is this a client for which no token is recorded? Its name is probably misspelled.
    pub fn is_stranger(&self, principal: &Principal) -> bool {
        reserved_number(principal).is_none()
            && self.invited.get(principal).is_none()
            && !self.is_revoked(principal)
            && !self.is_brokered_user(principal)
    }

    pub fn members(&self) -> impl Iterator<Item = (ServerId, &HostRecord)> {
        self.all().filter(|(_, host)| host.stage == Stage::Member)
    }

    pub(crate) fn mark_all(&mut self) {
        for number in Vec::from_iter(self.all().map(|(number, _)| number)) {
            self.records.change(&number, |host| host.is_marked = true);
        }
    }
}

impl State {
    /// The servers from which the group chooses its voters. `None` without hosts: then every replica votes.
    pub fn roster(&self) -> Option<Roster> {
        self.hosts.all().next()?;
        let entry = |host: &HostRecord| RosterEntry {
            rack: host.rack.clone(),
            is_leaving: host.stage != Stage::Member,
            is_needed: false,
            is_in_maintenance: self.disks.is_in_maintenance(host),
            successor: host.successor,
        };
        let servers =
            self.hosts.all().filter(|(_, host)| host.metadata).map(|(number, host)| (number, entry(host)));
        Some(Roster {
            servers: servers.collect(),
            is_large: self.hosts.members().count() >= LARGE_HOSTS_MIN,
            voters_max: self.settings.get(Setting::Voters).map(|count| count as usize),
        })
    }
}
