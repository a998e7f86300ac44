//! Accepts connections. Those without a valid signature yet displace each other, and never one that has shown one.

use crate::budget::{Reservation, Share};
use crate::front::Front;
use futures::future::{Either, select};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use mooseng_api::http::accept;
use mooseng_machine::Handshakes;
use std::convert::Infallible;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::io::{self, AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;

const HEADER_BYTES_MAX: usize = 32 << 10;
const HEADERS_MAX: usize = 200;
const BUFFER_BYTES_MAX: usize = 128 << 10;
/// Closing a socket with unread bytes resets it, which can destroy the reply. So they are dropped for this long.
const LINGER_MAX: Duration = Duration::from_secs(2);

/// The other end of a connection.
#[derive(Default)]
pub(crate) struct Peer {
    admitted: Notify,
    permit: OnceLock<Reservation>,
}

impl Peer {
    /// Counts the connection among those of the first key that has signed on it. False if that has too many.
    pub(crate) fn admit(&self, connections: &Arc<Share>) -> bool {
        if self.permit.get().is_none() {
            let Some(permit) = connections.try_reserve(1) else { return false };
            self.permit.get_or_init(|| permit);
            self.admitted.notify_one();
        }
        true
    }
}

/// Accepts until the future is dropped. Admitted connections outlast that.
pub(crate) async fn serve(listener: TcpListener, tls: Option<Arc<ServerConfig>>, front: Arc<Front>) {
    let mut strangers = Handshakes::<()>::lasting(front.timeout);
    loop {
        let Either::Right(((stream, address), _)) =
            select(pin!(strangers.next()), pin!(accept(&listener))).await
        else {
            continue;
        };
        let peer = Arc::new(Peer::default());
        // Dropping the set ends the task.
        let mut task = JoinSet::new();
        task.spawn(serve_connection(stream, tls.clone(), front.clone(), peer.clone()));
        strangers.start(address.ip(), async move {
            select(pin!(peer.admitted.notified()), pin!(task.join_next())).await;
            task.detach_all();
            None
        });
    }
}

async fn serve_connection(
    stream: TcpStream,
    tls: Option<Arc<ServerConfig>>,
    front: Arc<Front>,
    peer: Arc<Peer>,
) -> io::Result<()> {
    stream.set_nodelay(true)?;
    // The kernel ends the connection of a client that does not read its reply.
    rustix::net::sockopt::set_tcp_user_timeout(&stream, front.timeout.as_millis() as u32)?;
    let mut stream: Box<dyn Socket> = match tls {
        Some(config) => Box::new(TlsAcceptor::from(config).accept(stream).await?),
        None => Box::new(stream),
    };
    let stall_max = front.timeout;
    let service = service_fn(move |request| {
        let front = front.clone();
        let peer = peer.clone();
        async move { Ok::<_, Infallible>(front.answer(request, peer).await) }
    });
    // A failure is the client's, or has aborted a reply on purpose.
    let _ = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(stall_max)
        .max_header_size(HEADER_BYTES_MAX)
        .max_headers(HEADERS_MAX)
        .max_buf_size(BUFFER_BYTES_MAX)
        .serve_connection(TokioIo::new(&mut stream), service)
        .await;
    let linger = async {
        let _ = stream.shutdown().await;
        io::copy(&mut stream, &mut io::sink()).await
    };
    timeout(LINGER_MAX, linger).await?.map(drop)
}

trait Socket: AsyncRead + AsyncWrite + Unpin + Send {}

impl<T: AsyncRead + AsyncWrite + Unpin + Send> Socket for T {}
