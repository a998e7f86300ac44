//! Serves an axum router over HTTP and HTTPS on one port, within limits. It knows no route and no right.

use axum::Router;
use futures::future::{Either, select};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use mooseng_core::env::Address;
use mooseng_core::identity::Claims;
use mooseng_machine::{Handshakes, Keyring};
use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::aws_lc_rs::default_provider;
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// The first byte that a TLS client sends.
const TLS_HANDSHAKE: u8 = 0x16;
/// Max time for the first byte, for the TLS handshake, and for the header of each request.
const STEP_MAX: Duration = Duration::from_secs(5);
/// Delay before retrying `accept` when the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The certificate that the server shows.
#[derive(Clone)]
pub enum Https {
    /// That of the process. Callers may show one of the cluster.
    Cluster(Keyring),
    /// One that the operator has supplied.
    Own(Arc<ServerConfig>),
}

/// Reads a PEM file with a chain of certificates and its key.
pub fn load_certificate(path: &Path) -> Result<Arc<ServerConfig>, Box<dyn Error>> {
    let chain = CertificateDer::pem_file_iter(path)?.collect::<Result<_, _>>()?;
    let builder = ServerConfig::builder_with_provider(Arc::new(default_provider()));
    let builder = builder.with_safe_default_protocol_versions()?.with_no_client_auth();
    Ok(Arc::new(builder.with_single_cert(chain, PrivateKeyDer::from_pem_file(path)?)?))
}

/// The limits of one connection. At most 512 are open; an upgraded one no longer counts.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub(super) header_bytes_max: usize,
    lifetime: Duration,
    keep_alive: bool,
}

impl Limits {
    /// One short request.
    pub const MONITORING: Self = Self { header_bytes_max: 8 << 10, lifetime: STEP_MAX, keep_alive: false };
    /// Many requests, and WebSocket. A browser also sends the cookies of all other ports of the host.
    pub const BROWSER: Self =
        Self { header_bytes_max: 32 << 10, lifetime: Duration::from_secs(3_600), keep_alive: true };
}

/// The caller. Each request has it as an extension.
#[derive(Clone, Debug)]
pub struct Peer {
    pub address: SocketAddr,
    pub is_encrypted: bool,
    /// Its certificate of the cluster, which may be revoked.
    pub claims: Option<Claims>,
}

impl Peer {
    pub fn is_local(&self) -> bool {
        self.address.ip().to_canonical().is_loopback()
    }
}

pub async fn listen(address: &Address) -> io::Result<TcpListener> {
    TcpListener::bind(address.as_str()).await
}

/// Serves until the future is dropped.
pub async fn serve_router(listener: TcpListener, router: Router, https: Https, limits: Limits) {
    // A flood from one address displaces only its own connections.
    let mut connections = Handshakes::<()>::lasting(limits.lifetime);
    loop {
        let Either::Right(((stream, address), _)) =
            select(pin!(connections.next()), pin!(accept(&listener))).await
        else {
            continue;
        };
        let connection = serve_connection(stream, address, router.clone(), https.clone(), limits);
        connections.start(address.ip(), connection);
    }
}

/// Waits while the process has no free file descriptor.
pub async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
        }
    }
}

async fn serve_connection(
    stream: TcpStream,
    address: SocketAddr,
    router: Router,
    https: Https,
    limits: Limits,
) -> Option<()> {
    stream.set_nodelay(true).ok()?;
    let mut first = [0];
    timeout(STEP_MAX, stream.peek(&mut first)).await.ok()?.ok()?;
    if first != [TLS_HANDSHAKE] {
        return serve_requests(stream, Peer { address, is_encrypted: false, claims: None }, router, limits)
            .await;
    }
    let (stream, claims) = match https {
        Https::Cluster(keyring) => {
            let accepted = timeout(STEP_MAX, keyring.accept(stream, &["http/1.1"])).await.ok()?;
            accepted.inspect_err(|error| keyring.log_refusal(address, error)).ok()?
        }
        Https::Own(config) => {
            (timeout(STEP_MAX, TlsAcceptor::from(config).accept(stream)).await.ok()?.ok()?.into(), None)
        }
    };
    serve_requests(stream, Peer { address, is_encrypted: true, claims }, router, limits).await
}

async fn serve_requests(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    peer: Peer,
    router: Router,
    limits: Limits,
) -> Option<()> {
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(peer.clone());
        router.call(request)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(STEP_MAX)
        .max_buf_size(limits.header_bytes_max)
        .keep_alive(limits.keep_alive)
        .half_close(true)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    // A slow or failing handler must not stop the listener. Dropping the set ends the task.
    let mut task = JoinSet::new();
    task.spawn(connection);
    task.join_next().await.map(drop)
}
