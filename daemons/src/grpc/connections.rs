//! Accepts a limited number of concurrent connections. Others wait in the listen backlog.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::codegen::BoxFuture;
use tonic::codegen::tokio_stream::Stream;
use tonic::transport::server::Connected;

const CONNECTIONS_MAX: usize = 64;
/// Delay before retrying `accept` when the process is out of file descriptors.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

pub(super) struct Connections {
    listener: Arc<TcpListener>,
    permits: Arc<Semaphore>,
    next: BoxFuture<GrpcConnection, io::Error>,
}

impl Connections {
    pub(super) fn new(listener: TcpListener) -> Self {
        let (listener, permits) = (Arc::new(listener), Arc::new(Semaphore::new(CONNECTIONS_MAX)));
        Self { next: Box::pin(accept(listener.clone(), permits.clone())), listener, permits }
    }
}

async fn accept(listener: Arc<TcpListener>, permits: Arc<Semaphore>) -> io::Result<GrpcConnection> {
    let permit = permits.acquire_owned().await.expect("the semaphore is never closed");
    loop {
        match listener.accept().await {
            Ok((stream, _)) => return Ok(GrpcConnection { stream, _permit: permit }),
            Err(_) => tokio::time::sleep(ACCEPT_RETRY_DELAY).await,
        }
    }
}

impl Stream for Connections {
    type Item = io::Result<GrpcConnection>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let accepted = ready!(self.next.as_mut().poll(context));
        self.next = Box::pin(accept(self.listener.clone(), self.permits.clone()));
        Poll::Ready(Some(accepted))
    }
}

/// A stream that counts against the connection limit until dropped.
pub(super) struct GrpcConnection {
    stream: TcpStream,
    _permit: OwnedSemaphorePermit,
}

impl Connected for GrpcConnection {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for GrpcConnection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for GrpcConnection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
