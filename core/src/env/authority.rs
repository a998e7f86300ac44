//! A machine's cryptography: keys, certificates, sealed secrets, and the ciphers for file data.

use crate::id::ClusterId;
use crate::identity::{
    Certificate, CertificateAuthority, Claims, Credential, Fingerprint, IdentityError, MasterKey, PrivateKey,
    SigningRequest, Validity,
};
use crate::key::{ClassKey, SliceCipher, SliceKey, WrappedKey};
use bytes::Bytes;

/// Creates and reads keys and certificates. It keeps none of them, and each call takes under a millisecond.
///
/// New keys, signatures and sealed secrets are random. So a leader must compute them before it proposes a command,
/// and `apply` never.
pub trait Authority: Send + Sync + 'static {
    fn create_authority(
        &self,
        cluster: ClusterId,
        validity: Validity,
    ) -> Result<CertificateAuthority, IdentityError>;

    /// Creates a key, and the request that has it certified.
    fn create_key(&self) -> Result<(PrivateKey, SigningRequest), IdentityError>;

    /// Certifies the key of an untrusted request.
    fn sign(
        &self,
        authority: &CertificateAuthority,
        request: &SigningRequest,
        claims: &Claims,
    ) -> Result<Certificate, IdentityError> {
        self.sign_for_hosts(authority, request, claims, &[])
    }

    /// Like [`Self::sign`], and also names hosts by their DNS names or IP addresses. Only browsers check those.
    fn sign_for_hosts(
        &self,
        authority: &CertificateAuthority,
        request: &SigningRequest,
        claims: &Claims,
        hosts: &[String],
    ) -> Result<Certificate, IdentityError>;

    /// Reads a principal's certificate, without checking who signed it.
    fn read(&self, certificate: &Certificate) -> Result<Claims, IdentityError>;

    fn fingerprint(&self, certificate: &Certificate) -> Fingerprint;

    /// Encrypts and authenticates a secret.
    fn seal(&self, master: &MasterKey, secret: &[u8]) -> Result<Bytes, IdentityError>;

    /// Reverses [`Self::seal`]. Fails under another key, or if a byte has changed.
    fn open(&self, master: &MasterKey, sealed: &[u8]) -> Result<Bytes, IdentityError>;

    /// Draws a key that no other call returns.
    fn create_slice_key(&self) -> SliceKey;

    fn slice_cipher(&self, key: &SliceKey) -> Box<dyn SliceCipher>;

    fn wrap_key(&self, class: &ClassKey, key: &SliceKey) -> WrappedKey;

    /// Reverses [`Self::wrap_key`]. Fails under another key, or if a byte has changed.
    fn unwrap_key(&self, class: &ClassKey, wrapped: &WrappedKey) -> Option<SliceKey>;

    /// Creates a key and certifies it.
    fn issue(&self, authority: &CertificateAuthority, claims: &Claims) -> Result<Credential, IdentityError> {
        let (key, request) = self.create_key()?;
        let certificate = self.sign(authority, &request, claims)?;
        Ok(Credential { certificate, key, authorities: vec![authority.certificate.clone()] })
    }
}
