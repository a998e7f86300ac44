//! Accepts a limited number of concurrent connections. Others wait in the listen backlog.

use futures::stream::{Stream, unfold};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::transport::server::Connected;

const CONNECTIONS_MAX: usize = 64;

pub(super) fn connections(listener: TcpListener) -> impl Stream<Item = io::Result<GrpcConnection>> {
    unfold((listener, Arc::new(Semaphore::new(CONNECTIONS_MAX))), |(listener, permits)| async move {
        let (stream, _permit) = crate::http::accept(&listener, &permits).await;
        Some((Ok(GrpcConnection { stream, _permit }), (listener, permits)))
    })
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
