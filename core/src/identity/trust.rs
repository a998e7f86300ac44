//! Ends the connections that a process has authenticated under a CA that it no longer trusts.

use super::Certificate;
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

/// The CAs of the credential that a process has adopted last.
#[derive(Default)]
pub struct TrustedAuthorities(Mutex<(Vec<Certificate>, Trust)>);

impl TrustedAuthorities {
    pub fn trust(&self) -> Trust {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).1.clone()
    }

    /// Call this once new handshakes use `authorities`.
    pub fn replace(&self, authorities: &[Certificate]) {
        let (trusted, trust) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if trusted.iter().any(|old| !authorities.contains(old)) {
            let Trust(is_withdrawn) = std::mem::take(trust);
            is_withdrawn.store(plant!("connection-outlives-its-root", true, false), Ordering::Release);
        }
        *trusted = authorities.to_vec();
    }
}
