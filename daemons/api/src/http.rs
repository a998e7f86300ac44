//! The HTTP monitoring endpoint: `/health`, `/ready` and `/metrics`. Serves one request per connection. The
//! [`Monitored`] supplies the contents.

mod metrics;
mod server;

pub use metrics::{Labels, Metrics};
pub use server::{Https, Limits, Peer, accept, listen, load_certificate, serve_router};

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};
use mooseng_core::env::async_trait;
use mooseng_core::id::SessionId;
use mooseng_core::identity::{Claims, Role, Roles};
use mooseng_machine::{RECORDER, RealEnv};
use mooseng_net::proto::telemetry::ProcessRole;
use mooseng_net::rpc::Revoked;
use prometheus_client::encoding::prometheus_text;
use std::sync::Arc;
use tokio::net::TcpListener;

/// Who may read metrics from another host.
const READERS: Roles = Roles::of(&[Role::Reader, Role::Operator, Role::Console]);

/// Readiness and metrics of a metadata server, chunk server or mount.
#[async_trait]
pub trait Monitored: Send + Sync + 'static {
    fn role(&self) -> ProcessRole;

    /// `Ok` if the process can serve requests now, otherwise the reason.
    async fn ready(&self) -> Result<(), String>;

    async fn metrics(&self) -> Metrics;

    /// The metrics that cost no other process any work. The consoles get them each second.
    async fn local_metrics(&self) -> Metrics {
        self.metrics().await
    }

    fn session(&self) -> Option<SessionId> {
        None
    }
}

#[derive(Clone)]
struct Endpoint {
    role: Arc<dyn Monitored>,
    revoked: Revoked,
}

impl Endpoint {
    /// Other callers learn only whether the process is alive and ready.
    fn trusts(&self, peer: &Peer) -> bool {
        peer.is_local() || is_reader(peer.claims.as_ref(), &self.revoked)
    }
}

/// Serves HTTP and HTTPS until the future is dropped.
pub async fn serve(listener: TcpListener, env: RealEnv, role: Arc<dyn Monitored>, revoked: Revoked) {
    let router = Router::new()
        .route("/health", get("ok\n"))
        .route("/ready", get(ready))
        .route("/metrics", get(scrape))
        .fallback((StatusCode::NOT_FOUND, "not found; try /health, /ready or /metrics\n"))
        .method_not_allowed_fallback((StatusCode::METHOD_NOT_ALLOWED, "method not allowed; use GET\n"))
        .with_state(Endpoint { role, revoked });
    serve_router(listener, router, Https::Cluster(env.net().keyring().clone()), Limits::MONITORING).await;
}

fn is_reader(caller: Option<&Claims>, revoked: &Revoked) -> bool {
    READERS.admits(caller) && !caller.is_some_and(|caller| revoked.contains(caller))
}

async fn ready(State(endpoint): State<Endpoint>, Extension(peer): Extension<Peer>) -> (StatusCode, String) {
    match endpoint.role.ready().await {
        Ok(()) => (StatusCode::OK, "ready\n".to_owned()),
        Err(why) if endpoint.trusts(&peer) => (StatusCode::SERVICE_UNAVAILABLE, format!("{why}\n")),
        Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "not ready\n".to_owned()),
    }
}

async fn scrape(State(endpoint): State<Endpoint>, Extension(peer): Extension<Peer>) -> Response {
    if !endpoint.trusts(&peer) {
        let remedy = "use HTTPS with the credential of a reader, or ask on loopback\n";
        return (StatusCode::FORBIDDEN, remedy).into_response();
    }
    ([(header::CONTENT_TYPE, prometheus_text::CONTENT_TYPE)], metrics_text(&*endpoint.role).await)
        .into_response()
}

/// The page `/metrics`.
pub async fn metrics_text(role: &dyn Monitored) -> String {
    role.metrics().await.and(Metrics::of_process()).and(Metrics::of_recorder(&RECORDER)).into_text()
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::env::Address;
    use mooseng_core::identity::Validity;
    use mooseng_core::time::WallTime;
    use std::time::Duration;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    struct NotReady;

    #[async_trait]
    impl Monitored for NotReady {
        fn role(&self) -> ProcessRole {
            ProcessRole::Meta
        }

        async fn ready(&self) -> Result<(), String> {
            Err("no leader is known".to_owned())
        }

        async fn metrics(&self) -> Metrics {
            let mut metrics = Metrics::default();
            metrics.gauge("mooseng_things", [3]);
            metrics
        }
    }

    async fn get(address: std::net::SocketAddr, request: &[u8]) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request).await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        response
    }

    #[test]
    fn pages_are_served_and_malformed_requests_are_refused() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let listener = listen(&Address::new("127.0.0.1:0")).await.unwrap();
            let address = listener.local_addr().unwrap();
            let env = RealEnv::without_disk().unwrap();
            tokio::spawn(serve(listener, env, Arc::new(NotReady), Revoked::default()));
            for (request, status, text) in [
                (&b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n"[..], "200 OK", "ok\n"),
                (b"GET /ready HTTP/1.1\r\n\r\n", "503 Service Unavailable", "no leader is known\n"),
                (b"GET /metrics?x=1 HTTP/1.1\r\n\r\n", "200 OK", "mooseng_things 3\n"),
                (b"GET /etc/passwd HTTP/1.1\r\n\r\n", "404 Not Found", "/metrics\n"),
                (b"POST /health HTTP/1.1\r\n\r\n", "405 Method Not Allowed", "GET\n"),
                (b"\x17\x03\x01\x02\r\n\r\n", "400 Bad Request", ""),
            ] {
                let response = get(address, request).await;
                assert!(response.starts_with(&format!("HTTP/1.1 {status}\r\n")), "{response}");
                assert!(response.contains(text), "{response}");
            }
            let endless = vec![b'x'; 2 * Limits::MONITORING.header_bytes_max];
            let mut stream = TcpStream::connect(address).await.unwrap();
            let _ = stream.write_all(&endless).await;
            let mut response = Vec::new();
            let _ = stream.read_to_end(&mut response).await;
            assert!(response.is_empty() || response.starts_with(b"HTTP/1.1 431"), "{response:?}");
        });
    }

    #[test]
    fn a_revoked_reader_is_not_trusted() {
        let validity = Validity::starting(WallTime(0), Duration::from_secs(1));
        let caller = Claims { principal: "reader/grafana".parse().unwrap(), validity, serial: 1 };
        let revoked = Revoked::default();
        assert!(is_reader(Some(&caller), &revoked));
        revoked.extend([caller.principal.clone()]);
        assert!(!is_reader(Some(&caller), &revoked));
    }
}
