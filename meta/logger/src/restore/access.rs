//! Carries revocations back to a restore point, so that no credential is valid again even for a moment. Pure.

use mooseng_core::id::ServerId;
use mooseng_core::identity::Principal;
use mooseng_core::time::WallTime;
use mooseng_meta_state::State;
use mooseng_meta_state::exports::{self, ExportCommand};
use mooseng_meta_state::hosts::{self, HostCommand};
use std::collections::BTreeSet;

/// Who has access, according to one state of the root group.
#[derive(Debug)]
pub struct Access {
    revoked: Vec<Principal>,
    /// The valid ones, because a state forgets revoked exports.
    exports: BTreeSet<Principal>,
}

fn valid_exports(root: &State) -> BTreeSet<Principal> {
    let valid = root.exports.records().iter().filter(|(_, record)| record.revoked.is_none());
    valid.map(|(_, record)| record.export.principal.clone()).collect()
}

impl Access {
    pub(super) fn of(root: &State) -> Self {
        let revoked = root.hosts.revoked_table().iter().map(|(principal, _)| principal.clone());
        Self { revoked: revoked.collect(), exports: valid_exports(root) }
    }

    /// Revokes in an earlier state what was revoked since. The host `own` stays, because it gets the only vote.
    pub fn revoke_again(&self, root: &mut State, own: ServerId, now: WallTime) {
        for principal in &self.revoked {
            if !root.hosts.is_revoked(principal)
                && root.hosts.host_of(principal).is_none_or(|(host, _)| host != own)
            {
                // If it is refused, the leader tries again with the list of a chunk server.
                let _ = hosts::execute(root, now, &HostCommand::RevokeAgain { principal: principal.clone() });
            }
        }
        for principal in valid_exports(root).difference(&self.exports) {
            exports::apply(root, &ExportCommand::Revoke(principal.clone()));
        }
    }
}
