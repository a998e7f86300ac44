//! TLS 1.3 with the certificates of a cluster's own CA. It knows nothing of frames or roles.

mod authority;
mod certificate;
mod cipher;
mod handshakes;
mod refusals;
mod verifier;

pub use authority::X509;
pub use handshakes::Handshakes;

use super::log::Log;
use crate::calendar::utc;
use mooseng_core::identity::{
    Certificate, Claims, Credential, Fingerprint, ForeignRegion, IdentityError, Role, Trust,
    TrustedAuthorities,
};
use mooseng_core::sync::Mutex;
use refusals::Refusals;
use rustls::client::Resumption;
use rustls::crypto::{CryptoProvider, aws_lc_rs, ring};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::NoServerSessionStorage;
use rustls::{AlertDescription, CertificateError, ClientConfig, CommonState, ServerConfig};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, LazyLock};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use verifier::Verifier;
use webpki::KeyUsage;

/// Max bytes that are encrypted for one write to the socket.
const WRITE_BYTES_MAX: usize = 256 << 10;
/// Max bytes that are still read from a refused caller.
const REFUSED_BYTES_MAX: u64 = 16 << 10;
/// Begins the error for a server whose certificate is from an unknown CA.
pub const FOREIGN_SERVER: &str = "the server belongs to another cluster";

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(|| {
    use aws_lc_rs::cipher_suite::{
        TLS13_AES_128_GCM_SHA256, TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256,
    };
    let fastest = if is_ring_faster() {
        ring::cipher_suite::TLS13_AES_128_GCM_SHA256
    } else {
        TLS13_AES_128_GCM_SHA256
    };
    let cipher_suites = vec![fastest, TLS13_AES_256_GCM_SHA384, TLS13_CHACHA20_POLY1305_SHA256];
    Arc::new(CryptoProvider { cipher_suites, ..aws_lc_rs::default_provider() })
});

/// AWS-LC uses the vector instructions for AES only with AVX-512. The crate `ring` also uses them with AVX2.
fn is_ring_faster() -> bool {
    cfg_select! {
        target_arch = "x86_64" => is_x86_feature_detected!("vaes") && !is_x86_feature_detected!("avx512f"),
        _ => false,
    }
}

/// The current credential of a process. Clones share it.
#[derive(Clone, Default)]
pub struct Keyring {
    adopted: Arc<Mutex<Option<Arc<Adopted>>>>,
    authorities: Arc<TrustedAuthorities>,
    refusals: Arc<Refusals>,
}

struct Adopted {
    claims: Claims,
    authorities: Vec<Certificate>,
    client: ClientConfig,
    server: ServerConfig,
    verifier: Arc<Verifier>,
}

/// A stream after its handshake, and the peer's certificate if it has one.
pub type Authenticated<T> = (TlsStream<T>, Option<Claims>);

fn client_builder(
    verifier: Arc<Verifier>,
) -> Result<rustls::ConfigBuilder<ClientConfig, rustls::client::WantsClientCert>, rustls::Error> {
    let builder = ClientConfig::builder_with_provider(PROVIDER.clone());
    let builder = builder.with_protocol_versions(&[&rustls::version::TLS13])?;
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier))
}

impl Adopted {
    fn new(credential: &Credential, claims: Claims, verifier: Arc<Verifier>) -> Result<Self, rustls::Error> {
        // An anonymous caller knows only the fingerprint of the CA, so the chain includes the CAs.
        let chain = std::iter::once(&credential.certificate).chain(&credential.authorities);
        let chain: Vec<_> = chain.map(|certificate| CertificateDer::from(certificate.0.to_vec())).collect();
        let key = PrivateKeyDer::Pkcs8(credential.key.0.to_vec().into());
        let sent = if claims.principal.role() == Role::Gateway { chain.len() } else { 1 };
        let mut client = client_builder(verifier.clone())?
            .with_client_auth_cert(chain[..sent].to_vec(), key.clone_key())?;
        let mut server = ServerConfig::builder_with_provider(PROVIDER.clone())
            .with_protocol_versions(&[&rustls::version::TLS13])?
            .with_client_cert_verifier(verifier.clone())
            .with_single_cert(chain, key)?;
        // A resumed session would skip the check of the certificates.
        client.resumption = Resumption::disabled();
        server.session_storage = Arc::new(NoServerSessionStorage {});
        server.send_tls13_tickets = 0;
        Ok(Self { claims, authorities: credential.authorities.clone(), client, server, verifier })
    }
}

impl Keyring {
    pub fn adopt(&self, credential: &Credential) -> Result<(), IdentityError> {
        let (claims, verifier) = Verifier::of_member(credential, self.authorities.clone())?;
        let adopted = Adopted::new(credential, claims, Arc::new(verifier))
            .map_err(|_| IdentityError::new("the key is damaged, or does not belong to the certificate"))?;
        *self.adopted.lock() = Some(Arc::new(adopted));
        self.authorities.replace(&credential.authorities);
        Ok(())
    }

    pub fn trust_regions(&self, regions: Vec<ForeignRegion>) {
        self.authorities.replace_regions(regions);
    }

