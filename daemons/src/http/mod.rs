//! The HTTP monitoring endpoint: `/health`, `/ready` and `/metrics`. Serves one request per connection. The
//! [`Monitored`] supplies the contents.

mod metrics;
mod request;

pub use metrics::Metrics;

use futures::future::BoxFuture;
use mooseng_core::env::Address;
use request::{HEADER_BYTES_MAX, HttpRequest, parse};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

/// Max concurrent connections. Others wait in the listen backlog.
const CONNECTIONS_MAX: usize = 32;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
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

/// Serves HTTP until the future is dropped.
pub async fn serve(listener: TcpListener, role: Arc<dyn Monitored>) {
    let permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    loop {
        let (stream, permit) = accept(&listener, &permits).await;
        let role = role.clone();
        tokio::spawn(async move {
            // A client that is too slow or disconnects gets no response.
            let _ = timeout(REQUEST_TIMEOUT, respond(stream, &*role)).await;
            drop(permit);
        });
    }
}

/// Accepts a connection once a permit is free.
pub(crate) async fn accept(
    listener: &TcpListener,
    permits: &Arc<Semaphore>,
) -> (TcpStream, OwnedSemaphorePermit) {
    let permit = permits.clone().acquire_owned().await.expect("the semaphore is never closed");
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return (stream, permit),
            Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
        }
    }
}

async fn respond(mut stream: TcpStream, role: &dyn Monitored) -> io::Result<()> {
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
            Err(why) => ("503 Service Unavailable", format!("{why}\n")),
        },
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
            tokio::spawn(serve(listener, Arc::new(NotReady)));
            for (request, status, text) in [
                (&b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n"[..], "200 OK", "ok\n"),
                (b"GET /ready HTTP/1.1\r\n\r\n", "503 Service Unavailable", "no leader is known\n"),
                (b"GET /metrics?x=1 HTTP/1.0\r\n\r\n", "200 OK", "mooseng_things 3\n"),
                (b"GET /etc/passwd HTTP/1.1\r\n\r\n", "404 Not Found", "/metrics\n"),
                (b"POST /health HTTP/1.1\r\n\r\n", "405 Method Not Allowed", "GET\n"),
                (b"\x16\x03\x01\x02\r\n\r\n", "400 Bad Request", "malformed HTTP request\n"),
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
}
