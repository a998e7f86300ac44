//! Lists the tokens and credentials that are valid. Pure. The records of certificates admit and refuse no caller.

use super::rules::check_grant;
use super::{CertifiedClient, Grant, RotationStage, Stage};
use crate::{Exports, Hosts, State};
use bytes::Bytes;
use mooseng_core::capability::PrincipalId;
use mooseng_core::identity::{Principal, Role};
use mooseng_core::time::WallTime;
use mooseng_net::proto::hosts::{CredentialStatus, TokenStatus};

const ROTATION_STEPS: u64 = RotationStage::ALL.len() as u64;

/// A new client also removes the records that can never be valid again, and the expired ones of brokers' users.
pub(super) fn certify(
    state: &mut State,
    time: WallTime,
    principal: &Principal,
    expires: WallTime,
    steps: u64,
) {
    let has_new_signer =
        matches!(RotationStage::after(steps), RotationStage::Reissuing | RotationStage::Dropping);
    let new = CertifiedClient { authority: steps / ROTATION_STEPS + u64::from(has_new_signer), expires };
    let old = state.hosts.certified.get(principal).copied();
    if old.is_none() {
        for (other, record) in state.hosts.certified.clone().iter() {
            if !state.hosts.accepts(&state.exports, other, record)
                || (record.expires < time && state.hosts.is_brokered_user(other))
            {
                state.hosts.certified.remove(other);
            }
        }
    }
    state.hosts.certified.insert(principal.clone(), old.map_or(new, |old| old.max(new)));
}

impl Hosts {
    /// Finds a principal that this root group has a record of.
    pub fn principal_with(&self, id: PrincipalId) -> Option<Principal> {
        let of_hosts = self.all().flat_map(|(number, host)| host.principals(number));
        let clients = self.certified.iter().map(|(principal, _)| principal).chain(self.revoked());
        of_hosts.chain(clients.cloned()).find(|principal| PrincipalId::of(principal) == id)
    }

    fn admits(&self, exports: &Exports, client: &Principal) -> bool {
        !self.is_revoked(client)
            && (client.role() != Role::Mount || exports.get(PrincipalId::of(client)).is_some())
    }

    /// Some servers trust the old CA until a rotation has ended.
    fn accepts(&self, exports: &Exports, client: &Principal, record: &CertifiedClient) -> bool {
        self.admits(exports, client) && record.authority >= self.rotation().steps / ROTATION_STEPS
    }
}

impl State {
    /// Sorted by their end.
    pub fn valid_tokens(&self, now: WallTime) -> Vec<TokenStatus> {
        let admitting = self.hosts.tokens.iter().filter(|(_, token)| match &token.grant {
            Grant::Client(principal) | Grant::SignIn(principal) => {
                self.hosts.admits(&self.exports, principal)
            }
            // At the limit, it becomes usable again when a host leaves.
            Grant::Hosts { .. } => true,
            grant => check_grant(self, grant).is_ok(),
        });
        let listed = admitting.map(|(hash, token)| TokenStatus {
            hash: Bytes::copy_from_slice(hash),
            grant: Some((&token.grant).into()),
            uses_left: token.uses.saturating_sub(token.joiners.len() as u32),
            expires: token.expires.0,
        });
        let mut valid: Vec<_> = listed.filter(|token| token.uses_left > 0 && now.0 < token.expires).collect();
        valid.sort_by_key(|token| token.expires);
        valid
    }

    /// Sorted by principal. The credentials of a host count until it is removed.
    pub fn valid_credentials(&self, now: WallTime) -> Vec<CredentialStatus> {
        let mut valid = Vec::new();
        for (number, host) in self.hosts.all().filter(|(_, host)| host.stage != Stage::Removed) {
            let admitted = host.principals(number).filter(|principal| !self.hosts.is_revoked(principal));
            valid.extend(admitted.map(|principal| CredentialStatus {
                principal: principal.to_string(),
                host: host.name.to_string(),
                ..CredentialStatus::default()
            }));
        }
        for (principal, record) in self.hosts.certified.iter() {
            if self.hosts.accepts(&self.exports, principal, record) && now <= record.expires {
                let export = self.exports.get(PrincipalId::of(principal));
                valid.push(CredentialStatus {
                    principal: principal.to_string(),
                    host: String::new(),
                    export: export
                        .map(|export| String::from_utf8_lossy(&export.path).into())
                        .unwrap_or_default(),
                    expires: Some(record.expires.0),
                    may: self.hosts.roles_of(principal).iter().map(|role| role.as_str().to_owned()).collect(),
                });
            }
        }
        valid.sort_by(|one, other| one.principal.cmp(&other.principal));
        valid
    }

    /// The metaloggers that have got a certificate and are not revoked, sorted by name.
    pub fn metaloggers(&self) -> impl Iterator<Item = &Principal> {
        let clients = self.hosts.certified.iter().map(|(principal, _)| principal);
        clients.filter(|principal| {
            principal.role() == Role::Metalogger && self.hosts.admits(&self.exports, principal)
        })
    }
}
