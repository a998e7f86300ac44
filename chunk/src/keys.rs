//! The keys with which a chunk server checks capabilities. Pure.
//!
//! They are only in memory. A server that restarts may have missed a revocation, so it serves no mount with an export
//! and no other chunk server until the leader replies. Operators need no keys.

use mooseng_core::capability::{Key, PartRight, PrincipalId};
use mooseng_core::cross_checksum::ContentId;
use mooseng_core::id::{PartId, SliceId};
use mooseng_core::identity::{Principal, Role};
use mooseng_core::time::Instant;
use mooseng_net::convert;
use mooseng_net::proto::exports::ServerKeys;
use mooseng_net::rpc::{Code, Status};
use std::collections::BTreeSet;
use std::time::Duration;

/// For how long a reply from an older state is taken for that of a deposed leader. After that, the cluster was restored.
const OLDER_IGNORED: Duration = Duration::from_secs(10);

/// The keys of this many epochs come before the key for receipts.
const EPOCHS: usize = 3;

#[derive(Default)]
pub(crate) struct CapabilityKeys(Option<Received>);

struct Received {
    /// Empty if the cluster has no keys yet.
    keys: Vec<Key>,
    revoked: BTreeSet<PrincipalId>,
    index: u64,
    at: Instant,
    lifetime: Duration,
}

impl CapabilityKeys {
    /// Takes the keys from the leader's reply to a call that was sent at `at`.
    pub(crate) fn update(&mut self, sent: &ServerKeys, at: Instant) {
        let is_older = |held: &Received| sent.index < held.index && at.since(held.at) < OLDER_IGNORED;
        let keys: Result<Vec<Key>, _> = sent.keys.iter().map(|key| convert::key("keys", key)).collect();
        if let (Ok(keys), false) = (keys, self.0.as_ref().is_some_and(is_older)) {
            let revoked = sent.revoked.iter().copied().map(PrincipalId).collect();
            let lifetime = Duration::from_millis(sent.lifetime_ms);
            self.0 = Some(Received { keys, revoked, index: sent.index, at, lifetime });
        }
    }

    /// The capability with which other chunk servers read a slice that its writer has stored here.
    pub(crate) fn for_relay(&self, slice: SliceId) -> u64 {
        let current = self.0.as_ref().and_then(|held| held.keys.first());
        current.map_or(0, |key| key.capability(PrincipalId::RELAY, slice, PartRight::Read))
    }

    /// Proves to the leader that this disk has stored a part.
    pub(crate) fn receipt(&self, part: PartId, content: ContentId) -> u64 {
        let key = self.0.as_ref().and_then(|held| held.keys.get(EPOCHS));
        key.map_or(0, |key| key.receipt(part, content))
    }

    pub(crate) fn check(
        &self,
        principal: &Principal,
        (slice, right): (SliceId, PartRight),
        capability: u64,
        now: Instant,
    ) -> Result<(), Status> {
        let unavailable =
            || Err(Status::new(Code::Unavailable, "this server has no current keys from the leader"));
        if principal.role() == Role::Gateway && slice.slot().volume().is_none() {
            return Err(Status::new(Code::Denied, format!("{principal} may use only the slices of volumes")));
        }
        let Some(held) = &self.0 else {
            return unavailable();
        };
        if held.keys.is_empty() {
            return if matches!(principal.role(), Role::Chunk | Role::Gateway) {
                Ok(())
            } else {
                unavailable()
            };
        }
        if now.since(held.at) >= held.lifetime {
            return unavailable();
        }
        let id = PrincipalId::of(principal);
        let is_for =
            |id| held.keys.iter().take(EPOCHS).any(|key| key.capability(id, slice, right) == capability);
        let may_relay = principal.role() == Role::Chunk && right == PartRight::Read;
        if held.revoked.contains(&id) || !(is_for(id) || (may_relay && is_for(PrincipalId::RELAY))) {
            return Err(Status::new(
                Code::Denied,
                format!("{principal} has no valid capability for slice {slice}"),
            ));
        }
        Ok(())
    }
}
