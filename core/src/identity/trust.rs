//! Ends the connections that a process has authenticated under a CA that it no longer trusts.

use super::{Certificate, Claims, ForeignRegion, Role};
use crate::plant;
use crate::sync::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Stands for the CAs that a process trusted when a handshake began.
#[derive(Clone, Debug, Default)]
pub struct Trust {
    own: Withdrawal,
    /// By name. Each region has its own, so it can end only its own connections.
    regions: Arc<BTreeMap<String, Withdrawal>>,
    peer: Option<Withdrawal>,
}

type Withdrawal = Arc<AtomicBool>;

impl Trust {
    /// Adds the CAs of the peer's region. If that became trusted only during the handshake, it must connect again.
    #[must_use]
    pub fn in_peer(mut self, peer: Option<&Claims>) -> Self {
        if let Some(claims) = peer
            && claims.principal.role() == Role::Region
        {
            let known = self.regions.get(claims.principal.name()).cloned();
            self.peer = Some(known.unwrap_or_else(|| Arc::new(AtomicBool::new(true))));
        }
        self
    }

    /// Whether the process has dropped a CA since. The peer's certificate then proves nothing.
    pub fn is_withdrawn(&self) -> bool {
        self.own.load(Ordering::Acquire)
            || self.peer.as_ref().is_some_and(|peer| peer.load(Ordering::Acquire))
    }
}

/// The CAs of the credential that a process has adopted last, and those of other regions.
#[derive(Debug, Default)]
pub struct TrustedAuthorities(Mutex<Trusted>);

#[derive(Debug, Default)]
struct Trusted {
    own: Vec<Certificate>,
    regions: Arc<Vec<ForeignRegion>>,
    trust: Trust,
}

impl TrustedAuthorities {
    pub fn trust(&self) -> Trust {
        self.0.lock().trust.clone()
    }

    pub fn regions(&self) -> Arc<Vec<ForeignRegion>> {
        self.0.lock().regions.clone()
    }

    pub fn replace_regions(&self, new: Vec<ForeignRegion>) {
        let Trusted { regions, trust, .. } = &mut *self.0.lock();
        let withdrawals = Arc::make_mut(&mut trust.regions);
        for old in regions.iter().filter(|old| !new.iter().any(|region| region.includes(old))) {
            withdrawals.remove(&old.name).unwrap_or_default().store(true, Ordering::Release);
        }
        for region in &new {
            withdrawals.entry(region.name.clone()).or_default();
        }
        *regions = Arc::new(new);
    }

    /// Call this once new handshakes use `authorities`.
    pub fn replace(&self, authorities: &[Certificate]) {
        let Trusted { own: trusted, trust, .. } = &mut *self.0.lock();
        if trusted.iter().any(|old| !authorities.contains(old)) {
            let is_withdrawn = std::mem::take(&mut trust.own);
            is_withdrawn.store(plant!("connection-outlives-its-root", true, false), Ordering::Release);
        }
        *trusted = authorities.to_vec();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::identity::{Principal, Validity};
    use crate::time::WallTime;

    fn region(authorities: &[u8], revoked: &[&str]) -> Vec<ForeignRegion> {
        vec![ForeignRegion {
            name: "east".to_owned(),
            authorities: authorities.iter().map(|byte| Certificate(vec![*byte].into())).collect(),
            revoked_gateways: revoked.iter().map(|name| (*name).to_owned()).collect(),
        }]
    }

    #[test]
    fn a_region_that_loses_trust_ends_only_its_own_connections() {
        let trusted = TrustedAuthorities::default();
        let trust_in = |role| {
            let validity = Validity { not_before: WallTime(0), not_after: WallTime(1) };
            let principal = Principal::new(role, "east").unwrap();
            trusted.trust().in_peer(Some(&Claims { principal, validity, serial: 1 }))
        };
        let local = trust_in(Role::Operator);
        for (regions, ends) in [
            (region(&[1], &[]), true),
            (region(&[1, 2], &[]), false),
            (region(&[2], &[]), true),
            (region(&[2], &["a"]), true),
            (region(&[2], &["a"]), false),
            (Vec::new(), true),
        ] {
            let trust = trust_in(Role::Region);
            trusted.replace_regions(regions);
            assert_eq!(trust.is_withdrawn(), ends);
            assert!(!local.is_withdrawn());
        }
    }
}
