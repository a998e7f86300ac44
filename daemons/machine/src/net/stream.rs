//! The byte stream interface and its TCP implementation.

use crate::RealExtent;
use mooseng_core::env::Extent;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::fd::{AsFd, OwnedFd};
use rustix::io::Errno;
use rustix::net::Shutdown;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, Interest};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

/// Without `sendfile`, an extent is sent in pieces of this size.
const PIECE_BYTES: usize = 1 << 20;

/// The two directions of a stream.
pub type Halves<S> = (<S as Streams>::Reader, <S as Streams>::Writer);

/// A byte stream transport for frames.
pub trait Streams: Sized + Send + Sync + 'static {
    type Listener: Send + 'static;
    type Reader: AsyncRead + Unpin + Send + 'static;
    /// Dropping it closes the sending direction cleanly.
    type Writer: AsyncWrite + Unpin + Send + 'static;

    fn connect(&self, address: &str) -> impl Future<Output = io::Result<Halves<Self>>> + Send;

    /// Returns a listener and its port.
    fn bind(&self, address: &str) -> impl Future<Output = io::Result<(Self::Listener, u16)>> + Send;

    /// Cancel-safe.
    fn accept(
        listener: &mut Self::Listener,
    ) -> impl Future<Output = io::Result<(Halves<Self>, SocketAddr)>> + Send;

    /// The local and the remote address, if the stream is a socket of this kernel.
    fn addresses(_reader: &Self::Reader) -> Option<(SocketAddr, SocketAddr)> {
        None
    }

    /// Sends a range of a file. The default implementation copies it.
    fn send_extent(
        writer: &mut Self::Writer,
        extent: &RealExtent,
    ) -> impl Future<Output = io::Result<()>> + Send {
        copy_extent(writer, extent)
    }

    /// Shuts down both directions, if the transport supports that.
    fn abort_writer(_writer: &Self::Writer) {}

    /// As [`Self::abort_writer`].
    fn abort_reader(_reader: &Self::Reader) {}
}

pub(super) async fn copy_extent(
    writer: &mut (impl AsyncWrite + Unpin),
    extent: &RealExtent,
) -> io::Result<()> {
    let mut sent = 0;
    while sent < extent.len() {
        let piece = extent.read(sent, PIECE_BYTES).await.map_err(io::Error::other)?;
        if piece.is_empty() {
            return Err(truncated_error());
        }
        writer.write_all(&piece).await?;
        sent += piece.len() as u64;
    }
    Ok(())
}

fn truncated_error() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the file was truncated within the extent")
}

/// The kernel's TCP.
#[derive(Clone, Copy, Debug)]
pub struct Tcp;

impl Streams for Tcp {
    type Listener = TcpListener;
    type Reader = OwnedReadHalf;
    type Writer = TcpWriter;

    async fn connect(&self, address: &str) -> io::Result<Halves<Self>> {
        let stream = TcpStream::connect(address).await?;
        // The ephemeral source port can equal the target port, and TCP then connects the socket to itself.
        if stream.local_addr()? == stream.peer_addr()? {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        halves_of(stream)
    }

    async fn bind(&self, address: &str) -> io::Result<(TcpListener, u16)> {
        let listener = TcpListener::bind(address).await?;
        let port = listener.local_addr()?.port();
        Ok((listener, port))
    }

    async fn accept(listener: &mut TcpListener) -> io::Result<(Halves<Self>, SocketAddr)> {
        let (stream, peer) = listener.accept().await?;
        Ok((halves_of(stream)?, peer))
    }

    fn addresses(reader: &OwnedReadHalf) -> Option<(SocketAddr, SocketAddr)> {
        reader.local_addr().ok().zip(reader.peer_addr().ok())
    }

    async fn send_extent(writer: &mut TcpWriter, extent: &RealExtent) -> io::Result<()> {
        let socket = writer.socket()?;
        let mut sent = 0;
        while sent < extent.len() {
            writable(writer.half.as_ref()).await?;
            match extent.send_to(socket.clone(), sent).await {
                Ok(0) => return Err(truncated_error()),
                Ok(count) => sent += count as u64,
                Err(Errno::AGAIN | Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn abort_writer(writer: &TcpWriter) {
        abort(writer.half.as_ref());
    }

    fn abort_reader(reader: &OwnedReadHalf) {
        abort(reader.as_ref());
    }
}

fn halves_of(stream: TcpStream) -> io::Result<Halves<Tcp>> {
    stream.set_nodelay(true)?;
    let (reader, half) = stream.into_split();
    Ok((reader, TcpWriter { half, socket: None }))
}

fn abort(stream: &TcpStream) {
    // Fails only if the connection is already closed.
    let _ = rustix::net::shutdown(stream, Shutdown::Both);
}

/// Waits until the socket is writable. Polls the kernel, because `sendfile` makes tokio's cached readiness
/// stale.
async fn writable(stream: &TcpStream) -> io::Result<()> {
    let no_wait = Timespec { tv_sec: 0, tv_nsec: 0 };
    stream
        .async_io(Interest::WRITABLE, || {
            let ready = poll(&mut [PollFd::new(stream, PollFlags::OUT)], Some(&no_wait))?;
            if ready == 0 { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
        })
        .await
}

/// The sending half of a TCP stream.
pub struct TcpWriter {
    half: OwnedWriteHalf,
    /// A duplicate of the socket for the threads that run `sendfile`, created on first use.
    socket: Option<Arc<OwnedFd>>,
}

impl TcpWriter {
    fn socket(&mut self) -> io::Result<Arc<OwnedFd>> {
        if let Some(socket) = &self.socket {
            return Ok(socket.clone());
        }
        let stream: &TcpStream = self.half.as_ref();
        let socket = Arc::new(stream.as_fd().try_clone_to_owned()?);
        self.socket = Some(socket.clone());
        Ok(socket)
    }
}

impl AsyncWrite for TcpWriter {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.half).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.half).poll_write_vectored(cx, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        self.half.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.half).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.half).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::RealEnv;
    use crate::testing::{TempDir, runtime};
    use mooseng_core::env::OpenMode;
    use rustix::fs::{Advice, fadvise};

    #[test]
    fn a_copy_has_the_bytes_of_its_extent_wherever_they_are() {
        let directory = TempDir::fresh();
        runtime().block_on(async {
            let env = RealEnv::start(directory.path()).unwrap();
            let file = env.disk().open("file", OpenMode::New).await.unwrap();
            let bytes: Vec<u8> = (0..4_000_000u32).map(|at| (at % 251) as u8).collect();
            file.write_durably(0, bytes.clone().into()).await.unwrap();
            let extent = file.extent(7, 3_900_000).await.unwrap();
            let extent = extent.downcast::<RealExtent>();
            let raw = std::fs::File::open(directory.path().join("file")).unwrap();
            for cached_bytes in [4 << 20, 2 << 20, 0] {
                fadvise(&raw, cached_bytes, None, Advice::DontNeed).unwrap();
                let mut copy = Vec::new();
                copy_extent(&mut copy, extent).await.unwrap();
                assert!(copy == bytes[7..3_900_007], "with {cached_bytes} cached bytes");
            }
            file.set_len(300_000).await.unwrap();
            let error = copy_extent(&mut Vec::new(), extent).await.unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
        });
    }
}
