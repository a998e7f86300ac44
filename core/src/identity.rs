//! Who is at the other end of a connection: principals, certificates and credentials.
//!
//! Certificates and keys are opaque bytes here. Only the machine's [`Authority`](crate::env::Authority) creates and
//! reads them: as X.509 in production, and as [`records`] in the simulator.

mod foreign;
mod principal;
pub mod records;
mod trust;
mod validity;

pub use foreign::ForeignRegion;
pub use principal::{Principal, Role, Roles};
pub use trust::{Trust, TrustedAuthorities};
pub use validity::Validity;

use bytes::Bytes;
use std::fmt;

/// What a certificate says about its holder.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Claims {
    pub principal: Principal,
    pub validity: Validity,
    /// Distinguishes the certificates of one CA, so that one of them can be revoked.
    pub serial: u64,
}

impl Claims {
    /// These bits of the serial number mark a sign-in. All our other certificates have the highest bit clear.
    pub const SIGN_IN_BITS: u64 = 0xffff_ff00_0000_0000;

    /// Is it from a console's sign-in or from a broker? Then it cannot be renewed, and its connections end with it.
    pub fn is_sign_in(&self) -> bool {
        self.serial & Self::SIGN_IN_BITS == Self::SIGN_IN_BITS
    }
}

/// The certificate of a principal or of a CA. It is public.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Certificate(pub Bytes);

/// Asks a CA to certify a key. It is public, and names no principal: the signer chooses that.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SigningRequest(pub Bytes);

#[derive(Clone, PartialEq, Eq)]
pub struct PrivateKey(pub Bytes);

/// Encrypts the secrets in the replicated state.
#[derive(Clone, PartialEq, Eq)]
pub struct MasterKey(pub [u8; 32]);

/// The SHA-256 of a CA's certificate.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fingerprint(pub [u8; 32]);

/// A cluster's CA.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CertificateAuthority {
    pub certificate: Certificate,
    pub key: PrivateKey,
}

/// Everything that a process needs to prove its identity and to check that of its peers.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Credential {
    pub certificate: Certificate,
    pub key: PrivateKey,
    /// The trusted CAs. One of them has signed `certificate`.
    pub authorities: Vec<Certificate>,
}

/// Why a name, key, certificate or sealed secret is unusable, as one line.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct IdentityError(pub String);

impl IdentityError {
    pub fn new(what: impl fmt::Display) -> Self {
        Self(what.to_string())
    }
}

impl fmt::Debug for PrivateKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PrivateKey(..)")
    }
}

impl fmt::Debug for MasterKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("MasterKey(..)")
    }
}