    /// Take it before a handshake begins: a peer can delay the end of that.
    pub fn trust(&self) -> Trust {
        self.authorities.trust()
    }

    fn current(&self) -> io::Result<Arc<Adopted>> {
        let adopted = self.adopted.lock().clone();
        adopted.ok_or_else(|| io::Error::other("this process has no credential"))
    }

    pub fn authorities(&self) -> Vec<Certificate> {
        self.current().map(|adopted| adopted.authorities.clone()).unwrap_or_default()
    }

    pub fn claims(&self) -> Option<Claims> {
        Some(self.current().ok()?.claims.clone())
    }

    /// Runs a caller's handshake. The server's verdict on our certificate arrives only with the first read.
    /// `protocols` are offered by ALPN.
    pub async fn connect<T: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: T,
        anonymous: Option<Fingerprint>,
        protocols: &[&str],
    ) -> io::Result<Authenticated<T>> {
        let mut adopted: Option<Arc<Adopted>> = None;
        let mut config = match anonymous {
            None => adopted.insert(self.current()?).client.clone(),
            Some(authority) => client_builder(Arc::new(Verifier::Anonymous(authority)))
                .map_err(io::Error::other)?
                .with_no_client_auth(),
        };
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        // A certificate names a principal and no host.
        let name = ServerName::from(std::net::IpAddr::from(Ipv4Addr::UNSPECIFIED));
        let mut stream = TlsConnector::from(Arc::new(config)).connect(name, stream).await?;
        stream.get_mut().1.set_buffer_limit(Some(WRITE_BYTES_MAX));
        let peer = peer_of(stream.get_ref().1, adopted.as_deref(), KeyUsage::server_auth())?;
        Ok((stream.into(), peer))
    }

    /// Runs a server's handshake. It admits callers with a valid certificate, and callers without any.
    pub async fn accept<T: AsyncRead + AsyncWrite + Unpin>(
        &self,
        stream: T,
        protocols: &[&str],
    ) -> io::Result<Authenticated<T>> {
        let adopted = self.current()?;
        let mut config = adopted.server.clone();
        config.alpn_protocols = protocols.iter().map(|name| name.as_bytes().to_vec()).collect();
        let mut stream = match TlsAcceptor::from(Arc::new(config)).accept(stream).into_fallible().await {
            Ok(stream) => stream,
            Err((error, mut stream)) => {
                // Closing with unread bytes would reset the connection, and the caller might miss the alert.
                let _ = stream.shutdown().await;
                let _ = tokio::io::copy(&mut stream.take(REFUSED_BYTES_MAX), &mut tokio::io::sink()).await;
                return Err(error);
            }
        };
        stream.get_mut().1.set_buffer_limit(Some(WRITE_BYTES_MAX));
        let peer = peer_of(stream.get_ref().1, Some(&*adopted), KeyUsage::client_auth())?;
        Ok((stream.into(), peer))
    }

    pub(crate) fn log_refusals_to(&self, log: Arc<Log>) {
        let _ = self.refusals.log.set(log);
    }

    /// Logs an error of [`Self::accept`], at a limited rate.
    pub fn log_refusal(&self, peer: SocketAddr, error: &io::Error) {
        self.refusals.report(peer, error);
    }

    /// Explains a caller's failed handshake, if a certificate was the reason.
    pub(crate) fn explain(&self, error: &io::Error) -> Option<String> {
        use AlertDescription::{BadCertificate, CertificateExpired, DecryptError, UnknownCA};
        use rustls::Error::{AlertReceived, InvalidCertificate};
        Some(match (error.get_ref()?.downcast_ref()?, self.claims()) {
            (InvalidCertificate(CertificateError::Expired), _) => {
                "the server's certificate has expired; renew it, or correct this host's clock".to_owned()
            }
            (InvalidCertificate(_), _) => format!(
                "{FOREIGN_SERVER}; use its credential or token, or another address. After `mooseng security ca rotate`, get a \
                 new credential"
            ),
            (AlertReceived(CertificateExpired), Some(Claims { principal, validity, .. })) => {
                format!("the credential of {principal} expired at {}; get a new one", utc(validity.not_after))
            }
            (AlertReceived(BadCertificate | DecryptError | UnknownCA), Some(Claims { principal, .. })) => {
                format!("the server does not trust the credential of {principal}; use one of its cluster")
            }
            _ => return None,
        })
    }
}

fn peer_of(state: &CommonState, own: Option<&Adopted>, usage: KeyUsage) -> io::Result<Option<Claims>> {
    let Some([leaf, others @ ..]) = state.peer_certificates() else { return Ok(None) };
    let claims = certificate::read(leaf).map_err(io::Error::other)?.claims;
    match own {
        // A gateway's principal depends on the CA that has verified it, which rustls does not keep.
        Some(own) if claims.principal.role() == Role::Gateway => {
            let checked = own.verifier.check(leaf, others, UnixTime::now(), usage);
            checked.map(Some).map_err(|error| io::Error::other(rustls::Error::from(error)))
        }
        _ => Ok(Some(claims)),
    }
}
