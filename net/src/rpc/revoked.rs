//! The principals that a server refuses although their certificates are valid.

use mooseng_core::identity::{Claims, Principal};
use std::collections::BTreeSet;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};

/// The refusal that a server sends when a revoked principal connects.
pub const REMOVED: &str = "this host or credential was removed from the cluster";

/// Max revoked exports that a chunk server gets and stores. They must fit into one heartbeat, beside the principals.
pub const REVOKED_EXPORTS_MAX: usize = 4_096;

/// Clones share the set. It only grows, so a report from a replica that lags behind revives no principal.
#[derive(Clone, Debug, Default)]
pub struct Revoked(Arc<RwLock<BTreeSet<Principal>>>);

impl Revoked {
    pub fn extend(&self, principals: impl IntoIterator<Item = Principal>) {
        self.0.write().unwrap_or_else(PoisonError::into_inner).extend(principals);
    }

    pub fn count(&self) -> u64 {
        self.read().len() as u64
    }

    /// All principals, unless the caller knows as many.
    pub fn list_unless_known(&self, count: u64) -> Vec<String> {
        let set = self.read();
        if set.len() as u64 == count { Vec::new() } else { set.iter().map(ToString::to_string).collect() }
    }

    pub fn contains(&self, caller: &Claims) -> bool {
        self.contains_any([Some(caller), None])
    }

    pub fn has_principal(&self, principal: &Principal) -> bool {
        self.read().contains(principal)
    }

    pub(super) fn contains_any(&self, callers: [Option<&Claims>; 2]) -> bool {
        let set = self.read();
        let mut principals = callers.iter().flatten().map(|caller| &caller.principal);
        principals.any(|one| set.contains(one) || one.owner().is_some_and(|owner| set.contains(&owner)))
    }

    fn read(&self) -> RwLockReadGuard<'_, BTreeSet<Principal>> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }
}
