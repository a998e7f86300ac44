//! Ends the connections that a process has authenticated under a CA that it no longer trusts.

use super::{Certificate, ForeignRegion};
use crate::plant;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// Stands for the CAs that a process trusted when a handshake began.
#[derive(Clone, Debug, Default)]
pub struct Trust(Arc<AtomicBool>);

impl Trust {
    /// Whether the process has dropped a CA since. The peer's certificate then proves nothing.
    pub fn is_withdrawn(&self) -> bool {
        self.0.load(Ordering::Acquire)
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
        self.0.lock().unwrap_or_else(PoisonError::into_inner).trust.clone()
    }

    pub fn regions(&self) -> Arc<Vec<ForeignRegion>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).regions.clone()
    }

    pub fn replace_regions(&self, new: Vec<ForeignRegion>) {
        let Trusted { regions, trust, .. } = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if !regions.iter().all(|old| new.iter().any(|region| region.includes(old))) {
            std::mem::take(trust).0.store(true, Ordering::Release);
        }
        *regions = Arc::new(new);
    }

    /// Call this once new handshakes use `authorities`.
    pub fn replace(&self, authorities: &[Certificate]) {
        let Trusted { own: trusted, trust, .. } = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if trusted.iter().any(|old| !authorities.contains(old)) {
            let Trust(is_withdrawn) = std::mem::take(trust);
            is_withdrawn.store(plant!("connection-outlives-its-root", true, false), Ordering::Release);
        }
        *trusted = authorities.to_vec();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(authorities: &[u8], revoked: &[&str]) -> Vec<ForeignRegion> {
        vec![ForeignRegion {
            name: "east".to_owned(),
            authorities: authorities.iter().map(|byte| Certificate(vec![*byte].into())).collect(),
            revoked_gateways: revoked.iter().map(|name| (*name).to_owned()).collect(),
        }]
    }

    #[test]
    fn connections_end_when_a_region_loses_trust() {
        let trusted = TrustedAuthorities::default();
        for (regions, ends) in [
            (region(&[1], &[]), false),
            (region(&[1, 2], &[]), false),
            (region(&[2], &[]), true),
            (region(&[2], &["a"]), true),
            (region(&[2], &["a"]), false),
            (Vec::new(), true),
        ] {
            let trust = trusted.trust();
            trusted.replace_regions(regions);
            assert_eq!(trust.is_withdrawn(), ends);
        }
    }
}
