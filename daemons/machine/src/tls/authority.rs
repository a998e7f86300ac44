//! The production [`Authority`]: X.509 certificates with ECDSA on P-256, and AES-256-GCM for secrets. Certificates,
//! keys (PKCS #8) and signing requests (PKCS #10) are DER.

use super::certificate;
use super::cipher::{AesGcm, unwrap_key, wrap_key};
use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use bytes::Bytes;
use mooseng_core::env::Authority;
use mooseng_core::id::ClusterId;
use mooseng_core::identity::{
    Certificate, CertificateAuthority, Claims, Fingerprint, IdentityError, MasterKey, PrivateKey,
    SigningRequest, Validity,
};
use mooseng_core::key::{ClassKey, SliceCipher, SliceKey, WrappedKey};
use mooseng_core::time::WallTime;
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SignatureAlgorithm,
    date_time_ymd,
};
use rustls::pki_types::DnsName;
use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub struct X509;

/// The public key of a signing request.
struct RequestedKey<'a>(&'a [u8]);

impl PublicKeyData for RequestedKey<'_> {
    fn der_bytes(&self) -> &[u8] {
        self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

fn subject(common_name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params
}

fn authority_name(domain: &str) -> String {
    format!("MooseNG {domain}")
}

fn params(
    common_name: &str,
    spiffe_name: &str,
    validity: Validity,
) -> Result<CertificateParams, IdentityError> {
    let date = |time: WallTime| {
        date_time_ymd(1970, 1, 1) + Duration::from_secs(time.0.max(0) as u64 / 1_000_000_000)
    };
    let mut params = subject(common_name);
    (params.not_before, params.not_after) = (date(validity.not_before), date(validity.not_after));
    let uri = format!("spiffe://{spiffe_name}").try_into().map_err(IdentityError::new)?;
    params.subject_alt_names = vec![SanType::URI(uri)];
    Ok(params)
}

/// Refuses wildcards, and the names that stand for roles.
fn host_name(host: &str) -> Result<SanType, IdentityError> {
    if let Ok(address) = host.parse() {
        return Ok(SanType::IpAddress(address));
    }
    if DnsName::try_from(host).is_err() || host.to_lowercase().contains("mooseng.internal") {
        return Err(IdentityError(format!(
            "hosts: {host} is not a valid name; use a DNS name or an IP address"
        )));
    }
    Ok(SanType::DnsName(host.try_into().map_err(IdentityError::new)?))
}

fn new_key() -> Result<KeyPair, IdentityError> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(IdentityError::new)
}

fn cipher(master: &MasterKey) -> Result<RandomizedNonceKey, IdentityError> {
    RandomizedNonceKey::new(&AES_256_GCM, &master.0).map_err(IdentityError::new)
}

impl Authority for X509 {
    fn create_authority(
        &self,
        cluster: ClusterId,
        validity: Validity,
    ) -> Result<CertificateAuthority, IdentityError> {
        let (key, domain) = (new_key()?, cluster.to_string());
        let mut params = params(&authority_name(&domain), &domain, validity)?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key).map_err(IdentityError::new)?;
        let certificate = Certificate(certificate.der().to_vec().into());
        Ok(CertificateAuthority { certificate, key: PrivateKey(key.serialize_der().into()) })
    }

    fn create_key(&self) -> Result<(PrivateKey, SigningRequest), IdentityError> {
        let key = new_key()?;
        let request = subject("MooseNG").serialize_request(&key).map_err(IdentityError::new)?;
        Ok((PrivateKey(key.serialize_der().into()), SigningRequest(request.der().to_vec().into())))
    }

    fn sign_for_hosts(
        &self,
        authority: &CertificateAuthority,
        request: &SigningRequest,
        claims: &Claims,
        hosts: &[String],
    ) -> Result<Certificate, IdentityError> {
        let requested = certificate::requested_key(&request.0)
            .ok_or_else(|| IdentityError::new("not a valid signing request for a P-256 key"))?;
        let (domain, _) = certificate::name_and_serial(&authority.certificate.0)?;
        let key = KeyPair::try_from(&authority.key.0[..]).map_err(IdentityError::new)?;
        certificate::verify(&authority.certificate.0, key.public_key_raw())
            .ok_or_else(|| IdentityError::new("the CA's certificate is damaged, or has another key"))?;
        let principal = &claims.principal;
        let mut params = params(principal.name(), &format!("{domain}/{principal}"), claims.validity)?;
        // Standard gRPC and HTTPS clients can check only a host name.
        let host = format!("{}.mooseng.internal", principal.role().as_str());
        params.subject_alt_names.push(SanType::DnsName(host.try_into().map_err(IdentityError::new)?));
        for host in hosts {
            params.subject_alt_names.push(host_name(host)?);
        }
        params.serial_number = Some(claims.serial.into());
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        let issuer = Issuer::new(subject(&authority_name(&domain)), key);
        let signed = params.signed_by(&RequestedKey(requested), &issuer).map_err(IdentityError::new)?;
        Ok(Certificate(signed.der().to_vec().into()))
    }

    fn read(&self, certificate: &Certificate) -> Result<Claims, IdentityError> {
        Ok(certificate::read(&certificate.0)?.claims)
    }

    fn fingerprint(&self, certificate: &Certificate) -> Fingerprint {
        certificate::fingerprint(&certificate.0)
    }

    /// Returns the nonce, the ciphertext and the tag.
    fn seal(&self, master: &MasterKey, secret: &[u8]) -> Result<Bytes, IdentityError> {
        let mut sealed = secret.to_vec();
        let nonce = cipher(master)?
            .seal_in_place_append_tag(Aad::empty(), &mut sealed)
            .map_err(IdentityError::new)?;
        Ok([&nonce.as_ref()[..], &sealed].concat().into())
    }

    fn open(&self, master: &MasterKey, sealed: &[u8]) -> Result<Bytes, IdentityError> {
        let wrong = || IdentityError::new("the master key is wrong, or the sealed secret is damaged");
        let (nonce, rest) = sealed.split_first_chunk::<NONCE_LEN>().ok_or_else(wrong)?;
        let (nonce, mut rest) = (Nonce::assume_unique_for_key(*nonce), rest.to_vec());
        let secret = cipher(master)?.open_in_place(nonce, Aad::empty(), &mut rest).map_err(|_| wrong())?;
        Ok(Bytes::copy_from_slice(secret))
    }

    fn create_slice_key(&self) -> SliceKey {
        SliceKey(crate::draw_seed().expect("getrandom succeeded at startup"))
    }

    fn slice_cipher(&self, key: &SliceKey) -> Box<dyn SliceCipher> {
        Box::new(AesGcm::new(key))
    }

    fn wrap_key(&self, class: &ClassKey, key: &SliceKey) -> WrappedKey {
        wrap_key(class, key)
    }

    fn unwrap_key(&self, class: &ClassKey, wrapped: &WrappedKey) -> Option<SliceKey> {
        unwrap_key(class, wrapped)
    }
}
