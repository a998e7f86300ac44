//! Turns a byte stream into an authenticated one. It stays encrypted, unless both ends are the two sides of one
//! connection inside one kernel, which only root can read or alter. Then frames follow in plain text, and `sendfile`
//! works.
//!
//! ```text
//! caller                              server
//!   |<------- TLS 1.3 handshake ------->|
//!   |------- locality (32 bytes) ------>|   in TLS
//!   |<------ locality (32 bytes) -------|   in TLS; shows that the server accepts the caller's certificate
//!   |------------ one byte ------------>|   plain, and only if the localities are equal and not zero
//! ```

use super::{Halves, Streams};
use crate::tls::Keyring;
use aws_lc_rs::digest::{SHA256, digest};
use mooseng_core::identity::{Claims, Fingerprint};
use mooseng_core::sync::{Mutex, MutexGuard};
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, Join, ReadBuf};
use tokio_rustls::TlsStream;

/// rustls alone would read from the socket in pieces of 4 KiB.
const READ_BYTES: usize = 64 << 10;
/// How long the end of a stream may wait for space in the socket.
const CLOSE_MAX: Duration = Duration::from_secs(60);

type Joined<S> = Join<BufReader<<S as Streams>::Reader>, <S as Streams>::Writer>;
type Locality = [u8; 32];
pub(super) const REMOTE: Locality = [0; 32];

/// One TLS stream, which the two halves of a connection lock in turn.
pub(super) struct Shared<S: Streams>(Arc<Mutex<TlsStream<Joined<S>>>>);

pub(super) enum Reader<S: Streams> {
    Plain(S::Reader),
    Tls(Shared<S>),
}

pub(super) enum Writer<S: Streams> {
    Plain(S::Writer),
    Tls(TlsWriter<S>),
}

/// Dropping it ends the stream cleanly.
pub(super) struct TlsWriter<S: Streams>(pub(super) Shared<S>);

pub(super) struct Secured<S: Streams> {
    pub(super) reader: Reader<S>,
    pub(super) writer: Writer<S>,
    pub(super) who: Option<Claims>,
}

/// Identifies a connection from this host to itself: the boot, the network namespace and both addresses. A local
/// user who relays the handshake makes two connections with different ports, so both ends keep encrypting.
pub(super) fn locality(caller: SocketAddr, server: SocketAddr) -> Option<Locality> {
    let (source, target) = (caller.ip().to_canonical(), server.ip().to_canonical());
    if source != target && !(source.is_loopback() && target.is_loopback()) {
        return None;
    }
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let namespace = std::fs::read_link("/proc/thread-self/ns/net").ok()?;
    let text =
        format!("{boot} {} {source} {} {target} {}", namespace.display(), caller.port(), server.port());
    digest(&SHA256, text.as_bytes()).as_ref().try_into().ok()
}

fn join<S: Streams>((reader, writer): Halves<S>) -> Joined<S> {
    tokio::io::join(BufReader::with_capacity(READ_BYTES, reader), writer)
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), bytes: &[u8]) -> io::Result<()> {
    stream.write_all(bytes).await?;
    stream.flush().await
}

/// Each side waits for the other's next message, so the buffers that this discards are empty.
fn finish<S: Streams>(stream: TlsStream<Joined<S>>, who: Option<Claims>, is_local: bool) -> Secured<S> {
    if !is_local {
        let shared = Arc::new(Mutex::new(stream));
        let (reader, writer) = (Reader::Tls(Shared(shared.clone())), Writer::Tls(TlsWriter(Shared(shared))));
        return Secured { reader, writer, who };
    }
    let (reader, writer) = match stream {
        TlsStream::Client(stream) => stream.into_inner().0.into_inner(),
        TlsStream::Server(stream) => stream.into_inner().0.into_inner(),
    };
    Secured { reader: Reader::Plain(reader.into_inner()), writer: Writer::Plain(writer), who }
}

pub(super) async fn connect<S: Streams>(
    keyring: &Keyring,
    halves: Halves<S>,
    ours: Locality,
    anonymous: Option<Fingerprint>,
) -> io::Result<Secured<S>> {
    let (mut stream, who) = keyring.connect(join::<S>(halves), anonymous, &[]).await?;
    // If the server has refused us already, the write may fail, but only the read says why.
    let (sent, mut theirs) = (send(&mut stream, &ours).await, REMOTE);
    stream.read_exact(&mut theirs).await?;
    sent?;
    let mut secured = finish::<S>(stream, who, ours == theirs && ours != REMOTE);
    if let Writer::Plain(writer) = &mut secured.writer {
        send(writer, &[0]).await?;
    }
    Ok(secured)
}

pub(super) async fn accept<S: Streams>(
    keyring: Keyring,
    halves: Halves<S>,
    ours: Locality,
) -> io::Result<Secured<S>> {
    let (mut stream, who) = keyring.accept(join::<S>(halves), &[]).await?;
    let mut theirs = REMOTE;
    stream.read_exact(&mut theirs).await?;
    send(&mut stream, &ours).await?;
    let mut secured = finish::<S>(stream, who, ours == theirs && ours != REMOTE);
    if let Reader::Plain(reader) = &mut secured.reader {
        // The caller has left TLS, so it cannot take our frames for records.
        reader.read_u8().await?;
    }
    Ok(secured)
}

impl<S: Streams> Shared<S> {
    fn lock(&self) -> MutexGuard<'_, TlsStream<Joined<S>>> {
        self.0.lock()
    }

    fn abort(&self) {
        S::abort_writer(self.lock().get_ref().0.writer());
    }
}

impl<S: Streams> Reader<S> {
    pub(super) fn abort(&self) {
        match self {
            Reader::Plain(reader) => S::abort_reader(reader),
            Reader::Tls(shared) => shared.abort(),
        }
    }
}

impl<S: Streams> Writer<S> {
    pub(super) fn abort(&self) {
        match self {
            Writer::Plain(writer) => S::abort_writer(writer),
            Writer::Tls(TlsWriter(shared)) => shared.abort(),
        }
    }
}

impl<S: Streams> AsyncRead for Reader<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Reader::Plain(reader) => Pin::new(reader).poll_read(cx, buffer),
            Reader::Tls(shared) => Pin::new(&mut *shared.lock()).poll_read(cx, buffer),
        }
    }
}

impl<S: Streams> AsyncWrite for Shared<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.lock()).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        pieces: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut *self.lock()).poll_write_vectored(cx, pieces)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.lock()).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut *self.lock()).poll_shutdown(cx)
    }
}

impl<S: Streams> Drop for TlsWriter<S> {
    fn drop(&mut self) {
        let is_done = Pin::new(&mut self.0).poll_shutdown(&mut Context::from_waker(Waker::noop())).is_ready();
        if !is_done && let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let mut stream = Shared::<S>(self.0.0.clone());
            runtime.spawn(async move { tokio::time::timeout(CLOSE_MAX, stream.shutdown()).await });
        }
    }
}
