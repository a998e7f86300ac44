//! Decides whether a peer's certificate is accepted: a trusted CA has signed it, it names a principal of this cluster,
//! and it has not expired. The RPC layer checks the role. A gateway also accepts the gateways of other regions.

use super::PROVIDER;
use super::certificate::{self, Parsed};
use mooseng_core::identity::{
    Claims, Credential, Fingerprint, ForeignRegion, IdentityError, TrustedAuthorities, Validity,
};
use mooseng_core::time::WallTime;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::verify_tls13_signature;
use rustls::pki_types::{CertificateDer, ServerName, TrustAnchor, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, PeerIncompatible, SignatureScheme,
};
use std::sync::Arc;
use std::time::Duration;
use webpki::{EndEntityCert, KeyUsage, anchor_from_trusted_cert};

#[derive(Debug)]
pub(super) enum Verifier {
    Member {
        authorities: Vec<TrustAnchor<'static>>,
        domain: String,
        validity: Validity,
        trusted: Arc<TrustedAuthorities>,
    },
    /// Trusts only the CA with this fingerprint, whose certificate the server sends.
    Anonymous(Fingerprint),
}

/// Verifies the signature and the purpose, at a time at which the certificate is valid.
fn verify(
    der: &CertificateDer<'_>,
    authorities: &[TrustAnchor<'_>],
    usage: KeyUsage,
) -> Result<Parsed, CertificateError> {
    let parsed = certificate::read(der).map_err(|_| CertificateError::BadEncoding)?;
    let time =
        UnixTime::since_unix_epoch(Duration::from_nanos(parsed.claims.validity.not_before.0.max(0) as u64));
    let leaf = EndEntityCert::try_from(der).map_err(|_| CertificateError::BadEncoding)?;
    let algorithms = PROVIDER.signature_verification_algorithms.all;
    leaf.verify_for_usage(algorithms, authorities, &[], time, usage, None, None)
        .map_err(|_| CertificateError::UnknownIssuer)?;
    Ok(parsed)
}

/// The peer names its CA by sending it. So a region cannot claim another one's gateways with a copy of that CA's key.
fn verify_foreign(
    regions: &[ForeignRegion],
    leaf: &CertificateDer<'_>,
    others: &[CertificateDer<'_>],
    usage: KeyUsage,
) -> Option<Claims> {
    regions.iter().find_map(|region| {
        let sent = region
            .authorities
            .iter()
            .filter_map(|known| others.iter().find(|other| other[..] == known.0[..]));
        let anchors: Vec<_> = sent.filter_map(|authority| anchor_from_trusted_cert(authority).ok()).collect();
        region.admit(&verify(leaf, &anchors, usage).ok()?.claims)
    })
}

impl Verifier {
    /// Also checks that one of the credential's CAs has signed its certificate.
    pub(super) fn of_member(
        credential: &Credential,
        trusted: Arc<TrustedAuthorities>,
    ) -> Result<(Claims, Self), IdentityError> {
        let anchor = |der: &[u8]| anchor_from_trusted_cert(&der.into()).map(|anchor| anchor.to_owned());
        let authorities: Result<Vec<_>, _> =
            credential.authorities.iter().map(|authority| anchor(&authority.0)).collect();
        let authorities =
            authorities.map_err(|_| IdentityError::new("the certificate of a CA is damaged"))?;
        let own = &credential.certificate.0[..];
        let Parsed { claims, domain } = certificate::read(own)?;
        verify(&own.into(), &authorities, KeyUsage::client_auth())
            .map_err(|_| IdentityError::new("none of its CAs has signed the certificate"))?;
        let validity = claims.validity;
        Ok((claims, Self::Member { authorities, domain, validity, trusted }))
    }

    pub(super) fn check(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
        usage: KeyUsage,
    ) -> Result<Claims, CertificateError> {
        let (peer, own) = match self {
            Self::Member { authorities, domain, validity, trusted } => {
                let peer = match verify(leaf, authorities, usage) {
                    Ok(peer) if peer.domain == *domain => peer.claims,
                    // An outside CA may serve several clusters.
                    Ok(_) => return Err(CertificateError::UnknownIssuer),
                    Err(error) => verify_foreign(&trusted.regions(), leaf, others, usage).ok_or(error)?,
                };
                (peer, Some(*validity))
            }
            Self::Anonymous(trusted) => {
                let authority = others.iter().find(|other| certificate::fingerprint(other) == *trusted);
                let authority = authority.and_then(|authority| anchor_from_trusted_cert(authority).ok());
                (verify(leaf, &[authority.ok_or(CertificateError::UnknownIssuer)?], usage)?.claims, None)
            }
        };
        let now = WallTime(i64::try_from(now.as_secs()).unwrap_or(i64::MAX).saturating_mul(1_000_000_000));
        if peer.validity.has_expired(own, now) { Err(CertificateError::Expired) } else { Ok(peer) }
    }
}

/// The methods that both traits have.
macro_rules! signature_checks {
    () => {
        fn verify_tls12_signature(
            &self,
            _: &[u8],
            _: &CertificateDer<'_>,
            _: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(PeerIncompatible::Tls12NotOffered.into())
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            leaf: &CertificateDer<'_>,
            signed: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            verify_tls13_signature(message, leaf, signed, &PROVIDER.signature_verification_algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            PROVIDER.signature_verification_algorithms.supported_schemes()
        }
    };
}

impl ServerCertVerifier for Verifier {
    signature_checks!();

    fn verify_server_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.check(leaf, others, now, KeyUsage::server_auth())?;
        Ok(ServerCertVerified::assertion())
    }
}

impl ClientCertVerifier for Verifier {
    signature_checks!();

    /// A joining host has no certificate yet.
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        leaf: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(leaf, others, now, KeyUsage::client_auth())?;
        Ok(ClientCertVerified::assertion())
    }
}
