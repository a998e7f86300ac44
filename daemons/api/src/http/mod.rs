//! The HTTP monitoring endpoint: `/health`, `/ready` and `/metrics`. Serves one request per connection. The
//! [`Monitored`] supplies the contents.

mod metrics;
mod request;

pub use metrics::Metrics;

use futures::future::{BoxFuture, Either, select};
use mooseng_core::env::Address;
use mooseng_core::identity::{Claims, Role, Roles};
use mooseng_machine::{Handshakes, RealEnv};
use mooseng_net::rpc::Revoked;
use request::{HEADER_BYTES_MAX, HttpRequest, parse};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

/// Who may read metrics from another host.
const READERS: Roles = Roles::of(&[Role::Reader, Role::Operator]);
/// The first byte that a TLS client sends.
const TLS_HANDSHAKE: u8 = 0x16;
/// Delay before retrying `accept` when the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// Readiness and metrics of a metadata server, chunk server or mount.
pub trait Monitored: Send + Sync + 'static {
    /// `Ok` if the process can serve requests now, otherwise the reason.
    fn ready(&self) -> BoxFuture<'_, Result<(), String>>;

    /// Metrics in the Prometheus text format.
    fn metrics(&self) -> BoxFuture<'_, String>;
}

pub async fn listen(address: &Address) -> io::Result<TcpListener> {
    TcpListener::bind(address.as_str()).await
}

/// Serves HTTP and HTTPS until the future is dropped.
pub async fn serve(listener: TcpListener, env: RealEnv, role: Arc<dyn Monitored>, revoked: Revoked) {
    // A request is as short as a handshake, and gets the same limits.
    let mut requests = Handshakes::<()>::default();
    loop {
        let Either::Right(((stream, peer), _)) = select(pin!(requests.next()), pin!(accept(&listener))).await
        else {
            continue;
        };
        let (keyring, role, revoked) = (env.net().keyring().clone(), role.clone(), revoked.clone());
        requests.start(peer.ip(), async move {
            let is_local = peer.ip().to_canonical().is_loopback();
            let mut first = [0];
            stream.peek(&mut first).await.ok()?;
            if first != [TLS_HANDSHAKE] {
                return respond(stream, &*role, is_local).await.ok();
            }
            let accepted = keyring.accept(stream, &["http/1.1"]).await;
            let (stream, caller) = accepted.inspect_err(|error| keyring.log_refusal(peer, error)).ok()?;
            respond(stream, &*role, is_local || is_reader(caller.as_ref(), &revoked)).await.ok()
        });
    }
}

fn is_reader(caller: Option<&Claims>, revoked: &Revoked) -> bool {
    READERS.admits(caller) && !caller.is_some_and(|caller| revoked.contains(caller))
}

pub(crate) async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
        }
    }
}

/// A caller that is not trusted learns only whether the process is alive and ready.
async fn respond(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    role: &dyn Monitored,
    is_trusted: bool,
) -> io::Result<()> {
    let mut header = Vec::new();
    let parsed = loop {
        if let Some(parsed) = parse(&header) {
            break parsed;
        }
        if header.len() >= HEADER_BYTES_MAX || stream.read_buf(&mut header).await? == 0 {
            break HttpRequest::Malformed;
        }
    };
    let (status, text) = match parsed {
        HttpRequest::Health => ("200 OK", "ok\n".to_owned()),
        HttpRequest::Ready => match role.ready().await {
            Ok(()) => ("200 OK", "ready\n".to_owned()),
            Err(_) if !is_trusted => ("503 Service Unavailable", "not ready\n".to_owned()),
            Err(why) => ("503 Service Unavailable", format!("{why}\n")),
        },
        HttpRequest::Metrics if !is_trusted => {
            ("403 Forbidden", "use HTTPS with the credential of a reader, or ask on loopback\n".to_owned())
        }
        HttpRequest::Metrics => ("200 OK", role.metrics().await),
        HttpRequest::Unknown => ("404 Not Found", "not found; try /health, /ready or /metrics\n".to_owned()),
        HttpRequest::NotGet => ("405 Method Not Allowed", "method not allowed; use GET\n".to_owned()),
        HttpRequest::Malformed => ("400 Bad Request", "malformed HTTP request\n".to_owned()),
    };
    let length = text.len();
    let header = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: {length}\r\n\
         Connection: close\r\n\r\n"
    );
    stream.write_all(header.as_bytes()).await?;
    stream.write_all(text.as_bytes()).await?;
    stream.shutdown().await
}

#[cfg(test)]
mod tests {
    use super::*;
    use mooseng_core::identity::Validity;
    use mooseng_core::time::WallTime;

    struct NotReady;

    impl Monitored for NotReady {
        fn ready(&self) -> BoxFuture<'_, Result<(), String>> {
            Box::pin(async { Err("no leader is known".to_owned()) })
        }

        fn metrics(&self) -> BoxFuture<'_, String> {
            Box::pin(async { "mooseng_things 3\n".to_owned() })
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
            tokio::spawn(serve(
                listener,
                RealEnv::without_disk().unwrap(),
                Arc::new(NotReady),
                Revoked::default(),
            ));
            for (request, status, text) in [
                (&b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n"[..], "200 OK", "ok\n"),
                (b"GET /ready HTTP/1.1\r\n\r\n", "503 Service Unavailable", "no leader is known\n"),
                (b"GET /metrics?x=1 HTTP/1.0\r\n\r\n", "200 OK", "mooseng_things 3\n"),
                (b"GET /etc/passwd HTTP/1.1\r\n\r\n", "404 Not Found", "/metrics\n"),
                (b"POST /health HTTP/1.1\r\n\r\n", "405 Method Not Allowed", "GET\n"),
                (b"\x17\x03\x01\x02\r\n\r\n", "400 Bad Request", "malformed HTTP request\n"),
            ] {
                let response = get(address, request).await;
                assert!(response.starts_with(&format!("HTTP/1.1 {status}\r\n")), "{response}");
                assert!(response.ends_with(text), "{response}");
            }
            let endless = vec![b'x'; 2 * HEADER_BYTES_MAX];
            let mut stream = TcpStream::connect(address).await.unwrap();
            let _ = stream.write_all(&endless).await;
            let mut response = Vec::new();
            let _ = stream.read_to_end(&mut response).await;
            assert!(response.is_empty() || response.starts_with(b"HTTP/1.1 400"), "{response:?}");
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
